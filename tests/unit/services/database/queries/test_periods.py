"""Parses periods and maps days in the network's time zone to block ranges."""

from datetime import datetime
from functools import cache
from zoneinfo import ZoneInfo

import pytest

from tallystick.network.wire.date_periods import parse_period
from tallystick.network.wire.errors import Refused
from tallystick.network.wire.reason_codes import RejectReason
from tallystick.services.database.queries.periods import find_height_at, parse_named_period
from tallystick.services.database.queries.statements import fetch_statement_totals
from tallystick.services.database.visibility import Viewer
from tests.books.ledgers import ALDER, UPGRADE_BLOCKS, FakeLedger
from tests.books.populated_books import RunQuery

ZURICH, NEPAL = ZoneInfo("Europe/Zurich"), ZoneInfo("Asia/Kathmandu")
SUPERVISOR = Viewer("supervisor", everything=True)


def parse_local_ms(text: str, zone: ZoneInfo) -> int:
    return int(datetime.fromisoformat(text).replace(tzinfo=zone).timestamp() * 1000)


MOMENTS = (
    "2026-03-28T23:59:59.500",
    "2026-03-29T00:00",
    "2026-03-29T23:59:59.500",  # a 23-hour day
    "2026-03-30T00:00",
    "2026-04-01T12:00",
)


@cache
def fake_ledger() -> FakeLedger:
    """Return a ledger with blocks 10 to 14 at `MOMENTS`, in Zurich time."""
    scenario, (first_moment, *later_moments) = FakeLedger(), MOMENTS
    scenario.now_ms = parse_local_ms(first_moment, ZURICH) - 500
    alice = scenario.open(ALDER)
    for moment in later_moments:
        scenario.now_ms = parse_local_ms(moment, ZURICH) - 500
        scenario.seal(scenario.make_issue(alice, 1_00))
    return scenario


def test_day_begins_at_midnight_in_given_zone(ask: RunQuery) -> None:
    assert [block.header.time_ms for block in fake_ledger().blocks[UPGRADE_BLOCKS:]] == [
        parse_local_ms(moment, ZURICH) for moment in MOMENTS
    ]
    heights = {}
    for day in ("2026-03-28", "2026-03-29", "2026-03-30", "2026-03-31", "2026-04-01"):
        period = ask(parse_named_period, day, ZURICH)
        heights[day] = period.first_height, period.last_height
    assert heights == {
        "2026-03-28": (10, 10),
        "2026-03-29": (11, 12),
        "2026-03-30": (13, 13),
        "2026-03-31": (14, 13),
        "2026-04-01": (14, 14),
    }
    short_day = ask(parse_named_period, "2026-03-29", ZURICH)
    assert short_day.end_ms - short_day.begin_ms == 23 * 3_600_000
    assert ask(parse_named_period, "2026-03-29", NEPAL).last_height == 11


def test_consecutive_months_and_years_have_no_gap(ask: RunQuery) -> None:
    march, april, year = (
        ask(parse_named_period, text, ZURICH) for text in ("2026-03", "2026-04", "2026")
    )
    assert (march.first_height, march.last_height) == (10, 13)
    assert (april.first_height, april.last_height) == (14, 14)
    assert march.end_ms == april.begin_ms
    assert (year.first_height, year.last_height) == (1, 14)


def test_day_without_blocks_has_statement(ask: RunQuery) -> None:
    quiet_day = ask(parse_named_period, "2026-03-31", ZURICH)
    (account,) = (
        account_id
        for account_id, account_state in fake_ledger().changed[-1].items()
        if account_state.balance("USD")
    )
    (totals,) = ask(
        fetch_statement_totals, SUPERVISOR, account, quiet_day.first_height, quiet_day.last_height
    )
    assert (totals.opening_minor, totals.closing_minor, totals.payments) == (3_00, 3_00, 0)


def test_height_at_time_returns_last_block_up_to_that_time(ask: RunQuery) -> None:
    second_block_ms = parse_local_ms(MOMENTS[1], ZURICH)
    assert [
        ask(find_height_at, time_ms)
        for time_ms in (0, second_block_ms - 1, second_block_ms, second_block_ms + 1, 2**52)
    ] == [0, 10, 11, 11, 14]


@pytest.mark.parametrize(
    "text",
    [
        "",
        "26",
        "2026-00",
        "2026-03-00",
        "2026-13",
        "2026-02-30",
        "2026-2-3",
        "0000",
        "2026-12-23 ",
        "٢٠٢٦",
        "9999",
    ],
)
def test_invalid_period_error_shows_expected_format(text: str) -> None:
    with pytest.raises(Refused, match="such as 2026, 2026-12 or 2026-12-23") as raised:
        parse_period(text)
    assert raised.value.reason is RejectReason.BAD_REQUEST


def test_date_in_year_one_precedes_every_block(ask: RunQuery) -> None:
    for zone in (ZURICH, NEPAL, ZoneInfo("UTC")):
        period = ask(parse_named_period, "0001", zone)
        assert (period.first_height, period.last_height) == (1, 0)
