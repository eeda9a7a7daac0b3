"""Days start at midnight in the configured time zone, including on machines without time zone
files.
"""

import sys
import zoneinfo
from collections.abc import Iterator
from datetime import UTC, datetime

import pytest

from tallystick.services.books.time_zones import zone_of


@pytest.fixture
def bare(monkeypatch: pytest.MonkeyPatch) -> Iterator[None]:
    """Simulate a minimal container without the tzdata package."""
    for name in {"tzdata", *(each for each in sys.modules if each.startswith("tzdata."))}:
        monkeypatch.setitem(sys.modules, name, None)
    before = zoneinfo.TZPATH
    zoneinfo.reset_tzpath(())
    zoneinfo.ZoneInfo.clear_cache()
    yield
    zoneinfo.reset_tzpath(before)


def test_utc_needs_no_files(bare: None) -> None:
    moment = datetime(2026, 7, 1, 12, tzinfo=zone_of("UTC"))
    assert moment == datetime(2026, 7, 1, 12, tzinfo=UTC)
    assert (moment.tzname(), zone_of("UTC").key) == ("UTC", "UTC")


def test_another_zone_says_what_is_missing(bare: None) -> None:
    with pytest.raises(ValueError, match="install the tzdata package"):
        zone_of("Europe/Zurich")


def test_a_mistyped_zone_is_named() -> None:
    assert zone_of("Europe/Zurich").key == "Europe/Zurich"
    for wrong in ("Europe/Zuerich", "../etc/passwd", ""):
        with pytest.raises(ValueError, match="not a known time zone"):
            zone_of(wrong)
