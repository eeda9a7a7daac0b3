"""Tests how the web pages format amounts, times and dates."""

from datetime import date
from zoneinfo import ZoneInfo

import pytest

from tallystick.services.books.web.formatting import (
    Zone,
    abbreviate_id,
    format_elapsed,
    format_percent,
    format_period_name,
    format_ratio,
    format_signed_amount,
)

ZURICH = Zone(ZoneInfo("Europe/Zurich"))
NOON_MS = 1_767_697_200_000
"""6 January 2026, 12:00 in Zurich."""


def test_incoming_amount_has_plus_sign() -> None:
    assert [format_signed_amount(minor, 2) for minor in (125_075, 0, -125_075)] == [
        "+1,250.75",
        "0.00",
        "\N{MINUS SIGN}1,250.75",
    ]
    assert format_signed_amount(2**63 - 1, 0) == "+9,223,372,036,854,775,807"


def test_elapsed_time_uses_at_most_two_units() -> None:
    expected = {
        -5: "0.0 s",
        400: "0.4 s",
        59_999: "59 s",
        200_000: "3 min 20 s",
        3_600_000: "1 h",
        7_500_000: "2 h 5 min",
        3 * 86_400_000: "3 days",
    }
    assert {elapsed_ms: format_elapsed(elapsed_ms) for elapsed_ms in expected} == expected


def test_times_use_network_time_zone_with_dst_abbreviation() -> None:
    assert ZURICH.format_datetime(NOON_MS) == "6 Jan 2026, 12:00:00"
    assert ZURICH.format_time(NOON_MS + 1_999) == "12:00:01"
    assert ZURICH.name(NOON_MS) == "Europe/Zurich (CET)"
    assert ZURICH.name(NOON_MS + 180 * 86_400_000) == "Europe/Zurich (CEST)"
    assert Zone(ZoneInfo("UTC")).name(NOON_MS) == "UTC"


@pytest.mark.parametrize(
    ("text", "hours"), [("2026-03-29", 23), ("2026-10-25", 25), ("2026-01-06", 24)]
)
def test_day_length_follows_daylight_saving(text: str, hours: int) -> None:
    day = ZURICH.day(date.fromisoformat(text))
    assert day.to_ms - day.from_ms == hours * 3_600_000
    assert ZURICH.day_containing(day.from_ms) == day == ZURICH.day_containing(day.to_ms - 1)


def test_day_parser_returns_none_only_for_invalid_dates() -> None:
    for text in (" 2026-01-06 ", "06.01.2026", "6. 1. 2026"):
        assert ZURICH.parse_day(text) == ZURICH.day_containing(NOON_MS)
    for text in ("", "yesterday", "2026-02-30", "9999-12-31", "0001-01-01", "30.02.2026"):
        assert ZURICH.parse_day(text) is None, text


def test_percentages_and_period_names_and_short_ids_are_formatted() -> None:
    assert (format_percent(1, 8), format_percent(2, 3), format_percent(1, 0)) == (
        "12.5 %",
        "66.7 %",
        "",
    )
    assert (format_ratio(1, 4), format_ratio(9, 4), format_ratio(1, 0)) == ("0.250", "1.000", "1")
    assert (format_period_name("2026-12"), format_period_name("2026")) == ("December 2026", "2026")
    assert abbreviate_id(bytes(range(20))) == "000102…1213"
