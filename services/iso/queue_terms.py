"""Derives from a payment message how it may wait in the ledger's queue (protocol level 6): its
priority, its earliest and latest time, and which cut-off applies.

The ledger enforces the terms and the cut-offs. This module is pure.
"""

from dataclasses import dataclass
from datetime import date, datetime
from typing import Final

from tallystick.network.iso20022.messages import Message
from tallystick.network.iso20022.values import BankTransfer, CustomerTransfer, Initiation, Return
from tallystick.network.proofs.business_calendar import CalendarRecord
from tallystick.network.wire.transactions import Priority
from tallystick.network.wire.transactions.queues import date_number
from tallystick.services.iso.execution_dates import dates_in, instant_ms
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
    """0 if the payment is due."""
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
    ((_, start),) = dates_in(message)
    day, clock = date.fromisoformat(start[:10]), start.partition("T")[2]
    earliest_ms = instant_ms(day, clock, now.tzinfo) if clock else 0
    coming = calendar.day_at(now_ms)
    is_coming = coming is not None and coming.date == date_number(day)
    if coming is not None and is_coming and coming.open_ms <= now_ms + OPENING_MS_MAX:
        earliest_ms = max(earliest_ms, coming.open_ms)
    elif day > now.date() and (not clock or earliest_ms > now_ms):
        return NOT_DUE
    content = message.content
    settle_by_ms = max(now_ms, earliest_ms) + wait_ms
    if isinstance(content, CustomerTransfer | BankTransfer) and content.reject_time:
        settle_by_ms = instant_ms(day, content.reject_time, now.tzinfo)
    if settle_by_ms <= now_ms:
        return refused(TOO_LATE, "RjctTm had passed before the payment reached the ledger.")
    if settle_by_ms <= earliest_ms:
        return refused("DT01", "RjctTm is not later than FrTm or the opening of the business day.")
    if earliest_ms >= now_ms + WAIT_MS_MAX:
        return NOT_DUE
    priority = content.priority if isinstance(content, _INTERBANK) else None
    return QueueTerms(
        min(settle_by_ms, now_ms + WAIT_MS_MAX),
        earliest_ms if earliest_ms > now_ms else 0,
        _PRIORITIES.get(priority, Priority.NORMAL),
        isinstance(content, CustomerTransfer | Initiation),
    )
