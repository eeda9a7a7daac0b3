"""Computes the start of the next business day, so that holds that expire before it are flagged
today.
"""

from datetime import datetime
from zoneinfo import ZoneInfo

import pytest

from tallystick.services.books.app.status_handlers import next_business_day_ms

ZURICH = ZoneInfo("Europe/Zurich")


@pytest.mark.parametrize(
    ("now", "then"),
    [
        ("2026-12-22 10:00", "2026-12-23 09:00"),
        ("2026-12-25 18:00", "2026-12-28 09:00"),  # Friday
        ("2026-12-27 23:59", "2026-12-28 09:00"),  # Sunday
        ("2026-03-27 12:00", "2026-03-30 09:00"),  # spans a daylight saving change
    ],
)
def test_next_business_day_begins_at_9_am(now: str, then: str) -> None:
    now_ms, expected_ms = (
        int(datetime.fromisoformat(text).replace(tzinfo=ZURICH).timestamp() * 1000)
        for text in (now, then)
    )
    assert next_business_day_ms(now_ms, ZURICH) == expected_ms
