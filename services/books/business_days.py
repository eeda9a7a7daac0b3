"""When somebody works again: so that what lapses before that is told today."""

from datetime import UTC, datetime, time, timedelta
from typing import Final
from zoneinfo import ZoneInfo

BEGINS: Final = time(9)
"""A working day begins at nine, from Monday to Friday. Public holidays are not known here."""


def next_working_day_ms(now_ms: int, zone: ZoneInfo) -> int:
    """Return when the next working day after today begins in this time zone, in milliseconds since 1970."""
    day = datetime.fromtimestamp(now_ms / 1000, UTC).astimezone(zone).date() + timedelta(days=1)
    while day.weekday() > 4:
        day += timedelta(days=1)
    return int(datetime.combine(day, BEGINS, zone).timestamp() * 1000)
