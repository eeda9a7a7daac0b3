"""Reads the dates and times at which a message asks to be paid, and detects future-dated payments.

Days begin at midnight in the network's time zone, which also applies to times without a UTC offset.
`queue_terms` decides which future-dated payments can wait in the ledger's queue.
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


def future_date_error(message: Message, now: datetime) -> Fault | None:
    """Return a validation error if the message is a future-dated payment, otherwise None.

    `now` must be in the network's time zone.
    """
    for element, said in dates_in(message):
        if _is_ahead(said, now):
            rule = (
                f"is in the future (time zone {now.tzinfo}), and this gateway cannot schedule "
                "the payment. Nothing in this file was paid or stored: resend it when it is due"
            )
            return Fault(element, said, rule, message.line)
    return None


def dates_in(message: Message) -> list[tuple[str, str]]:
    """Return the elements that specify when to pay, each with its date or date-time value."""
    match content := message.content:
        case CustomerTransfer() | BankTransfer() if content.from_time is not None:
            day = content.settlement_date.isoformat()
            return [("SttlmTmReq/FrTm", f"{day}T{content.from_time.strip()}")]
        case CustomerTransfer() | BankTransfer() | Return():
            return [("IntrBkSttlmDt", content.settlement_date.isoformat())]
        case Initiation():
            return [("PmtInf/ReqdExctnDt", each.execution.strip()) for each in content.batches]
    return []


def value_date(payment: Message) -> date:
    """Return the date on which a single payment asks to be paid."""
    ((_, requested),) = dates_in(payment)
    return date.fromisoformat(requested[:10])


def till_time(payment: Message) -> str | None:
    """Return the time of day by which a payment should settle (`TillTm`), if it states one."""
    content = payment.content
    clock = content.till_time if isinstance(content, CustomerTransfer | BankTransfer) else None
    return clock.strip() if clock else None


def _is_ahead(said: str, now: datetime) -> bool:
    """Return whether a date or date-time is in the future. A plain date's UTC offset is ignored."""
    day, clock = date.fromisoformat(said[:10]), said.partition("T")[2]
    if not clock:
        return day > now.date()
    ahead = timedelta(milliseconds=instant_ms(day, clock, now.tzinfo) - now.timestamp() * 1_000)
    return ahead > CLOCK_SKEW_MAX


def instant_ms(day: date, clock: str, zone: tzinfo | None) -> int:
    """Convert a date and an XML time to Unix milliseconds. 24:00:00 is the end of the day."""
    clock = clock.strip()
    is_end = clock.startswith("24")
    at = time.fromisoformat(f"00{clock[2:]}" if is_end else clock)
    moment = datetime.combine(day, at, at.tzinfo or zone)
    if is_end and day < date.max:
        moment += timedelta(days=1)  # wall-clock arithmetic: the day may have 23 or 25 hours
    return round(moment.timestamp() * 1_000)
