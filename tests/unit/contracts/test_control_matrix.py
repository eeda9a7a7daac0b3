"""Every action is stopped by every control, or is exempt from it for a stated reason."""

import pytest

from tallystick.contracts.aml.measures import MEASURES
from tallystick.contracts.aml.rule_outcome import HOLD
from tallystick.contracts.protocol_levels import Level
from tallystick.network.proofs.bank_records import BankFlag
from tallystick.network.proofs.pending_records import PendingState
from tallystick.network.proofs.receipts import Cause
from tallystick.network.wire import transactions as kinds
from tallystick.network.wire.transactions.banks import BankAction
from tallystick.network.wire.transactions.controls import PauseAction, RestrictionFlag
from tallystick.network.wire.transactions.instructions import ResolveAction
from tallystick.network.wire.transactions.queues import QueueAction
from tests.ledger_actions import limit_row
from tests.unit.contracts.control_matrix import (
    AMOUNT,
    CONTROLS,
    DAY,
    HOLDS,
    INERT,
    LIMITS,
    MATRIX,
    NAMED,
    RESTRICTIONS,
    SCREENS,
    SIGNING,
    STATUS,
    TWO,
    Probe,
)

VARIANTS = {
    kinds.Decide: [ruling.name for ruling in kinds.Ruling],
    kinds.Resolve: [action.name for action in ResolveAction],
    kinds.ManageQueue: [action.name for action in QueueAction],
    kinds.ChangeBank: [action.name for action in BankAction],
    kinds.Instruction: ["", *(state.name for state in PendingState if state)],
    kinds.Attest: [
        *(subject.name for subject in kinds.Subject if subject != kinds.Subject.PAUSE),
        *(f"PAUSE.{action.name}" for action in PauseAction),
    ],
}
CAUSED_BY_TRANSACTIONS = {"TRANSACTION", "RELEASED", "DENIED", "POSTED", "CANCELLED"}

SOURCES = {
    LIMITS: "aml limits measures releases_limits checks_every_payee_bank sent_amount sent_count received_amount received_count balance",
    HOLDS: "lapses raises_pooled_holds fraud_score monitoring REVIEW",
    RESTRICTIONS: "controls separates_blocks binding_orders NO_DEBITS NO_CREDITS CLOSED BLOCK_AMOUNT",
    SCREENS: "pauses guards_pending screening blocks_only_funded keeps_blockable denies_late_hits blocks_any_reference allows_plain_freeze",
    SIGNING: "",
    NAMED: "names_signers",
    TWO: "roles bank_roles independent_approvals binds_grants separates_duties",
    STATUS: "changes_banks restricts_after_recovery SUSPENDED LEAVING LEFT",
    DAY: "queues binding_business_day netting",
    None: "number kinds records leaf golden instructions cost expiry_by_bank rotates_validator_keys shares_validator_changes",
}
"""The level features, measures and flags behind each control. Those under None are no control."""


def test_every_action_has_a_row_or_is_inert():
    actions = {f"Cause.{cause.name}" for cause in Cause if cause.name not in CAUSED_BY_TRANSACTIONS}
    for kind in kinds.KINDS:
        has_variants = {"action", "verdict", "subject"} & set(kind.__struct_fields__)
        variants = VARIANTS[kind] if has_variants else VARIANTS.get(kind, [""])
        actions |= {f"{kind.__name__}.{variant}".rstrip(".") for variant in variants}
    assert sorted([*MATRIX, *INERT]) == sorted(actions)


def test_every_control_in_the_code_has_a_column():
    in_code = [
        *Level.__struct_fields__,
        *(measure.name for measure in MEASURES.values()),
        *RestrictionFlag.__members__,
        *BankFlag.__members__,
    ]
    assert sorted(" ".join(SOURCES.values()).split()) == sorted(in_code)
    assert SOURCES.keys() == {*CONTROLS, None}


def has_effect(action, control):
    """Attempt an action under a control. The amount limit leaves room for one attempt of two."""
    probe, attempt = Probe(control), MATRIX[action].attempt
    if control == LIMITS:
        probe.limit_days(AMOUNT * 3 // 2)
        assert attempt(probe)
    elif control == HOLDS and action != "Resolve.VOID":  # whose authorization must exist
        probe.expect(probe.set_limits(probe.governor, limit_row("sent_amount", 0, action=HOLD)))
    return attempt(probe)


@pytest.mark.parametrize("action", MATRIX)
def test_control_stops_action_unless_it_is_exempt(action):
    exempt = MATRIX[action].exempt
    moves_no_money = "moves no money" in exempt.get(LIMITS, "")
    probed = (SIGNING, NAMED, TWO, STATUS) if moves_no_money else CONTROLS
    assert has_effect(action, None)
    assert {control for control in probed if has_effect(action, control)} == exempt.keys() & probed
