"""Business dates follow the ledger's calendar, cover every block once, and never change."""

from datetime import date, timedelta
from itertools import pairwise
from zoneinfo import ZoneInfo

import pytest
from msgspec.structs import replace

from tallystick.network.proofs.business_calendar import END_DAY, NO_CALENDAR
from tallystick.network.wire.transactions.queues import date_from_number
from tallystick.services.books.index.projection.block_writer import BlockWriter
from tallystick.services.books.statements.periods import (
    fetch_period_lines,
    fetch_period_totals,
    resolve_statement_period,
)
from tallystick.services.books.statements.proofs import resolve_proof_heights
from tallystick.services.database.generations.table_generations import initialize_books
from tallystick.services.database.queries.business_dates import (
    business_days,
    get_business_date,
    get_business_period,
    load_current_calendar,
)
from tallystick.services.database.queries.filters import PaymentQuery
from tallystick.services.database.queries.periods import parse_named_period
from tallystick.services.database.read_snapshot import Books
from tallystick.services.database.time_zones import UTC
from tallystick.services.database.visibility import Viewer
from tests.books.ledgers import ALDER, CEDAR, FakeLedger
from tests.books.queues import (
    MILLION,
    QueueScenario,
    january_time_ms,
    make_business_day,
    shared_queue_scenario,
)

BANK = Viewer("Alder Bank", participant=ALDER)
MONDAY, TUESDAY, WEDNESDAY = (date(2026, 1, day) for day in (5, 6, 7))


def fake_ledger() -> FakeLedger:
    return shared_queue_scenario().fake_ledger


def test_calendar_matches_ledger_with_extension(ask):
    assert ask(load_current_calendar, "USD") == shared_queue_scenario().calendar()
    assert ask(load_current_calendar, "EUR") == NO_CALENDAR
    days = ask(business_days, "USD", MONDAY, date.max)
    assert [day.close_ms for day in days] == [
        january_time_ms(5, 19),
        january_time_ms(7, 18),
        january_time_ms(8, 18),
    ]


def test_business_date_of_block_is_derived_from_parent_timestamp(ask):
    scenario = shared_queue_scenario()
    blocks = scenario.fake_ledger.blocks[scenario.places["calendar"].height - 1 :]
    for parent, block in pairwise(blocks):
        expected = date_from_number(scenario.calendar().day_at(parent.header.time_ms).date)
        assert ask(get_business_date, "USD", block.header.height, UTC) == expected
    monday, holiday = (ask(get_business_period, "USD", day, UTC) for day in (MONDAY, TUESDAY))
    assert (monday.last_height, monday.has_ended) == (scenario.places["closed_out"].height, True)
    assert holiday.last_height == holiday.first_height - 1
    assert not ask(get_business_period, "USD", WEDNESDAY, UTC).has_ended


def test_asset_without_calendar_uses_calendar_days(ask):
    period, calendar_period = (
        ask(get_business_period, "EUR", MONDAY, UTC),
        ask(parse_named_period, "2026-01-05", UTC),
    )
    assert (period.first_height, period.last_height) == (
        calendar_period.first_height,
        calendar_period.last_height,
    )
    assert not period.follows_calendar


def test_statement_uses_each_assets_own_period(ask):
    account, closing = shared_queue_scenario().alder.account, {"EUR": 0, "USD": 0}
    for day, expected in ((MONDAY, (12, 4)), (TUESDAY, (12, 4)), (WEDNESDAY, (12, 5))):
        period = ask(resolve_statement_period, account, day.isoformat(), UTC)
        query, lines = PaymentQuery(newest_first=False, limit=2), []
        while query is not None:
            page = ask(fetch_period_lines, BANK, account, period, query)
            lines, query = [*lines, *page.lines], query.next(page)
        for totals in ask(fetch_period_totals, BANK, account, period):
            moved = [line.moved_minor for line in lines if line.asset == totals.asset]
            assert (totals.opening_minor, totals.payments) == (
                closing[totals.asset.code],
                len(moved),
            )
            assert totals.opening_minor + sum(moved) == totals.closing_minor
            closing[totals.asset.code] = totals.closing_minor
        assert (closing["EUR"], closing["USD"]) == tuple(
            millions * MILLION for millions in expected
        )


def test_proofs_cover_business_date(ask):
    scenario = shared_queue_scenario()
    zone = ZoneInfo("Asia/Tokyo")  # Monday closes on Tuesday morning
    assert ask(resolve_proof_heights, "2026-01-05", zone)[1] < scenario.places["closed_out"].height
    _, last = ask(resolve_proof_heights, "2026-01-05", zone, scenario.alder.account)
    assert last == scenario.places["closed_out"].height


