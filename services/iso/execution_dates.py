"""Detects future-dated payments. The gateway rejects them because it only pays immediately.

Days begin at midnight in the network's time zone, which also applies to times without a UTC offset.
"""

from datetime import date, datetime, time, timedelta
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
    for element, said in _dates_in(message):
        if _is_ahead(said, now):
            rule = (
                f"is in the future (time zone {now.tzinfo}), and this gateway does not schedule "
                "payments. Nothing in this file was paid or stored: resend it when it is due"
            )
            return Fault(element, said, rule, message.line)
    return None


def _dates_in(message: Message) -> list[tuple[str, str]]:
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


def _is_ahead(said: str, now: datetime) -> bool:
    """Return whether a date or date-time is in the future. A plain date's UTC offset is ignored."""
    day, clock = date.fromisoformat(said[:10]), said.partition("T")[2]
    if not clock:
        return day > now.date()
    return _ahead_by(day, clock, now) > CLOCK_SKEW_MAX


def _ahead_by(day: date, clock: str, now: datetime) -> timedelta:
    """Return how far in the future a date and time is. XML allows 24:00:00 for the end of a day."""
    is_end = clock.startswith("24")
    at = time.fromisoformat(f"00{clock[2:]}" if is_end else clock)
    moment = datetime.combine(day, at, at.tzinfo or now.tzinfo)
    return timedelta(days=is_end, seconds=moment.timestamp() - now.timestamp())
