"""Business dates follow the ledger's calendar, cover every block once, and never change."""

from datetime import date, timedelta
from itertools import pairwise
from zoneinfo import ZoneInfo

import pytest
from msgspec.structs import replace

from tallystick.network.proofs.business_calendar import NO_CALENDAR
from tallystick.network.wire.transactions.queues import date_of
from tallystick.services.books.projection.block_writer import BlockWriter
from tallystick.services.books.projection.table_generations import initialize_books
from tallystick.services.books.queries import PaymentQuery, period_of
from tallystick.services.books.queries.business_dates import (
    business_date,
    business_days,
    business_period,
    calendar_of,
)
from tallystick.services.books.queries.statement_periods import (
    period_lines,
    period_totals,
    statement_period,
)
from tallystick.services.books.read_snapshot import Books
from tallystick.services.books.statement_proofs import past_heights
from tallystick.services.books.time_zones import UTC
from tallystick.services.books.visibility import Viewer
from tests.books.ledgers import ALDER, CEDAR, Town
from tests.books.queues import MILLION, QueueTown, at, business_day, queue_town

BANK = Viewer("Alder Bank", participant=ALDER)
MONDAY, TUESDAY, WEDNESDAY = (date(2026, 1, day) for day in (5, 6, 7))


def town() -> Town:
    return queue_town().town


def test_the_calendar_is_the_ledgers_and_includes_the_extension(ask):
    assert ask(calendar_of, "USD") == queue_town().calendar()
    assert ask(calendar_of, "EUR") == NO_CALENDAR
    days = ask(business_days, "USD", MONDAY, date.max)
    assert [each.close_ms for each in days] == [at(5, 19), at(7, 18), at(8, 18)]


def test_a_block_has_the_business_date_of_its_parents_time(ask):
    made = queue_town()
    blocks = made.town.blocks[made.places["calendar"].height - 1 :]
    for parent, block in pairwise(blocks):
        expected = date_of(made.calendar().day_at(parent.header.time_ms).date)
        assert ask(business_date, "USD", block.header.height, UTC) == expected
    monday, holiday = (ask(business_period, "USD", day, UTC) for day in (MONDAY, TUESDAY))
    assert (monday.last_height, monday.has_ended) == (made.places["closed_out"].height, True)
    assert holiday.last_height == holiday.first_height - 1
    assert not ask(business_period, "USD", WEDNESDAY, UTC).has_ended


def test_an_asset_without_a_calendar_keeps_calendar_days(ask):
    found, days = ask(business_period, "EUR", MONDAY, UTC), ask(period_of, "2026-01-05", UTC)
    assert (found.first_height, found.last_height) == (days.first_height, days.last_height)
    assert not found.follows_calendar


def test_each_asset_of_a_statement_has_its_own_period_and_adds_up(ask):
    account, closing = queue_town().alder.account, {"EUR": 0, "USD": 0}
    for day, expected in ((MONDAY, (12, 4)), (TUESDAY, (12, 4)), (WEDNESDAY, (12, 5))):
        period = ask(statement_period, account, day.isoformat(), UTC)
        wanted, lines = PaymentQuery(newest_first=False, limit=2), []
        while wanted is not None:
            page = ask(period_lines, BANK, account, period, wanted)
            lines, wanted = [*lines, *page.lines], wanted.next(page)
        for each in ask(period_totals, BANK, account, period):
            moved = [line.moved_minor for line in lines if line.asset == each.asset]
            assert (each.opening_minor, each.payments) == (closing[each.asset.code], len(moved))
            assert each.opening_minor + sum(moved) == each.closing_minor
            closing[each.asset.code] = each.closing_minor
        assert (closing["EUR"], closing["USD"]) == tuple(each * MILLION for each in expected)


def test_proofs_cover_the_business_date(ask):
    made = queue_town()
    zone = ZoneInfo("Asia/Tokyo")  # Monday closes on Tuesday morning
    assert ask(past_heights, "2026-01-05", zone)[1] < made.places["closed_out"].height
    _, last = ask(past_heights, "2026-01-05", zone, made.alder.account)
    assert last == made.places["closed_out"].height


def changing_town() -> Town:
    """Return a network whose calendar starts late, gains a day, is withdrawn and runs out."""
    made = QueueTown()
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
            made.wait(day, hour)
            days = changes.get((day, hour))
            if days is None:
                made.town.seal()
            else:
                made.seal("set", made.sets(*map(business_day, days)))
    return made.town


@pytest.mark.slow
@pytest.mark.parametrize("zone", ["UTC", "Asia/Tokyo"])
async def test_a_date_that_has_ended_never_changes(database, zone):
    ledger, writer, ended = changing_town(), BlockWriter(), {}
    dates = [date(2026, 1, 4) + timedelta(days=each) for each in range(15)]
    await database.write(initialize_books, ledger.genesis)

    def check(look):
        periods = [business_period(look, "USD", day, ZoneInfo(zone)) for day in dates]
        heights = [n for each in periods for n in range(each.first_height, each.last_height + 1)]
        assert heights == list(range(1, look.as_of.height + 1))
        for day, each in zip(dates, periods, strict=True):
            span = each.first_height, each.last_height
            assert ended.get(day, span) == span
            assert each.has_ended or day not in ended
            if each.has_ended:
                ended[day] = span
            if each.first_height <= look.as_of.height == each.last_height:
                assert business_date(look, "USD", each.last_height, ZoneInfo(zone)) == day

    for block in ledger.blocks:
        await database.write(writer.write, [block])
        await Books(database, ledger.genesis).ask(check)
    assert set(dates[:12]) <= ended.keys()


def long_close_town() -> QueueTown:
    """Return a level 7 network whose last netting on Monday takes two blocks.

    Tuesday opens at Monday's close. One payment was queued before the calendar, and stays.
    """
    network = QueueTown()
    ledger, alder, birch, cedar = network.town, network.alder, network.birch, network.cedar
    ledger.raise_level(7)
    network.seal("earlier", network.pays("earlier", cedar, alder, 900))
    network.seal("set", network.sets(business_day(5), replace(business_day(6), open_ms=at(5, 18))))
    inflow = [network.pays("inflow", alder, birch, 1) for _ in range(33)]
    ledger.seal(*inflow, network.pays("onward", birch, cedar, 33))
    network.wait(5, 18)
    ledger.seal(ledger.issues(alder, 33 * MILLION, "USD"))
    network.seal("onward_netted")
    ledger.seal()
    return network


@pytest.mark.parametrize("batch", [1, 2, 100])
async def test_day_lasts_until_its_last_netting_has_ended(database, batch):
    network, writer = long_close_town(), BlockWriter()
    ledger, last_height = network.town, network.places["onward_netted"].height
    assert len(network.queue(CEDAR)) == 1
    await database.write(initialize_books, ledger.genesis)

    def check(snapshot):
        height, monday = snapshot.as_of.height, business_period(snapshot, "USD", MONDAY, UTC)
        assert (monday.last_height, monday.has_ended) == (
            min(height, last_height),
            height >= last_height,
        )
        expected = MONDAY if height <= last_height else TUESDAY
        assert business_date(snapshot, "USD", height, UTC) == expected
        assert all(
            day.close_ms % 3_600_000 == 0
            for day in business_days(snapshot, "USD", MONDAY, date.max)
        )

    for first in range(0, len(ledger.blocks), batch):
        await database.write(writer.write, ledger.blocks[first : first + batch])
        await Books(database, ledger.genesis).ask(check)