def make_changing_calendar_ledger(ends_closed: bool) -> FakeLedger:
    """Return a network whose calendar starts late, gains a day, is withdrawn and runs out."""
    scenario = QueueScenario()
    changes = {
        (6, 10): (6, 9),
        (7, 2): (8, 9),
        (9, 22): (),
        (10, 10): (12, 15),
        (13, 10): (),
        (14, 22): (15,),
    }
    for day in range(6, 17):
        for hour in (2, 10, 18, 22):
            scenario.wait(day, hour)
            days = changes.get((day, hour))
            if days is None:
                scenario.fake_ledger.seal()
            else:
                end = [END_DAY] if ends_closed and days else []
                change = scenario.make_set_calendar(*map(make_business_day, days), *end)
                scenario.seal("set", change)
    return scenario.fake_ledger


@pytest.mark.parametrize(
    ("zone", "ends_closed"), [("UTC", False), ("Asia/Tokyo", False), ("Asia/Tokyo", True)]
)
async def test_ended_business_date_never_changes(database, zone, ends_closed):
    ledger, writer, ended = make_changing_calendar_ledger(ends_closed), BlockWriter(), {}
    dates = [date(2026, 1, 4) + timedelta(days=offset) for offset in range(15)]
    await database.write(initialize_books, ledger.genesis)

    def check_periods(snapshot):
        periods = [get_business_period(snapshot, "USD", day, ZoneInfo(zone)) for day in dates]
        heights = [
            height
            for period in periods
            for height in range(period.first_height, period.last_height + 1)
        ]
        assert heights == list(range(1, snapshot.as_of.height + 1))
        for day, period in zip(dates, periods, strict=True):
            span = period.first_height, period.last_height
            assert ended.get(day, span) == span
            assert period.has_ended or day not in ended
            if period.has_ended:
                ended[day] = span
            if period.first_height <= snapshot.as_of.height == period.last_height:
                assert get_business_date(snapshot, "USD", period.last_height, ZoneInfo(zone)) == day

    for block in ledger.blocks:
        await database.write(writer.write, [block])
        await Books(database, ledger.genesis).run_query(check_periods)
    assert set(dates[:12]) <= ended.keys()


def make_long_close_network() -> QueueScenario:
    """Return a network whose last netting on Monday takes two blocks.

    Tuesday opens at Monday's close. One payment was queued before the calendar, and stays.
    """
    network = QueueScenario()
    ledger, alder, birch, cedar = network.fake_ledger, network.alder, network.birch, network.cedar
    network.seal("earlier", network.make_queued_payment("earlier", cedar, alder, 900))
    network.seal(
        "set",
        network.make_set_calendar(
            make_business_day(5), replace(make_business_day(6), open_ms=january_time_ms(5, 18))
        ),
    )
    inflow = [network.make_queued_payment("inflow", alder, birch, 1) for _ in range(33)]
    ledger.seal(*inflow, network.make_queued_payment("onward", birch, cedar, 33))
    network.wait(5, 18)
    ledger.seal(ledger.make_issue(alder, 33 * MILLION, "USD"))
    network.seal("onward_netted")
    ledger.seal()
    return network


@pytest.mark.parametrize("batch", [1, 2, 100])
async def test_business_day_lasts_until_final_netting_ends(database, batch):
    network, writer = make_long_close_network(), BlockWriter()
    ledger, last_height = network.fake_ledger, network.places["onward_netted"].height
    assert len(network.get_queue(CEDAR)) == 1
    await database.write(initialize_books, ledger.genesis)

    def check_monday(snapshot):
        height, monday = snapshot.as_of.height, get_business_period(snapshot, "USD", MONDAY, UTC)
        assert (monday.last_height, monday.has_ended) == (
            min(height, last_height),
            height >= last_height,
        )
        expected = MONDAY if height <= last_height else TUESDAY
        assert get_business_date(snapshot, "USD", height, UTC) == expected
        assert all(
            day.close_ms % 3_600_000 == 0
            for day in business_days(snapshot, "USD", MONDAY, date.max)
        )

    for offset in range(0, len(ledger.blocks), batch):
        await database.write(writer.write, ledger.blocks[offset : offset + batch])
        await Books(database, ledger.genesis).run_query(check_monday)
