"""Computes the start of the next business day, to warn of held payments that expire before then."""

from datetime import UTC, datetime, time, timedelta
from typing import Final
from zoneinfo import ZoneInfo

BEGINS: Final = time(9)
"""Business days start at 09:00, Monday to Friday. Public holidays are not taken into account."""


def next_working_day_ms(now_ms: int, zone: ZoneInfo) -> int:
    """Return the start of the next business day after today in `zone`, as Unix time in
    milliseconds.
    """
    day = datetime.fromtimestamp(now_ms / 1000, UTC).astimezone(zone).date() + timedelta(days=1)
    while day.weekday() > 4:
        day += timedelta(days=1)
    return int(datetime.combine(day, BEGINS, zone).timestamp() * 1000)
