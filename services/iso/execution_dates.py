"""Finds payments that are meant for later. The hub pays at once and keeps nothing for a later day, so it takes none of them.

A day begins at midnight in the network's time zone. A time of day without an offset from UTC is one of that zone.
"""

from datetime import date, datetime, time, timedelta
from typing import Final

from tallystick.network.iso20022.errors import Fault
from tallystick.network.iso20022.messages import Message
from tallystick.network.iso20022.values import BankTransfer, CustomerTransfer, Initiation, Return

FUTURE_DATE: Final = "DT04"
"""ISO 20022's reason: a date in the future is not supported."""
CLOCKS_DIFFER: Final = timedelta(seconds=60)
"""By so much a time of day may lie ahead: a sender who means "now" writes what his own clock says."""


def too_early(message: Message, now: datetime) -> Fault | None:
    """Return why a payment is not taken yet; None if its time has come, and for other messages. `now` is in the network's time zone."""
    for element, said in _dates_in(message):
        if _is_ahead(said, now):
            rule = f"has not come yet (days begin in {now.tzinfo}), and this hub pays at once. Nothing of this file is paid or kept: send it again then"
            return Fault(element, said, rule, message.line)
    return None


def _dates_in(message: Message) -> list[tuple[str, str]]:
    """Return the elements that say when a message is paid, each with its day, or its day and time."""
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
    """Whether a day, or a day and time, has not come yet. An offset behind a bare day is not looked at."""
    day, clock = date.fromisoformat(said[:10]), said.partition("T")[2]
    if not clock:
        return day > now.date()
    return _ahead_by(day, clock, now) > CLOCKS_DIFFER


def _ahead_by(day: date, clock: str, now: datetime) -> timedelta:
    """Return how far a time of a day lies ahead. XML may write the end of a day as 24:00:00."""
    is_end = clock.startswith("24")
    at = time.fromisoformat(f"00{clock[2:]}" if is_end else clock)
    moment = datetime.combine(day, at, at.tzinfo or now.tzinfo)
    return timedelta(days=is_end, seconds=moment.timestamp() - now.timestamp())
