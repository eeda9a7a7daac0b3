"""Parses statement periods: a year, a month or a day, such as `2026-12`."""

import re
from datetime import date, datetime, time, timedelta, tzinfo
from typing import Final

from tallystick.network.wire.errors import Refused
from tallystick.network.wire.reason_codes import RejectReason

_PERIOD: Final = re.compile(r"(\d{4})(?:-(\d{2})(?:-(\d{2}))?)?", re.ASCII)


def parse_period(text: str) -> tuple[date, date]:
    """Parse a year, month or day, and return its first day and the first day after it."""
    match = _PERIOD.fullmatch(text)
    try:
        if match is None:
            raise ValueError
        year, month, day = (None if part is None else int(part) for part in match.groups())
        if 0 in (month, day):
            raise ValueError
        start = date(year or 0, month or 1, day or 1)
        if day is not None:
            return start, start + timedelta(days=1)
        if month is not None and month < 12:
            return start, date(start.year, month + 1, 1)
        return start, date(start.year + 1, 1, 1)
    except (ValueError, OverflowError):
        raise Refused(
            RejectReason.BAD_REQUEST,
            "The period must be a year, a month or a day, such as 2026, 2026-12 or 2026-12-23.",
        ) from None


def midnight_ms(day: date, zone: tzinfo) -> int:
    """Return the start of `day` in `zone`, in milliseconds since the Unix epoch.

    If a clock change skips midnight, the first moment after it is returned.
    """
    return int(datetime.combine(day, time(), zone).timestamp()) * 1000
