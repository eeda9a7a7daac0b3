"""Parsing of user-entered times, which refuses ambiguous input."""

from datetime import UTC, datetime, timedelta, timezone

import pytest

from tallystick.network.wire.errors import Refused
from tallystick.wallet.tabular.date_parser import parse_timestamp_ms


def localize_to_berlin(time: datetime) -> datetime:
    return time.replace(tzinfo=timezone(timedelta(hours=1)))


@pytest.mark.parametrize(
    ("written", "moment"),
    [
        ("2026-12-31T16:00:00Z", "2026-12-31T16:00:00"),
        ("2026-12-31T16:00:00", "2026-12-31T15:00:00"),
        ("2026-12-31 16:00", "2026-12-31T15:00:00"),
        ("2026-12-31", "2026-12-31T22:59:59.999"),
        ("31.12.2026", "2026-12-31T22:59:59.999"),
        ("3.4.2026 16:00", "2026-04-03T15:00:00"),
        ("2026/12/31", "2026-12-31T22:59:59.999"),
        ("12/31/2026", "2026-12-31T22:59:59.999"),
        ("31/12/2026", "2026-12-31T22:59:59.999"),
        ("1798732800000", "2026-12-31T16:00:00"),
    ],
)
def test_supported_time_formats_are_parsed(written: str, moment: str) -> None:
    parsed = datetime.fromtimestamp(parse_timestamp_ms(written, localize_to_berlin) / 1_000, UTC)
    assert parsed == datetime.fromisoformat(moment).replace(tzinfo=UTC)


@pytest.mark.parametrize(
    ("written", "cause"),
    [
        ("03/04/2026", "may be 2026-04-03 or 2026-03-04"),
        ("32.12.2026", "is not a time"),
        ("tomorrow", "is not a time"),
        ("0", "out of range"),
    ],
)
def test_ambiguous_or_invalid_time_is_refused(written: str, cause: str) -> None:
    with pytest.raises(Refused, match=cause):
        parse_timestamp_ms(written, localize_to_berlin)


def test_time_without_zone_requires_utc_offset() -> None:
    with pytest.raises(Refused, match="has no UTC offset"):
        parse_timestamp_ms("2026-12-31T16:00:00")


@pytest.mark.parametrize("text", ["46477", "20270331", "1806537599"])
def test_numeric_date_is_not_parsed_as_milliseconds(text: str) -> None:
    with pytest.raises(Refused, match="a time in January 1970"):
        parse_timestamp_ms(text)
