"""Generates held payments and reviewers' decisions.

The governor allows manual review of every payment up to a limit. Halfway through the fault phase,
the network is upgraded to a level with no changes, which must not affect held payments. All draws
use a separate random stream.
"""

from collections.abc import Callable
from contextlib import ExitStack
from dataclasses import dataclass, field
from random import Random
from unittest.mock import patch

from msgspec.structs import replace

from tallystick.contracts import state_machine
from tallystick.contracts.protocol_levels import LEVELS
from tallystick.contracts.state import BlockResult
from tallystick.network.proofs.governance_records import (
    LIMITS,
    RULES_KEY,
    AppointmentRecord,
    LimitsRecord,
    decode_limits,
    setting_digest,
)
from tallystick.network.proofs.receipts import Outcome, Status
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
from tests.decision_fields import payment_fields
from tests.sim.first_level import build_state_at_level
from tests.sim.plan import BANKS
from tests.sim.workload import Payer, Workload

CAP_MINOR, DUAL_APPROVAL_MINOR, REVIEW_MAX_MINOR = 3_000, 5_000, 8_000
"""The amounts above which a payment is held, requires dual approval, and is rejected,
respectively.
"""


def build_initial_state(level: int, genesis: Genesis) -> BlockResult:
    """Return the initial state of a network at `level`, with limits for rule R02."""
    initial = build_state_at_level(level, genesis)
    limits = decode_limits(initial.records[RULES_KEY])
    entries = [
        replace(entry, rule=rule, limit_minor=limit_minor)
        for rule, limit_minor in ((1, CAP_MINOR), (2, REVIEW_MAX_MINOR))
        for entry in limits
        if entry.rule == 1
    ]
    entries += [entry for entry in limits if entry.rule == 4]
    initial.records[RULES_KEY] = LIMITS.encode(LimitsRecord(2, tuple(entries)))
    return initial


def patch_protocol_level(first: Callable[[Genesis], BlockResult], last: int) -> ExitStack:
    """Return a context in which `first` creates networks, and the protocol level after `last` has
    no changes.
    """
    next_level = replace(LEVELS[last], number=last + 1)
    kinds = state_machine._CONTRACTS_BY_LEVEL[last]
    stack = ExitStack()
    stack.enter_context(patch.object(ledger, "build_genesis_state", first))
    stack.enter_context(patch.object(state_loader, "NEWEST", last + 1))
    stack.enter_context(patch.dict(LEVELS, {last + 1: next_level}))
    stack.enter_context(patch.dict(state_machine._CONTRACTS_BY_LEVEL, {last + 1: kinds}))
    return stack


@dataclass(slots=True)
class HeldPaymentWorkload:
    """Generates held payments, decisions on them, and reviewer appointments, some of them
    invalid.
    """

    clients: Workload
    rng: Random
    cases: dict[bytes, Payment] = field(default_factory=dict)
    """The held payments, by digest."""
    ended: list[tuple[bytes, Payment]] = field(default_factory=list)
    appointments: dict[int, AppointmentRecord] = field(default_factory=dict)
    """The reviewer appointments, by bank."""

    def on_outcome(self, height: int, transaction: Transaction, outcome: Outcome) -> None:
        if isinstance(transaction, Payment):
            if outcome.final:
                if self.cases.pop(outcome.digest, None) is not None:
                    self.ended.append((outcome.digest, transaction))
            else:
                self.cases[outcome.digest] = transaction
        if isinstance(transaction, Appoint) and outcome.status == Status.SETTLED:
            bank = self.clients.find_payer(transaction.account).bank
            appointment_fields = transaction.deciders, transaction.two_above
            record = AppointmentRecord(
                1, *appointment_fields, height, transaction.account, transaction.id
            )
            self.appointments[bank] = record

    def make_transaction(self) -> bytes | None:
        """Return a transaction, or None to let the client generate a different kind."""
        roll = self.rng.random()
        if roll < 0.4:
            return self._make_payment()
        if roll < 0.65 and self.cases:
            return self._make_decision()
        return self._make_appointment() if roll < 0.66 else None

    def _sign(self, kind: type[Transaction], payer: Payer, **overrides: object) -> bytes:
        return self.clients.purse.sign(
            kind(**(self.clients.common_fields(payer) | overrides)),  # type: ignore[arg-type]
            payer.key,
        )

    def _make_payment(self) -> bytes:
        clients, rng = self.clients, self.rng
        payer, payee = rng.sample(clients.payers, 2)
        amount = rng.choice((rng.randint(1, 9_000), CAP_MINOR + 1, REVIEW_MAX_MINOR))
        longest_ms = clients.plan.parameters.max_validity_ms * 3 // 4
        until_ms = clients.fake_ledger.wall_clock_ms() + min(
            longest_ms, rng.choice((700, 3_000, 15_000))
        )
        fields = {"creditor": payee.account, "asset": "USD", "amount_minor": amount, "priority": 0}
        return self._sign(Payment, payer, valid_until_ms=until_ms, request=bytes(32), **fields)

    def _make_decision(self) -> bytes:
        clients, rng = self.clients, self.rng
        digest, payment = rng.choice(list(self.cases.items()))
        payer = clients.find_payer(payment.account)
        verdict = rng.choice(
            (Ruling.LET_GO, Ruling.LET_GO, Ruling.LET_GO, Ruling.DENY, Ruling.CANCEL)
        )
        sender = payer
        if verdict != Ruling.CANCEL:
            appointment = self.appointments.get(payer.bank)
            reviewers = () if appointment is None else appointment.deciders
            sender = rng.choice([clients.payers[payer.bank], *map(clients.find_payer, reviewers)])
        if rng.random() < 0.1:
            sender = rng.choice(clients.payers)
        if self.ended and rng.random() < 0.1:
            digest, payment = rng.choice(self.ended)
        shown = payment_fields(payment)
        if rng.random() < 0.05:
            shown["amount_minor"] += 1  # as if the reviewer's page showed a false amount
        return self._sign(Decide, sender, payment=digest, verdict=verdict, **shown)

    def _make_appointment(self) -> bytes:
        clients, rng = self.clients, self.rng
        bank = rng.randrange(BANKS)
        bank_accounts = [payer.account for payer in clients.payers if payer.bank == bank]
        reviewers = tuple(sorted(rng.sample(bank_accounts, min(2, len(bank_accounts)))))
        thresholds = rng.choice(((), (TwoAbove("USD", DUAL_APPROVAL_MINOR),)))
        replaces = setting_digest(self.appointments.get(bank))
        return self._sign(
            Appoint,
            clients.payers[bank],
            deciders=reviewers,
            two_above=thresholds,
            replaces=replaces,
        )
