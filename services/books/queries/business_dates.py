"""Converts an asset's business dates into ranges of block heights, and back.

A block belongs to the business day that was open, or opened next, at its parent's time. A day lasts
until its last netting has ended (see `projection.closing_days`). Where no calendar is in force, a
block belongs to its own date in the network's time zone, as in `periods`.

Dates never go backwards, so consecutive dates cover every block exactly once. A date that is not a
business day has no blocks.
"""

from dataclasses import dataclass
from datetime import date, timedelta
from typing import Any, Final, NamedTuple
from zoneinfo import ZoneInfo

from sqlalchemy import select

from tallystick.network.proofs.business_calendar import CalendarRecord
from tallystick.network.wire.date_periods import midnight_ms
from tallystick.network.wire.transactions.queues import BusinessDay, date_number, date_of
from tallystick.services.books.cursor import last_position_in
from tallystick.services.books.projection.calendars import stored_calendar
from tallystick.services.books.queries.periods import Period, day_of, height_at, time_of
from tallystick.services.books.read_snapshot import ReadSnapshot

_DAY: Final = timedelta(days=1)


@dataclass(frozen=True, slots=True)
class BusinessPeriod(Period):
    """The blocks of one or more business dates of an asset.

    Select entries by height, not by time: the last block of a business day is at or after `end_ms`.
    """

    has_ended: bool
    """Whether the range of heights is final."""
    follows_calendar: bool
    """False if the period runs from midnight to midnight because no calendar was in force."""


class _Boundary(NamedTuple):
    """The end of one date and the start of the next."""

    last_height: int
    time_ms: int
    is_final: bool
    is_midnight: bool = False


def calendar_of(look: ReadSnapshot, asset: str) -> CalendarRecord:
    """Return an asset's calendar as the ledger had it at the snapshot's height."""
    position = last_position_in(look.as_of.height)
    return stored_calendar(look.connection, look.tables.queues, asset, position)


def assets_with_calendar(look: ReadSnapshot) -> frozenset[str]:
    """Return the codes of the assets that have, or ever had, business days."""
    assets, days = look.tables.assets.c, look.tables.queues.days.c
    has_days = select(days.asset).where(days.asset == assets.code).exists()
    return frozenset(look.connection.scalars(select(assets.code).where(has_days)))


def business_days(look: ReadSnapshot, asset: str, begin: date, end: date) -> list[BusinessDay]:
    """Return the past and planned business days from `begin` up to but excluding `end`."""
    days = look.tables.queues.days.c
    instants = days.open_ms, days.customer_cutoff_ms, days.interbank_cutoff_ms, days.until_ms
    rows = look.connection.execute(
        select(days.date, *instants)
        .where(days.asset == asset, days.open_ms.is_not(None))
        .where(days.date >= date_number(begin), days.date < date_number(end))
        .order_by(days.from_ms)
    )
    return [BusinessDay(*row) for row in rows]


def business_period(
    look: ReadSnapshot, asset: str, begin: date, zone: ZoneInfo, end: date | None = None
) -> BusinessPeriod:
    """Return the blocks of the business date `begin`, or of the dates up to but excluding `end`."""
    first, last = (_start_of(look, asset, day, zone) for day in (begin, end or begin + _DAY))
    return BusinessPeriod(
        begin_ms=first.time_ms,
        end_ms=last.time_ms,
        first_height=first.last_height + 1,
        last_height=last.last_height,
        has_ended=last.is_final,
        follows_calendar=not (first.is_midnight and last.is_midnight),
    )


def business_date(look: ReadSnapshot, asset: str, height: int, zone: ZoneInfo) -> date:
    """Return the business date of an indexed block."""
    height = min(height, look.as_of.height)
    row = _day_at(look, asset, time_of(look, height - 1))
    day = day_of(time_of(look, height), zone) if row is None else date_of(row.date)
    while height and _start_of(look, asset, day + _DAY, zone).last_height < height:
        day += _DAY
    return day


def current_date(look: ReadSnapshot, asset: str, zone: ZoneInfo) -> date:
    """Return the business date that is open or opens next, or else the latest block's date."""
    day = calendar_of(look, asset).day_at(look.as_of.time_ms)
    latest = business_date(look, asset, look.as_of.height, zone)
    return latest if day is None else max(latest, date_of(day.date))


def _start_of(look: ReadSnapshot, asset: str, day: date, zone: ZoneInfo) -> _Boundary:
    """Return the boundary after which every block has the date `day` or a later one."""
    by_clock, days = _start_by_clock(look, asset, day, zone), look.tables.queues.days.c
    later = look.connection.execute(
        select(days.from_ms, days.open_ms)
        .where(days.asset == asset, days.date >= date_number(day))
        .order_by(days.from_ms)
        .limit(1)
    ).first()
    if later is None:
        return by_clock
    by_calendar = _at_close(look, later.from_ms)
    if by_calendar.is_final and (later.open_ms or 0) > look.as_of.time_ms:
        # Until the next day opens, the dates since the last close can still become business days.
        closed = _day_at(look, asset, later.from_ms - 1)
        is_final = closed is not None and date_of(closed.date) + _DAY >= day
        by_calendar = by_calendar._replace(is_final=is_final)
    return min(by_calendar, by_clock)


def _start_by_clock(look: ReadSnapshot, asset: str, day: date, zone: ZoneInfo) -> _Boundary:
    """Return the midnight before `day`, or the close of an earlier business day that spans it."""
    start_ms = midnight_ms(day, zone)
    height = min(height_at(look, start_ms - 1), look.as_of.height)
    found = _Boundary(height, start_ms, start_ms <= look.as_of.time_ms, is_midnight=True)
    parent_ms = time_of(look, height) if found.is_final else start_ms - 1
    while (row := _day_at(look, asset, parent_ms)) is not None and date_of(row.date) < day:
        found = _at_close(look, row.until_ms)
        parent_ms = time_of(look, found.last_height) if found.is_final else row.until_ms
    return found


def _at_close(look: ReadSnapshot, close_ms: int) -> _Boundary:
    """Return the boundary after the first block at or after `close_ms`."""
    height = min(height_at(look, close_ms - 1) + 1, look.as_of.height)
    return _Boundary(height, close_ms, close_ms <= look.as_of.time_ms)


def _day_at(look: ReadSnapshot, asset: str, time_ms: int) -> Any:
    """Return the row of the business date that applies at a time, or None."""
    days = look.tables.queues.days.c
    row = look.connection.execute(
        select(days.date, days.until_ms)
        .where(days.asset == asset, days.from_ms <= time_ms)
        .order_by(days.from_ms.desc())
        .limit(1)
    ).first()
    return row if row is not None and time_ms < row.until_ms else None
