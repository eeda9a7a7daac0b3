"""Derives from a payment message how it may wait in the ledger's queue (protocol level 6): its
priority, its earliest and latest time, and which cut-off applies.

The ledger enforces the terms and the cut-offs. This module is pure.
"""

from dataclasses import dataclass
from datetime import date, datetime, timedelta, tzinfo
from typing import Final

from tallystick.network.iso20022.messages import Message
from tallystick.network.iso20022.values import BankTransfer, CustomerTransfer, Initiation, Return
from tallystick.network.proofs.business_calendar import CalendarRecord
from tallystick.network.wire.transactions import Priority
from tallystick.network.wire.transactions.queues import BusinessDay, date_number, date_of
from tallystick.services.iso.execution_dates import CLOCK_SKEW_MAX, dates_in, instant_ms
from tallystick.services.iso.payment_status import OPEN, TOO_LATE, Verdict, refused

WAIT_MS_MAX: Final = 7 * 24 * 3_600_000
"""The longest time for which a payment is held or queued. Other banks' gateways accept a deadline
that is at most eight days away.
"""
OPENING_MS_MAX: Final = WAIT_MS_MAX - 24 * 3_600_000
"""How long before its business day opens a payment can be queued."""

NOT_DUE: Final = Verdict(OPEN, None, "The payment is not due yet. It will be submitted when it is.")

_INTERBANK: Final = (CustomerTransfer, BankTransfer, Return)
_PRIORITIES: Final[dict[str | None, Priority]] = {"URGT": Priority.URGENT, "HIGH": Priority.HIGH}


@dataclass(frozen=True, slots=True)
class QueueTerms:
    """The fields of an `Instruction` that govern how it waits. Times are Unix milliseconds."""

    settle_by_ms: int
    earliest_ms: int
    """0 if the payment is due, even on a validator whose clock is behind."""
    priority: Priority
    is_for_customer: bool


def queue_terms(
    message: Message, now: datetime, calendar: CalendarRecord, wait_ms: int
) -> QueueTerms | Verdict:
    """Return a payment's terms, `NOT_DUE` if it is for a later day, or why its times are invalid.

    A payment can be queued if it is dated today or earlier, or for the business day that is open or
    opens next. In the latter case it waits for the opening.

    Args:
        now: The signing time, in the network's time zone.
        wait_ms: How long the payment waits from its earliest time if it has no `RjctTm`.
    """
    now_ms = round(now.timestamp() * 1_000)
    content, ((_, start),) = message.content, dates_in(message)
    day, clock = date.fromisoformat(start[:10]), start.partition("T")[2]
    earliest_ms = instant_ms(day, clock, now.tzinfo) if clock else 0
    if isinstance(content, Initiation) and now_ms < earliest_ms < now_ms + WAIT_MS_MAX:
        day = datetime.fromtimestamp(earliest_ms / 1_000, now.tzinfo).date()
    dated = calendar.day_at(now_ms)
    if dated and (dated.date != date_number(day) or dated.open_ms > now_ms + OPENING_MS_MAX):
        dated = None
    if dated is not None:
        if clock and not isinstance(content, Initiation):
            earliest_ms = _within_day_ms(dated, clock, now.tzinfo, dated.open_ms - 1) or earliest_ms
        earliest_ms = max(earliest_ms, dated.open_ms)
    elif day > now.date() and (not clock or earliest_ms > now_ms):
        return NOT_DUE
    settle_by_ms = max(now_ms, earliest_ms) + wait_ms
    if isinstance(content, CustomerTransfer | BankTransfer) and content.reject_time:
        clock, after_ms = content.reject_time, max(now_ms, earliest_ms)
        within_ms = _within_day_ms(dated, clock, now.tzinfo, after_ms) if dated else None
        settle_by_ms = within_ms or instant_ms(day, clock, now.tzinfo)
    if settle_by_ms <= now_ms:
        return refused(TOO_LATE, "RjctTm had passed before the payment reached the ledger.")
    if settle_by_ms <= earliest_ms:
        return refused("DT01", "RjctTm is not later than FrTm or the opening of the business day.")
    if earliest_ms >= now_ms + WAIT_MS_MAX:
        return NOT_DUE
    priority = content.priority if isinstance(content, _INTERBANK) else None
    return QueueTerms(
        min(settle_by_ms, now_ms + WAIT_MS_MAX),
        earliest_ms if earliest_ms > now_ms - CLOCK_SKEW_MAX.seconds * 1_000 else 0,
        _PRIORITIES.get(priority, Priority.NORMAL),
        isinstance(content, CustomerTransfer | Initiation),
    )


def _within_day_ms(day: BusinessDay, clock: str, zone: tzinfo | None, after_ms: int) -> int | None:
    """Return the instant after `after_ms` at which a time of day occurs during a business day.

    A business day can span midnight, locally or in the time's UTC offset, so the instant may be on
    the date before or after. Returns None if there is none, and for 00:00:00 and 24:00:00, which
    senders use to mean "no restriction".
    """
    if clock.strip().startswith(("00:00:00", "24")):
        return None
    for days in (0, -1, 1):
        at_ms = instant_ms(date_of(day.date) + timedelta(days=days), clock, zone)
        if day.open_ms <= at_ms <= day.close_ms:
            return at_ms if at_ms > after_ms else None
    return None
