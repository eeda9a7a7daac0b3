"""The scenes of level 6's golden history. Each one also asserts its outcomes."""

from datetime import UTC, datetime
from typing import Any

from msgspec.structs import replace

from tallystick.contracts.aml.rule_outcome import HOLD
from tallystick.contracts.state import read_level
from tallystick.network.proofs.business_calendar import (
    CALENDAR_RECORD,
    NO_CALENDAR,
    calendar_digest,
    calendar_key,
)
from tallystick.network.proofs.queue_records import QUEUED_ASSETS_KEY
from tallystick.network.wire.digest import ZERO
from tallystick.network.wire.transactions import ExtendDay, Instruction, ManageQueue, SetCalendar
from tallystick.network.wire.transactions.controls import RestrictionFlag
from tallystick.network.wire.transactions.instructions import InstructionOption, ResolveAction
from tallystick.network.wire.transactions.queues import BusinessDay, QueueAction, date_to_number
from tests.ledger_actions import limit_row
from tests.vectors.levels.history_builder import HOUR_MS, HistoryBuilder
from tests.vectors.levels.scenario import DAY_MS, FUNDS_MINOR, Scenario

MAY_QUEUE = InstructionOption.MAY_QUEUE.value
FOR_CUSTOMER = MAY_QUEUE | InstructionOption.FOR_CUSTOMER.value
UNFUNDED, BEHIND, TIMED = "INSUFFICIENT_FUNDS", "BEHIND_IN_QUEUE", "AWAITING_EARLIEST_TIME"
LARGE = 50_000


