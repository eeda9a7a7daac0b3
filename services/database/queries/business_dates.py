"""Converts an asset's business dates into ranges of block heights, and back.

A block belongs to the business day that was open, or opened next, at its parent's time. A day lasts
until its last netting has ended (see `projection.closing_days`). Where no calendar is in force, or
it has run out, a block belongs to its own date in the network's time zone, as in `periods`.

Dates never go backwards, so consecutive dates cover every block exactly once. A date that is not a
business day has no blocks.
"""

from dataclasses import dataclass
from datetime import date, timedelta
from functools import lru_cache
from typing import Any, Final, NamedTuple
from zoneinfo import ZoneInfo

from sqlalchemy import Connection, Executable, Table, select

from tallystick.network.proofs.business_calendar import (
    CALENDAR_RECORD,
    NO_CALENDAR,
    CalendarRecord,
    omit_end_day,
)
from tallystick.network.wire.date_periods import midnight_ms
from tallystick.network.wire.transactions.queues import (
    BusinessDay,
    date_from_number,
    date_to_number,
)
from tallystick.services.database.queries.periods import (
    Period,
    find_height_at,
    get_block_time_ms,
    local_date,
)
from tallystick.services.database.read_snapshot import ReadSnapshot
from tallystick.services.database.tables.queues import QueueTables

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


def load_calendar(
    connection: Connection, tables: QueueTables, asset: str, position: int
) -> CalendarRecord:
    """Return an asset's calendar as the ledger had it after `position`, or `NO_CALENDAR`."""
    versions = tables.calendars.c
    record = connection.scalar(
        select(versions.record)
        .where(versions.asset == asset, versions.position <= position)
        .order_by(versions.position.desc())
        .limit(1)
    )
    return NO_CALENDAR if record is None else CALENDAR_RECORD.decode_trusted(record)


def load_current_calendar(snapshot: ReadSnapshot, asset: str) -> CalendarRecord:
    """Return an asset's calendar as the ledger had it at the snapshot's height."""
    position = snapshot.last_position
    return load_calendar(snapshot.connection, snapshot.tables.queues, asset, position)


def find_assets_with_calendar(snapshot: ReadSnapshot) -> frozenset[str]:
    """Return the codes of the assets that have, or ever had, business days."""
    query = _select_assets_with_days(snapshot.tables.assets, snapshot.tables.queues.days)
    return frozenset(snapshot.connection.scalars(query))


@lru_cache(maxsize=4)
def _select_assets_with_days(assets: Table, days: Table) -> Executable:
    return select(assets.c.code).where(select(days.c.asset).filter_by(asset=assets.c.code).exists())


def business_days(snapshot: ReadSnapshot, asset: str, begin: date, end: date) -> list[BusinessDay]:
    """Return the past and planned business days from `begin` up to but excluding `end`."""
    days = snapshot.tables.queues.days.c
    instants = days.open_ms, days.customer_cutoff_ms, days.interbank_cutoff_ms, days.until_ms
    rows = snapshot.connection.execute(
        select(days.date, *instants)
        .where(days.asset == asset, days.open_ms.is_not(None))
        .where(days.date >= date_to_number(begin), days.date < date_to_number(end))
        .order_by(days.from_ms)
    )
    # Release 0.6.0 stores the end day if it indexes a later release's calendar.
    return list(omit_end_day(BusinessDay(*row) for row in rows))


def get_business_period(
    snapshot: ReadSnapshot, asset: str, begin: date, zone: ZoneInfo, end: date | None = None
) -> BusinessPeriod:
    """Return the blocks of the business date `begin`, or of the dates up to but excluding `end`."""
    end_date = end or begin + _DAY
    start_boundary = _find_day_start(snapshot, asset, begin, zone)
    end_boundary = _find_day_start(snapshot, asset, end_date, zone)
    for gap in snapshot.gaps:
        if gap.begin_ms < start_boundary.time_ms <= gap.end_ms:  # the exact block is unknown
            start_boundary = start_boundary._replace(last_height=gap.first - 1)
    return BusinessPeriod(
        begin_ms=start_boundary.time_ms,
        end_ms=end_boundary.time_ms,
        first_height=start_boundary.last_height + 1,
        last_height=end_boundary.last_height,
        has_ended=end_boundary.is_final,
        follows_calendar=not (start_boundary.is_midnight and end_boundary.is_midnight),
    )


