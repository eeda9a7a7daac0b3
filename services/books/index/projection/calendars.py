"""Follows each asset's calendar with the ledger's own functions, and keeps its past days."""

from collections.abc import Iterable
from datetime import timedelta
from typing import NamedTuple

from msgspec.structs import asdict, replace
from sqlalchemy import Connection, Table, delete, select

from tallystick.common.errors import require_present
from tallystick.network.proofs.business_calendar import (
    CALENDAR_RECORD,
    CalendarRecord,
    apply_calendar_days,
    apply_day_extension,
)
from tallystick.network.wire.transactions.queues import (
    ExtendDay,
    SetCalendar,
    date_from_number,
    date_to_number,
)
from tallystick.services.database.cursor import decode_position
from tallystick.services.database.queries.business_dates import load_calendar
from tallystick.services.database.tables.queues import QueueTables
from tallystick.services.sql.bulk_insert import Row, build_row, insert_row, insert_rows


class CalendarChange(NamedTuple):
    """A settled transaction that changed a calendar."""

    position: int
    time_ms: int
    transaction: SetCalendar | ExtendDay


def write_calendars(
    connection: Connection, tables: QueueTables, changes: Iterable[CalendarChange]
) -> None:
    """Apply calendar changes, which must be in ledger order."""
    for position, time_ms, change in changes:
        old_calendar = load_calendar(connection, tables, change.asset, position)
        if isinstance(change, SetCalendar):
            changed_calendar = apply_calendar_days(old_calendar, change.days, time_ms)
        else:
            changed_calendar = apply_day_extension(old_calendar, change, time_ms)
        new_calendar = replace(
            require_present(
                changed_calendar, "a settled change conflicts with the indexed calendar"
            ),
            height=decode_position(position).height,
            account=change.account,
            id=change.id,
        )
        store_calendar(connection, tables, change.asset, new_calendar, position, time_ms)


def store_calendar(
    connection: Connection,
    tables: QueueTables,
    asset: str,
    calendar: CalendarRecord,
    position: int,
    time_ms: int,
) -> None:
    """Store the version of an asset's calendar that applies from a position and its time."""
    record = CALENDAR_RECORD.encode(calendar)
    insert_row(connection, tables.calendars, asset=asset, position=position, record=record)
    _replace_days(connection, tables.days, asset, calendar, time_ms)


def _replace_days(
    connection: Connection, table: Table, asset: str, calendar: CalendarRecord, time_ms: int
) -> None:
    """Replace the days that have not closed.

    A change never applies retroactively, so that a statement whose period has ended stays the same.
    The end day gets no row, so dates follow the clock after the calendar has run out.
    """
    open_conditions = table.c.asset == asset, table.c.until_ms > time_ms
    current_query = select(table.c.from_ms).where(*open_conditions, table.c.from_ms <= time_ms)
    current_day_start_ms = connection.scalar(current_query)
    connection.execute(delete(table).where(*open_conditions))
    from_ms = (
        max(calendar.from_ms, time_ms) if current_day_start_ms is None else current_day_start_ms
    )
    rows: list[Row] = []
    for day in calendar.planned_days[calendar.closed_by(time_ms) :]:
        times = asdict(day)
        times["until_ms"] = times.pop("close_ms")
        rows.append(build_row(table, asset=asset, from_ms=from_ms, **times))
        from_ms = day.close_ms
    if not rows and from_ms < time_ms:
        last_date = date_from_number(calendar.planned_days[-1].date)
        next_date = date_to_number(last_date + timedelta(days=1))
        rows.append(
            build_row(table, asset=asset, from_ms=from_ms, date=next_date, until_ms=time_ms)
        )
    insert_rows(connection, table, rows)