class QueueScenario(Scenario):
    """Makes alice and bob, who have `FUNDS_MINOR` each, the settlement accounts of their banks."""

    def __init__(self, builder: HistoryBuilder | int) -> None:
        super().__init__(builder)
        self.expect(
            self.assign_bank_role(self.alder, "settlement-account", self.alice),
            self.assign_bank_role(self.birch, "settlement-account", self.bob),
        )

    def queue(self, payer: bytes, payee: bytes, amount: int, **overrides: Any) -> Instruction:
        return self.split(payer, (payee, amount), **({"options": MAY_QUEUE} | overrides))

    def manage(
        self, sender: bytes, queued: Instruction, action: QueueAction, priority: int = 0
    ) -> ManageQueue:
        target = {"payer": queued.account, "payment_id": queued.id, "payment": self.digest(queued)}
        return self.sign(ManageQueue, sender, action=int(action), priority=priority, **target)

    def calendar(self, sender: bytes, *days: BusinessDay, **overrides: Any) -> SetCalendar:
        current = self.read_record(CALENDAR_RECORD, calendar_key("EUR")) or NO_CALENDAR
        fields = {"asset": "EUR", "days": days, "replaces": calendar_digest(current)}
        return self.sign(SetCalendar, sender, **(fields | overrides))

    def extend(self, sender: bytes, day: BusinessDay, by_ms: int, **overrides: Any) -> ExtendDay:
        names = "customer_cutoff_ms", "interbank_cutoff_ms", "close_ms"
        extended = {name: getattr(day, name) + by_ms for name in names}
        return self.sign(ExtendDay, sender, asset="EUR", date=day.date, **extended, **overrides)

    def day(self, number: int) -> BusinessDay:
        """Return a later day that opens at 7, has cut-offs at 16 and 17, and closes at 18."""
        midnight_ms = (self.now_ms // DAY_MS + number) * DAY_MS
        date = date_to_number(datetime.fromtimestamp(midnight_ms // 1_000, UTC).date())
        return BusinessDay(date, *(midnight_ms + hour * HOUR_MS for hour in (7, 16, 17, 18)))

    def final_labels(self, *payments: Instruction) -> list[str | None]:
        return [self.final_label(payment) for payment in payments]


def cover_queue_order(builder: HistoryBuilder) -> None:
    """Cover who queues, priorities, reordering, cancelling and a gridlock."""
    s = QueueScenario(builder)
    s.expect(
        (s.queue(s.savings, s.bob, LARGE), UNFUNDED),
        (s.queue(s.savings, s.bob, 1, earliest_ms=s.now_ms + 1), "NOT_A_SETTLEMENT_ACCOUNT"),
        (normal := s.queue(s.alice, s.bob, LARGE), UNFUNDED),
        s.queue(s.alice, s.bob, 1),
        (high := s.queue(s.alice, s.bob, LARGE, priority=1), UNFUNDED),
        (small := s.queue(s.alice, s.bob, 2), BEHIND),
        s.queue(s.alice, s.bob, 3, priority=2),
        (second := s.queue(s.alice, s.bob, 4, priority=1), BEHIND),
    )
    assert [outcome.final for _, outcome in s.outcomes] == [1, 1, 0, 1, 0, 0, 1, 0]
    s.expect(
        (s.manage(s.birch, second, QueueAction.MOVE_TO_FRONT), "NOT_PENDING"),
        (s.manage(s.savings, second, QueueAction.MOVE_TO_FRONT), "NOT_PENDING"),
        s.manage(s.reviewer, second, QueueAction.MOVE_TO_FRONT),
    )
    assert s.final_labels(second, small) == ["SETTLED", None]
    s.expect(
        (s.manage(s.alice, second, QueueAction.MOVE_TO_END), "NOT_PENDING"),
        s.manage(s.alice, high, QueueAction.SET_PRIORITY, 0),
        s.manage(s.alder, normal, QueueAction.MOVE_TO_END),
    )
    assert s.final_label(small) == "SETTLED"
    s.expect((reverse := s.queue(s.bob, s.alice, LARGE - 5_000), UNFUNDED))
    assert s.final_labels(high, reverse, normal) == ["SETTLED", "SETTLED", None]
    s.expect(
        (s.queue(s.alice, s.bob, 1, id=normal.id), "ID_TAKEN"),
        s.resolve(s.alice, normal, ResolveAction.CANCEL),
        (denied := s.queue(s.alice, s.bob, LARGE), UNFUNDED),
        s.resolve(s.reviewer, denied, ResolveAction.DENY),
    )
    assert s.final_labels(normal, denied) == ["REVOKED", "REVOKED"]
    assert s.record(QUEUED_ASSETS_KEY) is None


def cover_time_limits(builder: HistoryBuilder) -> None:
    """Cover the earliest and the latest time, both of which are inclusive."""
    s = QueueScenario(builder)
    at_ms = s.now_ms + 5_000
    s.expect(
        (timed := s.queue(s.alice, s.bob, 1, earliest_ms=at_ms, priority=2), TIMED),
        s.queue(s.alice, s.bob, 1),
        (late := s.queue(s.bob, s.carol, LARGE, settle_by_ms=at_ms, priority=2), UNFUNDED),
        (behind := s.queue(s.bob, s.carol, 1), BEHIND),
    )
    s.skip_to(at_ms - 1_000)
    s.run()
    assert s.final_label(timed) is None
    s.run()
    assert s.final_labels(timed, late, behind) == ["SETTLED", None, None]
    s.run()
    assert s.final_labels(late, behind) == ["NOT_FUNDED", "SETTLED"]


def cover_queue_controls(builder: HistoryBuilder) -> None:
    """Cover restrictions of both sides, limit rows and new keys."""
    s = QueueScenario(builder)
    stop, block = RestrictionFlag.NO_DEBITS, RestrictionFlag.BLOCK_AMOUNT
    s.expect((frozen := s.queue(s.alice, s.bob, LARGE), UNFUNDED))
    s.expect(s.restrict(s.alder, s.alice, stop), s.issue(s.alice, LARGE - FUNDS_MINOR))
    s.expect(s.restrict(s.alder, s.alice, block, lift=stop, amount_minor=1))
    assert s.final_label(frozen) is None
    s.expect(s.restrict(s.alder, s.alice, lift=block))
    assert s.final_label(frozen) == "SETTLED"
    # Alice's payment is covered only by the one that her limit row refuses.
    s.expect(
        (refused := s.queue(s.bob, s.alice, 2 * LARGE), UNFUNDED),
        (still_queued := s.queue(s.alice, s.bob, LARGE), UNFUNDED),
        s.set_limits(s.alder, limit_row("received_amount", LARGE), holder=s.alice),
    )
    assert s.final_labels(refused, still_queued) == [None, None]
    s.expect(s.issue(s.bob, 2 * LARGE))
    assert s.final_labels(refused, still_queued) == ["DECLINED", None]
    s.expect(
        s.set_limits(s.alder, limit_row("sent_amount", 5, action=HOLD), holder=s.alice),
        (s.queue(s.alice, s.bob, 6, options=MAY_QUEUE | 1), "DECLINED"),
        s.rekey(s.alice, 98),
    )
    assert s.final_label(still_queued) == "REVOKED"


def cover_full_queue(builder: HistoryBuilder) -> None:
    """Reach the limit on accounts, because a thousand payments would make the history too long."""
    s = QueueScenario(builder)
    payments = []
    for holder in (s.alice, s.savings, s.blocked, s.deputy, s.attester):
        payments.append(s.queue(holder, s.bob, LARGE, settle_by_ms=s.now_ms + 10_000))
        role = s.assign_bank_role(s.alder, "settlement-account", holder)
        s.expect(role, (payments[-1], UNFUNDED if len(payments) < 5 else "QUEUE_FULL"))
    s.skip_to(s.now_ms + 10_000)
    s.run()
    assert s.final_labels(*payments[:4]) == ["NOT_FUNDED"] * 4


def cover_business_day(builder: HistoryBuilder) -> None:
    """Cover each phase, an extension, the last netting and the end of a calendar."""
    s = QueueScenario(builder)
    first, second = s.day(1), s.day(2)
    issuer = s.central
    s.expect(
        (s.calendar(s.alice, first), "NOT_PERMITTED"),
        (s.calendar(issuer, first, asset="CHF"), "UNKNOWN_ASSET"),
        (s.calendar(issuer, s.day(-1)), "CALENDAR_CONFLICT"),
        s.calendar(issuer, first, second),
        (s.calendar(issuer, first, replaces=ZERO), "STALE"),
        s.queue(s.alice, s.bob, 1),
    )
    s.skip_to(first.customer_cutoff_ms - 1_000)
    s.expect(
        s.queue(s.alice, s.bob, 1, options=FOR_CUSTOMER),
        (s.calendar(issuer, replace(first, close_ms=first.close_ms + 1)), "CALENDAR_CONFLICT"),
    )
    s.expect(
        (s.queue(s.alice, s.bob, 1, options=FOR_CUSTOMER), "AFTER_CUSTOMER_CUTOFF"),
        s.queue(s.savings, s.bob, 1, options=FOR_CUSTOMER),
        (unsettled := s.queue(s.bob, s.carol, 9 * LARGE), UNFUNDED),
        (tomorrow := s.queue(s.bob, s.carol, 1, earliest_ms=second.open_ms), TIMED),
        (s.queue(s.bob, s.carol, 1, earliest_ms=second.open_ms - 1), "BUSINESS_DAY_CLOSED"),
    )
    s.skip_to(first.interbank_cutoff_ms)
    extension = s.extend(issuer, first, HOUR_MS, cosigner=s.governor)
    s.expect(
        (s.queue(s.alice, s.bob, 1), "AFTER_INTERBANK_CUTOFF"),
        (s.extend(s.alice, first, HOUR_MS), "NOT_PERMITTED"),
        (s.extend(issuer, first, HOUR_MS), "ENDORSEMENT_MISSING"),
        s.endorse(s.governor, extension),
        extension,
        (funded := s.queue(s.alice, s.bob, LARGE), UNFUNDED),
    )
    s.skip_to(first.close_ms + HOUR_MS)
    s.expect(s.issue(s.alice, LARGE), (s.queue(s.alice, s.bob, 1), "BUSINESS_DAY_CLOSED"))
    assert s.final_labels(funded, unsettled, tomorrow) == ["SETTLED", "UNSETTLED_AT_CLOSE", None]
    is_binding = read_level(builder.ledger).binding_business_day
    s.expect((s.transfer(s.alice, s.bob, 1), "NOT_PERMITTED" if is_binding else "SETTLED"))
    s.skip_to(second.open_ms)
    s.expect(s.calendar(issuer, second))
    assert s.final_label(tomorrow) == "SETTLED"
    s.skip_to(second.close_ms)
    s.expect(s.queue(s.alice, s.bob, 1, options=FOR_CUSTOMER))


def cover_large_queues(builder: HistoryBuilder) -> None:
    """Pin the choices of the local search, and the rotation through a queue that is too long."""
    s = QueueScenario(builder)
    by_ms, pairs = s.now_ms + 60_000, ((s.alice, s.bob), (s.bob, s.alice), (s.alice, s.carol))
    for offset in (0, 40):
        amounts = {index: LARGE + pow(7, index, 40_009) for index in range(offset, offset + 40)}
        timing = {"earliest_ms": by_ms - 10_000, "settle_by_ms": by_ms}
        s.run(*(s.queue(*pairs[index % 3], amount, **timing) for index, amount in amounts.items()))
    s.skip_to(by_ms - 10_000)
    for _ in range(14):
        s.run()
    assert s.record(QUEUED_ASSETS_KEY) is None


SCENARIOS = (
    cover_queue_order,
    cover_time_limits,
    cover_queue_controls,
    cover_full_queue,
    cover_large_queues,
    cover_business_day,
)
