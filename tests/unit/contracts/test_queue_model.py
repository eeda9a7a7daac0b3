"""Checks order, priorities and conservation against a model that has only lists and integers.

The model does not predict which set a pass chooses. It checks that the set is allowed, and that the
pass leaves nothing that could settle alone.
"""

from dataclasses import dataclass

from hypothesis import settings
from hypothesis import strategies as st
from hypothesis.stateful import RuleBasedStateMachine, invariant, precondition, rule

from tallystick.network.proofs.receipts import Cause, Outcome, Status
from tallystick.network.wire.transactions import Instruction, Transaction
from tallystick.network.wire.transactions.queues import QueueAction
from tests.unit.contracts.banks import Banks

OPENING = (5, 0, 3)
PAYMENT = st.tuples(
    st.permutations(range(3)),
    st.integers(1, 12),
    st.sampled_from((0, 0, 1, 2)),
    st.sampled_from((0, 0, 0, 3_000)),
    st.sampled_from((4_000, 10**7, 10**7)),
)


@dataclass
class Waiting:
    sent: Instruction
    debtor: int
    creditor: int
    amount: int
    priority: int


class Queues(RuleBasedStateMachine):
    def __init__(self) -> None:
        super().__init__()
        self.banks, self.balances = Banks(OPENING), list(OPENING)
        self.queued: list[Waiting] = []
        """All banks' payments in one list, whose order is that of each bank's queue."""

    @property
    def now_ms(self) -> int:
        return self.banks.ledger.time_ms

    def due(self, debtor: int) -> list[Waiting]:
        own = [each for each in self.queued if each.debtor == debtor]
        return [e for e in own if e.sent.earliest_ms <= self.now_ms <= e.sent.settle_by_ms]

    def put(self, payment: Waiting, at_front: bool = False) -> None:
        self.queued.insert(0 if at_front else len(self.queued), payment)
        self.queued.sort(key=lambda each: -each.priority)

    def move(self, payment: Waiting) -> None:
        self.balances[payment.debtor] -= payment.amount
        self.balances[payment.creditor] += payment.amount

    def finish(self, later: list[Outcome]) -> None:
        """Check and apply a block's outcomes without a transaction."""
        settled = {each.id for each in later if each.status == Status.SETTLED}
        assert settled == {each.id for each in later[len(later) - len(settled) :]}
        for debtor in range(3):
            is_blocked = False
            for each in self.due(debtor):
                assert not (is_blocked and each.sent.id in settled)
                is_blocked |= each.priority > 0 and each.sent.id not in settled
        for outcome in later:
            (payment,) = (each for each in self.queued if each.sent.id == outcome.id)
            if outcome.status == Status.SETTLED:
                assert payment in self.due(payment.debtor)
                self.move(payment)
            else:
                assert outcome.cause == Cause.LAPSED
                assert payment.sent.settle_by_ms < self.now_ms
            self.queued.remove(payment)

    def play(self, *transactions: Transaction) -> list[Outcome]:
        found = self.banks.play(*transactions)
        assert all(each.status == Status.SETTLED for each in found[: len(transactions)])
        return found[len(transactions) :]

    def pick(self, number: int) -> Waiting | None:
        alive = [each for each in self.queued if each.sent.settle_by_ms >= self.now_ms + 1_000]
        return alive[number % len(alive)] if alive else None

    @rule(drawn=st.lists(PAYMENT, min_size=1, max_size=4))
    def pay(self, drawn: list[tuple[list[int], int, int, int, int]]) -> None:
        made = []
        for (debtor, creditor, _), amount, priority, wait_ms, life_ms in drawn:
            times = {"earliest_ms": self.now_ms + wait_ms, "settle_by_ms": self.now_ms + life_ms}
            sent = self.banks.pays(debtor, creditor, amount, priority=priority, **times)
            made.append(Waiting(sent, debtor, creditor, amount, priority))
        found = self.banks.play(*(each.sent for each in made))
        for each, outcome in zip(made, found, strict=False):
            ahead = [e for e in self.due(each.debtor) if e.priority >= max(1, each.priority)]
            is_funded = each.amount <= self.balances[each.debtor]
            settles = is_funded and not ahead and each.sent.earliest_ms <= self.now_ms
            assert outcome.status == (Status.SETTLED if settles else Status.QUEUED)
            (self.move if settles else self.put)(each)
        self.finish(found[len(made) :])

    @rule(bank=st.integers(0, 2), amount=st.integers(1, 8))
    def fund(self, bank: int, amount: int) -> None:
        self.balances[bank] += amount
        self.finish(self.play(self.banks.funds(bank, amount)))

    @rule()
    def wait(self) -> None:
        self.finish(self.play())

    @precondition(lambda self: self.queued)
    @rule(number=st.integers(0, 50))
    def cancel(self, number: int) -> None:
        if (payment := self.pick(number)) is not None:
            cancelled, *later = self.play(self.banks.cancels(payment.sent))
            assert (cancelled.id, cancelled.cause) == (payment.sent.id, Cause.CANCELLED)
            self.queued.remove(payment)
            self.finish(later)

    @precondition(lambda self: self.queued)
    @rule(number=st.integers(0, 50), action=st.sampled_from(QueueAction), new=st.integers(0, 2))
    def reorder(self, number: int, action: QueueAction, new: int) -> None:
        if (payment := self.pick(number)) is None:
            return
        sets = action is QueueAction.SET_PRIORITY
        later = self.play(self.banks.manages(payment.sent, action, new * sets))
        if not sets or new != payment.priority:
            self.queued.remove(payment)
            payment.priority = new if sets else payment.priority
            self.put(payment, action is QueueAction.MOVE_TO_FRONT)
        self.finish(later)

    @invariant()
    def the_ledger_agrees(self) -> None:
        assert self.banks.balances() == self.balances
        assert min(self.balances) >= 0
        for bank in range(3):
            own = [(each.sent.id, each.priority) for each in self.queued if each.debtor == bank]
            assert [(each.id, each.priority) for each in self.banks.queue(bank)] == own

    @invariant()
    def nothing_is_left_that_could_end(self) -> None:
        assert all(self.now_ms <= each.sent.settle_by_ms for each in self.queued)
        for bank in range(3):
            due = self.due(bank)
            free = due[:1] if due and due[0].priority else due
            assert all(each.amount > self.balances[bank] for each in free)


TestQueues = Queues.TestCase
TestQueues.settings = settings(
    max_examples=30, stateful_step_count=25, derandomize=True, deadline=None
)
