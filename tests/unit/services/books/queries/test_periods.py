"""Parses periods and maps days in the network's time zone to block ranges."""

from datetime import datetime
from functools import cache
from zoneinfo import ZoneInfo

import pytest

from tallystick.network.wire.date_periods import days_of
from tallystick.network.wire.errors import Refused
from tallystick.network.wire.reason_codes import RejectReason
from tallystick.services.books.queries import height_at, period_of, statement
from tallystick.services.books.visibility import Viewer
from tests.books.ledgers import ALDER, Town
from tests.unit.services.books.queries.conftest import Ask

ZURICH, NEPAL = ZoneInfo("Europe/Zurich"), ZoneInfo("Asia/Kathmandu")
SUPERVISOR = Viewer("supervisor", everything=True)


def at_ms(text: str, zone: ZoneInfo) -> int:
    return int(datetime.fromisoformat(text).replace(tzinfo=zone).timestamp() * 1000)


MOMENTS = (
    "2026-03-28T23:59:59.500",
    "2026-03-29T00:00",
    "2026-03-29T23:59:59.500",  # a 23-hour day
    "2026-03-30T00:00",
    "2026-04-01T12:00",
)


@cache
def town() -> Town:
    """Return a ledger with one block at each of `MOMENTS`, in Zurich time."""
    lived, (first, *later) = Town(), MOMENTS
    lived.now_ms = at_ms(first, ZURICH) - 500
    alice = lived.open(ALDER)
    for moment in later:
        lived.now_ms = at_ms(moment, ZURICH) - 500
        lived.seal(lived.issues(alice, 1_00))
    return lived


def test_a_day_begins_at_midnight_in_the_zone_that_is_named(ask: Ask) -> None:
    assert [block.header.time_ms for block in town().blocks] == [at_ms(each, ZURICH) for each in MOMENTS]  # fmt: skip
    heights = {}
    for day in ("2026-03-28", "2026-03-29", "2026-03-30", "2026-03-31", "2026-04-01"):
        period = ask(period_of, day, ZURICH)
        heights[day] = period.first_height, period.last_height
    assert heights == {
        "2026-03-28": (1, 1),
        "2026-03-29": (2, 3),
        "2026-03-30": (4, 4),
        "2026-03-31": (5, 4),
        "2026-04-01": (5, 5),
    }
    short = ask(period_of, "2026-03-29", ZURICH)
    assert short.end_ms - short.begin_ms == 23 * 3_600_000
    assert ask(period_of, "2026-03-29", NEPAL).last_height == 2


def test_months_and_years_join_without_a_gap(ask: Ask) -> None:
    march, april, year = (ask(period_of, text, ZURICH) for text in ("2026-03", "2026-04", "2026"))
    assert (march.first_height, march.last_height) == (1, 4)
    assert (april.first_height, april.last_height) == (5, 5)
    assert march.end_ms == april.begin_ms
    assert (year.first_height, year.last_height) == (1, 5)


def test_a_day_without_a_block_has_a_statement_too(ask: Ask) -> None:
    quiet = ask(period_of, "2026-03-31", ZURICH)
    (account,) = (each for each, now in town().changed[-1].items() if now.balance("USD"))
    (totals,) = ask(statement, SUPERVISOR, account, quiet.first_height, quiet.last_height)
    assert (totals.opening_minor, totals.closing_minor, totals.payments) == (3_00, 3_00, 0)


def test_the_block_at_a_time_is_the_last_one_that_was_there(ask: Ask) -> None:
    second = at_ms(MOMENTS[1], ZURICH)
    assert [ask(height_at, ms) for ms in (0, second - 1, second, second + 1, 2**52)] == [0, 1, 2, 2, 5]  # fmt: skip


@pytest.mark.parametrize(
    "text", ["", "26", "2026-13", "2026-02-30", "2026-2-3", "0000", "2026-12-23 ", "٢٠٢٦", "9999"]
)
def test_what_is_no_period_says_how_one_looks(text: str) -> None:
    with pytest.raises(Refused, match="such as 2026, 2026-12 or 2026-12-23") as refused:
        days_of(text)
    assert refused.value.reason is RejectReason.BAD_REQUEST


def test_the_first_year_of_all_is_a_period_before_every_block(ask: Ask) -> None:
    for zone in (ZURICH, NEPAL, ZoneInfo("UTC")):
        first = ask(period_of, "0001", zone)
        assert (first.first_height, first.last_height) == (1, 0)