def get_business_date(snapshot: ReadSnapshot, asset: str, height: int, zone: ZoneInfo) -> date:
    """Return the business date of an indexed block."""
    height = min(height, snapshot.as_of.height)
    row = _find_day_row(snapshot, asset, get_block_time_ms(snapshot, height - 1))
    day = (
        local_date(get_block_time_ms(snapshot, height), zone)
        if row is None
        else date_from_number(row.date)
    )
    while height and _find_day_start(snapshot, asset, day + _DAY, zone).last_height < height:
        day += _DAY
    return day


def get_current_business_date(snapshot: ReadSnapshot, asset: str, zone: ZoneInfo) -> date:
    """Return the business date that is open or opens next, or else the latest block's date."""
    day = load_current_calendar(snapshot, asset).planned_day_at(snapshot.as_of.time_ms)
    latest_date = get_business_date(snapshot, asset, snapshot.as_of.height, zone)
    return latest_date if day is None else max(latest_date, date_from_number(day.date))


def _find_day_start(snapshot: ReadSnapshot, asset: str, day: date, zone: ZoneInfo) -> _Boundary:
    """Return the boundary after which every block has the date `day` or a later one."""
    clock_boundary = _find_day_start_by_clock(snapshot, asset, day, zone)
    days = snapshot.tables.queues.days.c
    next_day_row = snapshot.connection.execute(
        select(days.from_ms, days.open_ms)
        .where(days.asset == asset, days.date >= date_to_number(day))
        .order_by(days.from_ms)
        .limit(1)
    ).first()
    if next_day_row is None:
        return clock_boundary
    calendar_boundary = _find_close_boundary(snapshot, next_day_row.from_ms)
    if calendar_boundary.is_final and (next_day_row.open_ms or 0) > snapshot.as_of.time_ms:
        # Until the next day opens, the dates since the last close can still become business days.
        closed_day_row = _find_day_row(snapshot, asset, next_day_row.from_ms - 1)
        is_final = (
            closed_day_row is not None and date_from_number(closed_day_row.date) + _DAY >= day
        )
        calendar_boundary = calendar_boundary._replace(is_final=is_final)
    return min(calendar_boundary, clock_boundary)


def _find_day_start_by_clock(
    snapshot: ReadSnapshot, asset: str, day: date, zone: ZoneInfo
) -> _Boundary:
    """Return the midnight before `day`, or the close of an earlier business day that spans it."""
    start_ms = midnight_ms(day, zone)
    height = min(find_height_at(snapshot, start_ms - 1), snapshot.as_of.height)
    boundary = _Boundary(height, start_ms, start_ms <= snapshot.as_of.time_ms, is_midnight=True)
    parent_ms = get_block_time_ms(snapshot, height) if boundary.is_final else start_ms - 1
    while True:
        row = _find_day_row(snapshot, asset, parent_ms)
        if row is None or date_from_number(row.date) >= day:
            return boundary
        boundary = _find_close_boundary(snapshot, row.until_ms)
        if boundary.is_final:
            parent_ms = get_block_time_ms(snapshot, boundary.last_height)
        else:
            parent_ms = row.until_ms


def _find_close_boundary(snapshot: ReadSnapshot, close_ms: int) -> _Boundary:
    """Return the boundary after the first block at or after `close_ms`."""
    height = min(find_height_at(snapshot, close_ms - 1) + 1, snapshot.as_of.height)
    return _Boundary(height, close_ms, close_ms <= snapshot.as_of.time_ms)


def _find_day_row(snapshot: ReadSnapshot, asset: str, time_ms: int) -> Any:
    """Return the row of the business date that applies at a time, or None."""
    days = snapshot.tables.queues.days.c
    row = snapshot.connection.execute(
        select(days.date, days.until_ms)
        .where(days.asset == asset, days.from_ms <= time_ms)
        .order_by(days.from_ms.desc())
        .limit(1)
    ).first()
    return row if row is not None and time_ms < row.until_ms else None
