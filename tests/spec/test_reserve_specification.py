"""Searches every state of the reserve's model, with its real rules and with planted bugs."""

import inspect
from collections import defaultdict
from types import ModuleType

import pytest

from tallystick.services.reserve import decisions
from tests.spec.reserve_spec import ReserveModel
from tests.spec.search import search

STATES_MAX = 20_000
EXACT, SURPLUS, SHORTFALL, UNREGISTERED = (0, True), (5, True), (-1, True), (0, False)
BLOCKED = 0, True, True

MUTANTS = {
    "resends": ("if facts.holds_nonce else", "if True else", EXACT),
    "pays before redeeming": ("Step.REDEEM_FOR_PAYOUT if", "Step.SEND_PAYOUT if", EXACT),
    "refunds before redeeming": ("return Step.REDEEM_FOR_REFUND", "return Step.REFUND", EXACT),
    "refunds on silence": ("holds_nonce else Step.WAIT", "holds_nonce else Step.REFUND", SURPLUS),
    "refunds before the statement": (" and facts.is_day_reconciled", "", SURPLUS),
    "refunds despite a debit": ("if facts.is_debited:\n", "if False:\n", SURPLUS),
    "assumes a payout": ("if facts.is_debited:\n", "if not facts.holds_nonce:\n", EXACT),
    "pays anyone": (" or not facts.is_registered", "", UNREGISTERED),
    "ignores a block": ("self.hold is not Hold.NONE", "self.hold is Hold.SEIZED", BLOCKED),
    "ignores a seizure": ("self.hold is not Hold.NONE", "self.hold is Hold.BLOCKED", BLOCKED),
    "assumes a seizure": ("facts.hold is Hold.SEIZED", "True", BLOCKED),
    "lets the operator refund a blocked amount": (
        "facts.is_held:",
        "facts.is_held and not facts.is_resolved:",
        BLOCKED,
    ),
    "issues to anyone": ("facts.is_funding and ", "", UNREGISTERED),
    "issues while stopped": (" and not is_stopped", "", SHORTFALL),
    "redeems while stopped": ("if is_stopped:", "if False:", SHORTFALL),
    "spends an unissued credit": (" - self.unissued_minor", "", SHORTFALL),
}


@pytest.mark.parametrize("scope", [EXACT, SURPLUS, SHORTFALL, UNREGISTERED, BLOCKED])
def test_supply_stays_backed_and_nothing_is_paid_twice(scope) -> None:
    result = search(ReserveModel(*scope), STATES_MAX)
    assert not result.violation, result.trace
    assert result.states > 100


@pytest.mark.parametrize("scope", [EXACT, BLOCKED])
def test_both_transfers_can_finish_from_every_state(scope) -> None:
    model = ReserveModel(*scope)
    predecessors, pending = defaultdict(set), [model.initial_state()]
    while pending:
        state = pending.pop()
        for _, successor in model.iter_transitions(state):
            successor = model.canonicalize(successor)
            if successor not in predecessors:
                pending.append(successor)
            predecessors[successor].add(state)
    pending = [state for state in predecessors if state.is_finished]
    assert {state.payouts for state in pending} == {0, 1}
    while pending:
        pending += predecessors.pop(pending.pop(), ())
    assert not predecessors


@pytest.mark.parametrize("name", MUTANTS)
def test_search_finds_a_planted_bug(name: str) -> None:
    old, new, scope = MUTANTS[name]
    source = inspect.getsource(decisions)
    source = source[source.index("class EntryFacts") :]  # the model shares the enums
    assert source.count(old) == 1
    rules = ModuleType("mutant")
    vars(rules).update(vars(decisions))
    exec(source.replace(old, new), vars(rules))
    assert search(ReserveModel(*scope, rules=rules), STATES_MAX).violation
