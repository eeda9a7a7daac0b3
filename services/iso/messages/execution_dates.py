"""Reads the dates and times at which a message asks to be paid, and detects future-dated payments.

Days begin at midnight in the network's time zone, which also applies to times without a UTC offset.
`compute_queue_terms` decides which future-dated payments can wait in the ledger's queue.
"""

from datetime import date, datetime, time, timedelta, tzinfo
from typing import Final

from tallystick.network.iso20022.errors import Fault
from tallystick.network.iso20022.messages import Message
from tallystick.network.iso20022.values import BankTransfer, CustomerTransfer, Initiation, Return

FUTURE_DATE: Final = "DT04"
"""The ISO 20022 reason code for "future date not supported"."""
CLOCK_SKEW_MAX: Final = timedelta(seconds=60)
"""How far in the future a requested time may be, to allow for skew in the sender's clock."""


def find_future_date_error(message: Message, now: datetime) -> Fault | None:
    """Return a validation error if the message is a future-dated payment, otherwise None.

    `now` must be in the network's time zone.
    """
    for element, date_text in list_execution_dates(message):
        if _is_in_future(date_text, now):
            rule = (
                f"is in the future (time zone {now.tzinfo}), and this gateway cannot schedule "
                "the payment"
            )
            return Fault(element, date_text, rule, message.line)
    return None


def list_execution_dates(message: Message) -> list[tuple[str, str]]:
    """Return the elements that specify when to pay, each with its date or date-time value."""
    match content := message.content:
        case CustomerTransfer() | BankTransfer() if content.from_time is not None:
            day = content.settlement_date.isoformat()
            return [("SttlmTmReq/FrTm", f"{day}T{content.from_time.strip()}")]
        case CustomerTransfer() | BankTransfer() | Return():
            return [("IntrBkSttlmDt", content.settlement_date.isoformat())]
        case Initiation():
            return [("PmtInf/ReqdExctnDt", batch.execution.strip()) for batch in content.batches]
    return []


def value_date(payment: Message) -> date:
    """Return the date on which a single payment asks to be paid."""
    ((_, requested),) = list_execution_dates(payment)
    return date.fromisoformat(requested[:10])


def till_time(payment: Message) -> str | None:
    """Return the time of day by which a payment should settle (`TillTm`), if it states one."""
    content = payment.content
    clock = content.till_time if isinstance(content, CustomerTransfer | BankTransfer) else None
    return clock.strip() if clock else None


def _is_in_future(date_text: str, now: datetime) -> bool:
    """Return whether a date or date-time is in the future. A plain date's UTC offset is ignored."""
    day = date.fromisoformat(date_text[:10])
    time_text = date_text.partition("T")[2]
    if not time_text:
        return day > now.date()
    lead = timedelta(milliseconds=to_unix_ms(day, time_text, now.tzinfo) - now.timestamp() * 1_000)
    return lead > CLOCK_SKEW_MAX


def to_unix_ms(day: date, time_text: str, zone: tzinfo | None) -> int:
    """Convert a date and an XML time to Unix milliseconds. 24:00:00 is the end of the day."""
    time_text = time_text.strip()
    is_end_of_day = time_text.startswith("24")
    time_of_day = time.fromisoformat(f"00{time_text[2:]}" if is_end_of_day else time_text)
    instant = datetime.combine(day, time_of_day, time_of_day.tzinfo or zone)
    if is_end_of_day and day < date.max:
        instant += timedelta(days=1)  # wall-clock arithmetic: the day may have 23 or 25 hours
    return round(instant.timestamp() * 1_000)
