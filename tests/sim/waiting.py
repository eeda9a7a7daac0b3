"""Generates held payments and reviewers' decisions, the client workload of protocol level 3.

The network starts at that level, and its governor allows manual review of every payment up to a
limit. Halfway through the fault phase, the network is upgraded to a level with no changes, which
must not affect held payments. All draws use a separate random stream.
"""

from collections.abc import Callable
from contextlib import ExitStack
from dataclasses import dataclass, field
from random import Random
from unittest.mock import patch

from msgspec.structs import replace

from tallystick.contracts import BlockResult, first_state, state_machine
from tallystick.contracts.protocol_levels import LEVELS
from tallystick.contracts.state import MEMBERS_KEY, MEMBERSHIP
from tallystick.contracts.upgrade import records_of
from tallystick.network.proofs.governance_records import (
    LIMITS,
    RULES_KEY,
    AppointmentRecord,
    LimitsRecord,
    limits_in,
    replaced,
)
from tallystick.network.proofs.receipts import Outcome, Status
from tallystick.network.wire.errors import present
from tallystick.network.wire.genesis import Genesis
from tallystick.network.wire.transactions import (
    Appoint,
    Decide,
    Payment,
    Ruling,
    Transaction,
    TwoAbove,
)
from tallystick.node.core.ledger import ledger, state_loader
from tests.deciding import money_of
from tests.sim.plan import BANKS
from tests.sim.workload import Payer, Workload

LEVEL = 3
CAP_MINOR, TWO_ABOVE_MINOR, PEOPLE_MINOR = 3_000, 5_000, 8_000
"""The amounts above which a payment is held, requires dual approval, and is rejected,
respectively.
"""


def founded(genesis: Genesis) -> BlockResult:
    """Return the initial state of a network at protocol level 3, with limits for rule R02."""
    first = first_state(genesis)
    members = MEMBERSHIP.decode(present(first.records[MEMBERS_KEY], "members"))
    first.records.update(records_of(LEVELS[LEVEL], members))
    limits = limits_in(first.records[RULES_KEY])
    entries = [
        replace(each, rule=rule, limit_minor=limit_minor)
        for rule, limit_minor in ((1, CAP_MINOR), (2, PEOPLE_MINOR))
        for each in limits
        if each.rule == 1
    ]
    entries += [each for each in limits if each.rule == 4]
    first.records[RULES_KEY] = LIMITS.encode(LimitsRecord(2, tuple(entries)))
    return first


def at_level(first: Callable[[Genesis], BlockResult] = founded, last: int = LEVEL) -> ExitStack:
    """Return a context in which `first` creates networks, and the protocol level after `last` has
    no changes.
    """
    following = replace(LEVELS[last], number=last + 1)
    kinds = state_machine._EXECUTED_BY[last]
    stack = ExitStack()
    stack.enter_context(patch.object(ledger, "first_state", first))
    stack.enter_context(patch.object(state_loader, "NEWEST", last + 1))
    stack.enter_context(patch.dict(LEVELS, {last + 1: following}))
    stack.enter_context(patch.dict(state_machine._EXECUTED_BY, {last + 1: kinds}))
    return stack


@dataclass(slots=True)
class Waiting:
    """Generates held payments, decisions on them, and reviewer appointments, some of them
    invalid.
    """

    clients: Workload
    draw: Random
    cases: dict[bytes, Payment] = field(default_factory=dict)
    """The held payments, by digest."""
    over: list[tuple[bytes, Payment]] = field(default_factory=list)
    appointed: dict[int, AppointmentRecord] = field(default_factory=dict)
    """The reviewer appointments, by bank."""

    def on_outcome(self, height: int, transaction: Transaction, outcome: Outcome) -> None:
        if isinstance(transaction, Payment):
            if outcome.final:
                if self.cases.pop(outcome.digest, None) is not None:
                    self.over.append((outcome.digest, transaction))
            else:
                self.cases[outcome.digest] = transaction
        if isinstance(transaction, Appoint) and outcome.status == Status.SETTLED:
            bank = self.clients.account_of(transaction.account).bank
            named = transaction.deciders, transaction.two_above
            record = AppointmentRecord(1, *named, height, transaction.account, transaction.id)
            self.appointed[bank] = record

    def make(self) -> bytes | None:
        """Return a transaction, or None to let the client generate a different kind."""
        what = self.draw.random()
        if what < 0.4:
            return self._pay()
        if what < 0.65 and self.cases:
            return self._decide()
        return self._appoint() if what < 0.66 else None

    def _sign(self, kind: type[Transaction], payer: Payer, **own: object) -> bytes:
        return self.clients.purse.sign(kind(**(self.clients.fields(payer) | own)), payer.key)  # type: ignore[arg-type]

    def _pay(self) -> bytes:
        clients, draw = self.clients, self.draw
        payer, payee = draw.sample(clients.payers, 2)
        amount = draw.choice((draw.randint(1, 9_000), CAP_MINOR + 1, PEOPLE_MINOR))
        longest_ms = clients.plan.parameters.max_validity_ms * 3 // 4
        until_ms = clients.town.shown_ms() + min(longest_ms, draw.choice((700, 3_000, 15_000)))
        fields = {"creditor": payee.account, "asset": "USD", "amount_minor": amount, "priority": 0}
        return self._sign(Payment, payer, valid_until_ms=until_ms, request=bytes(32), **fields)

    def _decide(self) -> bytes:
        clients, draw = self.clients, self.draw
        digest, payment = draw.choice(list(self.cases.items()))
        payer = clients.account_of(payment.account)
        verdict = draw.choice((Ruling.LET_GO, Ruling.LET_GO, Ruling.LET_GO, Ruling.DENY, Ruling.CANCEL))  # fmt: skip
        who = payer
        if verdict != Ruling.CANCEL:
            named = self.appointed.get(payer.bank)
            names = () if named is None else named.deciders
            who = draw.choice([clients.payers[payer.bank], *map(clients.account_of, names)])
        if draw.random() < 0.1:
            who = draw.choice(clients.payers)
        if self.over and draw.random() < 0.1:
            digest, payment = draw.choice(self.over)
        shown = money_of(payment)
        if draw.random() < 0.05:
            shown["amount_minor"] += 1  # as if the reviewer's page showed a false amount
        return self._sign(Decide, who, payment=digest, verdict=verdict, **shown)

    def _appoint(self) -> bytes:
        clients, draw = self.clients, self.draw
        bank = draw.randrange(BANKS)
        own = [each.account for each in clients.payers if each.bank == bank]
        deciders = tuple(sorted(draw.sample(own, min(2, len(own)))))
        two = draw.choice(((), (TwoAbove("USD", TWO_ABOVE_MINOR),)))
        replaces = replaced(self.appointed.get(bank))
        return self._sign(Appoint, clients.payers[bank], deciders=deciders, two_above=two, replaces=replaces)  # fmt: skip
