"""The scenes about interbank payments and netting that level 7 adds to the golden history."""

from tallystick.contracts.aml.rule_outcome import HOLD
from tallystick.network.proofs.queue_records import QUEUED_ASSETS_KEY
from tallystick.network.wire.transactions import NO_ACCOUNT, Redeem, Ruling
from tallystick.network.wire.transactions.controls import Period
from tallystick.network.wire.transactions.instructions import InstructionOption, ResolveAction
from tallystick.network.wire.transactions.queues import BusinessDay
from tests.ledger_actions import limit_row
from tests.vectors.levels.controls import HELD
from tests.vectors.levels.history_builder import HistoryBuilder
from tests.vectors.levels.instructions import AUTHORIZED, COMMITTED, MAY_HOLD
from tests.vectors.levels.queues import LARGE, TIMED, UNFUNDED, QueueScenario
from tests.vectors.levels.scenario import DAY_MS, FUNDS_MINOR, Step

BLOCKED, CLOSED = "BLOCKED_BY_QUEUE", "BUSINESS_DAY_CLOSED"


def make_short_day(s: QueueScenario, open_ms: int, later: int = 0) -> BusinessDay:
    """Return a day of 40 seconds, dated `later` days after tomorrow."""
    instants = (open_ms + after_ms for after_ms in (0, 20_000, 30_000, 40_000))
    return BusinessDay(s.day(1 + later).date, *instants)


class PendingPayments:
    """One pending interbank payment of each form, all from Alder's settlement account."""

    def __init__(self, s: QueueScenario) -> None:
        self._scenario = s
        self._terms = [s.leg(s.alice, s.bob, 7), s.leg(s.bob, s.alice, 7, "JPY")], s.now_ms + DAY_MS
        self.payments = (
            s.payment(s.alice, s.bob, 101, valid_until_ms=s.now_ms + 300_000),
            s.split(s.alice, (s.bob, 102), options=MAY_HOLD),
            s.authorize(s.alice, s.bob, 9),
            s.commit(s.alice, 1, *self._terms),
        )
        s.expect(
            s.set_limits(s.alder, limit_row("sent_amount", 100, action=HOLD), holder=s.alice),
            *zip(self.payments, (HELD, HELD, AUTHORIZED, COMMITTED), strict=True),
        )
        s.expect(s.set_limits(s.alder, holder=s.alice))

    def completion_steps(self, expected: str) -> list[Step]:
        """Return the transactions that would settle the payments. Bob's bank must not learn of
        Alder's queue.
        """
        bob_outcome = "DECLINED" if expected == BLOCKED else expected
        s, (payment, split, authorization, _) = self._scenario, self.payments
        return [
            (s.decide(s.reviewer, payment, Ruling.LET_GO), expected),
            (s.resolve(s.reviewer, split, ResolveAction.RELEASE), expected),
            (s.resolve(s.bob, authorization, ResolveAction.CAPTURE), bob_outcome),
            (s.commit(s.bob, 1, *self._terms), bob_outcome),
        ]


def cover_urgent_queue(builder: HistoryBuilder) -> None:
    """Cover every kind of interbank payment behind a queued payment of high priority."""
    s = QueueScenario(builder)
    pending = PendingPayments(s)
    s.expect(
        s.transfer(s.alice, s.bob, 1),
        (high := s.queue(s.alice, s.bob, LARGE, priority=1), UNFUNDED),
        (s.transfer(s.alice, s.bob, 1), UNFUNDED),
    )
    s.expect(
        (s.transfer(s.alice, s.carol, 1), UNFUNDED),
        (s.payment(s.alice, s.bob, 1, priority=1), UNFUNDED),
        (s.split(s.alice, (s.savings, 1), (s.bob, 1)), BLOCKED),
        (s.authorize(s.alice, s.bob, 1), BLOCKED),
        *pending.completion_steps(BLOCKED),
        (s.transfer(s.alice, s.alice, 1), "SAME_ACCOUNT"),
        s.payment(s.alice, s.bob, 1, priority=2),
        s.transfer(s.alice, s.savings, 1),
        s.transfer(s.savings, s.bob, 1),
    )
    s.expect(
        (s.transfer(s.alice, s.bob, 1), UNFUNDED),
        s.resolve(s.alice, high, ResolveAction.CANCEL),
        s.transfer(s.alice, s.bob, 1),
        *pending.completion_steps("SETTLED"),
    )
    assert [s.final_label(payment) for payment in pending.payments] == ["SETTLED"] * 4


