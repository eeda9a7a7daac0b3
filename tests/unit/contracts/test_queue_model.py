"""Checks order, priorities and conservation against a model that has only lists and integers.

The model does not predict which set a pass chooses. It checks that the set is allowed, and that the
pass leaves nothing that could settle alone.
"""

from dataclasses import dataclass

import pytest
from hypothesis import settings
from hypothesis import strategies as st
from hypothesis.stateful import (
    RuleBasedStateMachine,
    invariant,
    precondition,
    rule,
    run_state_machine_as_test,
)

from tallystick.contracts.protocol_levels import NEWEST
from tallystick.network.proofs.receipts import Cause, Outcome, Status
from tallystick.network.wire.transactions import Instruction, Transaction
from tallystick.network.wire.transactions.queues import QueueAction
from tests.unit.contracts.banks import BanksLedger

OPENING = (5, 0, 3)
PAYMENT = st.tuples(
    st.permutations(range(3)),
    st.integers(1, 12),
    st.sampled_from((0, 0, 1, 2)),
    st.sampled_from((0, 0, 0, 3_000)),
    st.sampled_from((4_000, 10**7, 10**7)),
)


@dataclass
class QueuedPayment:
    sent: Instruction
    debtor: int
    creditor: int
    amount: int
    priority: int


