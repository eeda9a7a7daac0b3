"""Tests how the web pages format amounts, times and dates."""

from datetime import date
from zoneinfo import ZoneInfo

import pytest

from tallystick.services.books.web.formatting import (
    Zone,
    format_elapsed,
    moved,
    percent,
    period_name,
    share,
    short,
)

ZURICH = Zone(ZoneInfo("Europe/Zurich"))
NOON_MS = 1_767_697_200_000
"""6 January 2026, 12:00 in Zurich."""


def test_an_amount_that_came_in_has_a_plus_sign() -> None:
    assert [moved(minor, 2) for minor in (125_075, 0, -125_075)] == [
        "+1,250.75",
        "0.00",
        "\N{MINUS SIGN}1,250.75",
    ]
    assert moved(2**63 - 1, 0) == "+9,223,372,036,854,775,807"


def test_an_age_is_told_in_the_two_units_that_count() -> None:
    told = {
        -5: "0.0 s",
        400: "0.4 s",
        59_999: "59 s",
        200_000: "3 min 20 s",
        3_600_000: "1 h",
        7_500_000: "2 h 5 min",
        3 * 86_400_000: "3 days",
    }
    assert {ms: format_elapsed(ms) for ms in told} == told


def test_times_stand_in_the_networks_own_zone_whose_name_changes_with_the_season() -> None:
    assert ZURICH.when(NOON_MS) == "6 Jan 2026, 12:00:00"
    assert ZURICH.clock(NOON_MS + 1_999) == "12:00:01"
    assert ZURICH.name(NOON_MS) == "Europe/Zurich (CET)"
    assert ZURICH.name(NOON_MS + 180 * 86_400_000) == "Europe/Zurich (CEST)"
    assert Zone(ZoneInfo("UTC")).name(NOON_MS) == "UTC"


@pytest.mark.parametrize(
    ("text", "hours"), [("2026-03-29", 23), ("2026-10-25", 25), ("2026-01-06", 24)]
)
def test_a_day_is_as_long_as_its_clocks_say(text: str, hours: int) -> None:
    day = ZURICH.day(date.fromisoformat(text))
    assert day.to_ms - day.from_ms == hours * 3_600_000
    assert ZURICH.day_of(day.from_ms) == day == ZURICH.day_of(day.to_ms - 1)


def test_what_is_no_date_is_none() -> None:
    for text in (" 2026-01-06 ", "06.01.2026", "6. 1. 2026"):
        assert ZURICH.day_from(text) == ZURICH.day_of(NOON_MS)
    for text in ("", "yesterday", "2026-02-30", "9999-12-31", "0001-01-01", "30.02.2026"):
        assert ZURICH.day_from(text) is None, text


def test_shares_and_names() -> None:
    assert (percent(1, 8), percent(2, 3), percent(1, 0)) == ("12.5 %", "66.7 %", "")
    assert (share(1, 4), share(9, 4), share(1, 0)) == ("0.250", "1.000", "1")
    assert (period_name("2026-12"), period_name("2026")) == ("December 2026", "2026")
    assert short(bytes(range(20))) == "000102…1213"
