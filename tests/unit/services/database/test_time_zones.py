"""Days start at midnight in the configured time zone, including on machines without time zone
files.
"""

import sys
import zoneinfo
from collections.abc import Iterator
from datetime import UTC, datetime

import pytest

from tallystick.services.database.time_zones import load_time_zone


@pytest.fixture
def no_tzdata(monkeypatch: pytest.MonkeyPatch) -> Iterator[None]:
    """Simulate a minimal container without the tzdata package."""
    for name in {"tzdata", *(module for module in sys.modules if module.startswith("tzdata."))}:
        monkeypatch.setitem(sys.modules, name, None)
    original_path = zoneinfo.TZPATH
    zoneinfo.reset_tzpath(())
    zoneinfo.ZoneInfo.clear_cache()
    yield
    zoneinfo.reset_tzpath(original_path)


def test_utc_works_without_tzdata(no_tzdata: None) -> None:
    moment = datetime(2026, 7, 1, 12, tzinfo=load_time_zone("UTC"))
    assert moment == datetime(2026, 7, 1, 12, tzinfo=UTC)
    assert (moment.tzname(), load_time_zone("UTC").key) == ("UTC", "UTC")


def test_non_utc_zone_without_tzdata_suggests_installing_it(no_tzdata: None) -> None:
    with pytest.raises(ValueError, match="install the tzdata package"):
        load_time_zone("Europe/Zurich")


def test_unknown_zone_gives_clear_error() -> None:
    assert load_time_zone("Europe/Zurich").key == "Europe/Zurich"
    for invalid in ("Europe/Zuerich", "../etc/passwd", ""):
        with pytest.raises(ValueError, match="not a known time zone"):
            load_time_zone(invalid)