class QueueMachine(RuleBasedStateMachine):
    def __init__(self, level: int) -> None:
        super().__init__()
        self.level = level
        self.banks, self.balances = BanksLedger(OPENING, level), list(OPENING)
        self.queued: list[QueuedPayment] = []
        """All banks' payments in one list, whose order is that of each bank's queue."""

    @property
    def now_ms(self) -> int:
        return self.banks.ledger.time_ms

    def due_payments(self, debtor: int) -> list[QueuedPayment]:
        queue = [entry for entry in self.queued if entry.debtor == debtor]
        return [
            entry
            for entry in queue
            if entry.sent.earliest_ms <= self.now_ms <= entry.sent.settle_by_ms
        ]

    def enqueue(self, payment: QueuedPayment, at_front: bool = False) -> None:
        self.queued.insert(0 if at_front else len(self.queued), payment)
        self.queued.sort(key=lambda entry: -entry.priority)

    def settle(self, payment: QueuedPayment) -> None:
        self.balances[payment.debtor] -= payment.amount
        self.balances[payment.creditor] += payment.amount

    def apply_extra_outcomes(self, extra_outcomes: list[Outcome]) -> None:
        """Check and apply a block's outcomes without a transaction."""
        settled = {entry.id for entry in extra_outcomes if entry.status == Status.SETTLED}
        if self.level == 6:  # later levels net first, and expire with the steps that are left
            expired_count = len(extra_outcomes) - len(settled)
            assert settled == {entry.id for entry in extra_outcomes[expired_count:]}
        for debtor in range(3):
            is_blocked = False
            for entry in self.due_payments(debtor):
                assert not (is_blocked and entry.sent.id in settled)
                is_blocked |= entry.priority > 0 and entry.sent.id not in settled
        for outcome in extra_outcomes:
            (payment,) = (entry for entry in self.queued if entry.sent.id == outcome.id)
            if outcome.status == Status.SETTLED:
                assert payment in self.due_payments(payment.debtor)
                self.settle(payment)
            else:
                assert outcome.cause == Cause.LAPSED
                assert payment.sent.settle_by_ms < self.now_ms
            self.queued.remove(payment)

    def execute(self, *transactions: Transaction) -> list[Outcome]:
        outcomes = self.banks.execute(*transactions)
        assert all(entry.status == Status.SETTLED for entry in outcomes[: len(transactions)])
        return outcomes[len(transactions) :]

    def pick_payment(self, number: int) -> QueuedPayment | None:
        candidates = [
            entry for entry in self.queued if entry.sent.settle_by_ms >= self.now_ms + 1_000
        ]
        return candidates[number % len(candidates)] if candidates else None

    @rule(drawn=st.lists(PAYMENT, min_size=1, max_size=4))
    def pay(self, drawn: list[tuple[list[int], int, int, int, int]]) -> None:
        payments = []
        for (debtor, creditor, _), amount, priority, wait_ms, life_ms in drawn:
            times = {"earliest_ms": self.now_ms + wait_ms, "settle_by_ms": self.now_ms + life_ms}
            instruction = self.banks.pays(debtor, creditor, amount, priority=priority, **times)
            payments.append(QueuedPayment(instruction, debtor, creditor, amount, priority))
        outcomes = self.banks.execute(*(entry.sent for entry in payments))
        for entry, outcome in zip(payments, outcomes, strict=False):
            ahead = [
                other
                for other in self.due_payments(entry.debtor)
                if other.priority >= max(1, entry.priority)
            ]
            is_funded = entry.amount <= self.balances[entry.debtor]
            settles = is_funded and not ahead and entry.sent.earliest_ms <= self.now_ms
            assert outcome.status == (Status.SETTLED if settles else Status.QUEUED)
            (self.settle if settles else self.enqueue)(entry)
        self.apply_extra_outcomes(outcomes[len(payments) :])

    @rule(bank=st.integers(0, 2), amount=st.integers(1, 8))
    def fund(self, bank: int, amount: int) -> None:
        self.balances[bank] += amount
        self.apply_extra_outcomes(self.execute(self.banks.build_funding(bank, amount)))

    @rule()
    def wait(self) -> None:
        self.apply_extra_outcomes(self.execute())

    @precondition(lambda self: self.queued)
    @rule(number=st.integers(0, 50))
    def cancel(self, number: int) -> None:
        if (payment := self.pick_payment(number)) is not None:
            cancelled, *extra_outcomes = self.execute(self.banks.build_cancellation(payment.sent))
            assert (cancelled.id, cancelled.cause) == (payment.sent.id, Cause.CANCELLED)
            self.queued.remove(payment)
            self.apply_extra_outcomes(extra_outcomes)

    @precondition(lambda self: self.queued)
    @rule(number=st.integers(0, 50), action=st.sampled_from(QueueAction), new=st.integers(0, 2))
    def reorder(self, number: int, action: QueueAction, new: int) -> None:
        if (payment := self.pick_payment(number)) is None:
            return
        sets_priority = action is QueueAction.SET_PRIORITY
        extra_outcomes = self.execute(
            self.banks.build_queue_action(payment.sent, action, new * sets_priority)
        )
        if not sets_priority or new != payment.priority:
            self.queued.remove(payment)
            payment.priority = new if sets_priority else payment.priority
            self.enqueue(payment, action is QueueAction.MOVE_TO_FRONT)
        self.apply_extra_outcomes(extra_outcomes)

    @invariant()
    def check_ledger_matches_model(self) -> None:
        assert self.banks.read_balances() == self.balances
        assert min(self.balances) >= 0
        for bank in range(3):
            expected = [
                (entry.sent.id, entry.priority) for entry in self.queued if entry.debtor == bank
            ]
            assert [(entry.id, entry.priority) for entry in self.banks.queue(bank)] == expected

    @invariant()
    def check_no_payment_can_end(self) -> None:
        assert all(self.now_ms <= entry.sent.settle_by_ms for entry in self.queued)
        for bank in range(3):
            due = self.due_payments(bank)
            unblocked = due[:1] if due and due[0].priority else due
            assert all(entry.amount > self.balances[bank] for entry in unblocked)


@pytest.mark.parametrize("level", [NEWEST, pytest.param(6, marks=pytest.mark.long)])
def test_queues_agree_with_the_model(level: int) -> None:
    limits = settings(max_examples=30, stateful_step_count=25)
    run_state_machine_as_test(lambda: QueueMachine(level), settings=limits)