def cover_closed_day(builder: HistoryBuilder) -> None:
    """Cover every kind of interbank payment after the cut-offs and after the close."""
    s = QueueScenario(builder)
    start_ms = s.now_ms
    first, second = make_short_day(s, start_ms), make_short_day(s, start_ms + 60_000, later=1)
    s.expect(s.calendar(s.central, first, second), s.issue(s.alder, 5), s.issue(s.central, 5))
    pending = PendingPayments(s)
    s.expect((authorization := s.authorize(s.alice, s.bob, 3), AUTHORIZED))
    s.skip_to(first.customer_cutoff_ms)
    for_customer = InstructionOption.FOR_CUSTOMER.value
    s.expect(
        s.transfer(s.alice, s.bob, 1),
        (s.split(s.alice, (s.bob, 1), options=for_customer), "AFTER_CUSTOMER_CUTOFF"),
    )
    s.skip_to(first.interbank_cutoff_ms)
    s.expect(
        (s.transfer(s.alice, s.bob, 1), "NOT_PERMITTED"),
        (s.split(s.alice, (s.bob, 1)), "AFTER_INTERBANK_CUTOFF"),
        s.resolve(s.bob, authorization, ResolveAction.CAPTURE),
    )
    s.skip_to(first.close_ms)
    s.expect(
        (s.transfer(s.alder, s.birch, 1), "NOT_PERMITTED"),
        (s.payment(s.alice, s.bob, 1, priority=2), "NOT_PERMITTED"),
        (s.authorize(s.alice, s.bob, 1), CLOSED),
        *pending.completion_steps(CLOSED),
        (s.transfer(s.alice, s.alice, 1), "SAME_ACCOUNT"),
        s.transfer(s.alder, s.alice, 1),
        s.transfer(s.savings, s.bob, 1),
        s.transfer(s.bob, s.alice, 1, asset="JPY"),
        s.issue(s.alice, 1),
        s.sign(Redeem, s.central, asset="EUR", amount_minor=1),
    )
    s.expect(
        (s.transfer(s.alice, s.bob, 1), "NOT_PERMITTED"),
        s.assign_bank_role(s.alder, "settlement-account", NO_ACCOUNT),
        (s.transfer(s.alice, s.bob, 1), s.pick("NOT_PERMITTED", "SETTLED")),
        s.assign_bank_role(s.birch, "settlement-account", s.carol),
        (s.transfer(s.carol, s.alice, 1), "NOT_PERMITTED"),
    )
    s.expect(s.assign_bank_role(s.alder, "settlement-account", s.alice))
    s.skip_to(second.open_ms)
    s.expect(s.transfer(s.alice, s.bob, 1), *pending.completion_steps("SETTLED"))
    s.skip_to(second.close_ms)


def cover_separate_groups(builder: HistoryBuilder) -> None:
    """Cover a pair beside stuck payments, a payee's limit, and a cycle that only a search finds."""
    s = QueueScenario(builder)
    due_ms = s.now_ms + 10_000
    timing = {"earliest_ms": due_ms, "settle_by_ms": due_ms + 20_000}
    # Alice always pays one cent more than Bob, and neither has any funds.
    s.expect(s.transfer(s.alice, s.savings, FUNDS_MINOR), s.transfer(s.bob, s.carol, FUNDS_MINOR))
    stuck = [
        s.queue(payer, payee, LARGE * (2 + number % 5) + (payer == s.alice), **timing)
        for number in range(17)
        for payer, payee in ((s.alice, s.bob), (s.bob, s.alice))
    ]
    hidden = s.queue(s.alice, s.bob, 77, **timing), s.queue(s.bob, s.alice, 77, **timing)
    amount_minor = 1 + max(s.balance(s.alder), s.balance(s.central))
    pair = [
        s.queue(payer, payee, amount_minor, **timing)
        for payer, payee in ((s.alder, s.central), (s.central, s.alder))
    ]
    unfunded = s.queue(s.bob, s.alder, amount_minor, **timing)
    limit = s.set_limits(
        s.alder, limit_row("received_amount", amount_minor, Period.DAY), holder=s.alder
    )
    s.run(limit, *stuck, *hidden, unfunded, *pair)
    s.skip_to(due_ms)
    s.run()
    assert s.final_labels(*pair, *hidden, unfunded, stuck[0]) == [*["SETTLED"] * 4, None, None]
    s.skip_to(due_ms + 20_001)
    s.expect(s.set_limits(s.alder, holder=s.alder))
    assert s.record(QUEUED_ASSETS_KEY) is None


def cover_long_close(builder: HistoryBuilder) -> None:
    """Cover a last netting of several blocks, which leaves a payment that preceded its day."""
    s = QueueScenario(builder)
    s.expect((earlier := s.queue(s.bob, s.carol, 99 * LARGE), UNFUNDED))
    day = make_short_day(s, s.now_ms, later=2)
    s.expect(s.calendar(s.central, day))
    chain = [s.queue(s.alice, s.bob, LARGE) for _ in range(33)]
    onward, unsettled = s.queue(s.bob, s.carol, 30 * LARGE), s.queue(s.bob, s.carol, 8 * LARGE)
    s.run(*chain, onward, unsettled)
    s.skip_to(day.close_ms)
    s.expect(s.issue(s.alice, 33 * LARGE))
    assert s.final_labels(chain[-1], onward) == ["SETTLED", None]
    s.expect(
        (s.transfer(s.alice, s.bob, 1), "NOT_PERMITTED"),
        (tomorrow := s.queue(s.alice, s.bob, 1), TIMED),
    )
    assert s.final_labels(onward, unsettled, earlier, tomorrow) == [
        "SETTLED",
        "UNSETTLED_AT_CLOSE",
        None,
        None,
    ]
    s.expect(s.resolve(s.bob, earlier, ResolveAction.CANCEL))
    assert s.final_label(tomorrow) == "SETTLED"


SCENARIOS = (cover_urgent_queue, cover_closed_day, cover_separate_groups, cover_long_close)
