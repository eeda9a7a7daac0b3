"""Keeps a business date in force until the last netting of its day has ended.

From level 7, the last netting can take several blocks. The day then ends with the block in which
the last payment that was due before the close leaves its queue. A shard knows only the payments of
its own banks, so its day can end a few blocks earlier.
"""

from collections.abc import Mapping
from functools import lru_cache
from typing import Any

from sqlalchemy import Connection, Select, Table, delete, func, select, update

from tallystick.network.proofs.business_calendar import find_shortened_dates
from tallystick.services.database.cursor import last_block_position
from tallystick.services.database.queries.business_dates import load_calendar
from tallystick.services.database.tables.ledger import Tables
from tallystick.services.database.tables.queues import QueueTables
from tallystick.services.sql.bulk_insert import insert_row


def extend_closing_days(
    connection: Connection, tables: Tables, removed: Mapping[bytes, int], heights: range
) -> None:
    """Extend the days that closed in a batch of blocks, or were still closing before it.

    The payments in `removed` left their queues at the given heights, but must still have rows.
    """
    days = tables.queues.days.c
    if connection.scalar(_select_any_day(tables.queues.days)) is None:
        return
    before_ms = _read_block_time(connection, tables, heights[0] - 1)
    now_ms = _read_block_time(connection, tables, heights[-1])
    ending_days = select(days.asset, days.date).where(
        days.until_ms > before_ms, days.until_ms <= now_ms + 1
    )
    for asset, date in connection.execute(ending_days.distinct().order_by(days.date)).all():
        day_conditions = days.asset == asset, days.date == date, days.open_ms.is_not(None)
        close_ms = connection.scalar(select(days.until_ms).where(*day_conditions))
        if close_ms is None or close_ms > now_ms:
            continue
        exit_heights = [
            removed.get(digest)
            for digest in _find_due_at_close(connection, tables, asset, date, close_ms)
        ]
        known_heights = [height for height in exit_heights if height is not None]
        if len(known_heights) < len(exit_heights):
            # A payment that is due at the close is still queued.
            _extend_day(connection, tables.queues, asset, date, close_ms, now_ms + 1)
        elif known_heights:
            last_height = max(known_heights)
            parent_ms = _read_block_time(connection, tables, last_height - 1)
            if parent_ms >= close_ms:
                # A date applies by the parent's time, which two blocks can share.
                until_ms = max(parent_ms + 1, _read_block_time(connection, tables, last_height))
                _extend_day(connection, tables.queues, asset, date, close_ms, until_ms)


@lru_cache(maxsize=2)
def _select_any_day(days: Table) -> Select[Any]:
    return select(days.c.asset).limit(1)


def _read_block_time(connection: Connection, tables: Tables, height: int) -> int:
    blocks = tables.blocks.c
    return connection.scalar(select(blocks.time_ms).where(blocks.height == height)) or 0


def _find_due_at_close(
    connection: Connection, tables: Tables, asset: str, date: int, close_ms: int
) -> list[bytes]:
    """Return the digests of the queued payments that the close settles or rejects."""
    queued = tables.queues.queued.c
    conditions = queued.asset == asset, queued.time_ms < close_ms, queued.earliest_ms < close_ms
    rows = connection.execute(select(queued.digest, queued.position).where(*conditions)).all()
    spared_until = _find_last_day_shortening(connection, tables.queues, asset, date) if rows else 0
    return [digest for digest, position in rows if position > spared_until]


def _find_last_day_shortening(
    connection: Connection, tables: QueueTables, asset: str, date: int
) -> int:
    """Return the last position of the block that last added or shortened a day."""
    versions = tables.calendars.c
    positions = select(versions.position).where(versions.asset == asset)
    for position in connection.scalars(positions.order_by(versions.position.desc())).all():
        before = load_calendar(connection, tables, asset, position - 1)
        after = load_calendar(connection, tables, asset, position)
        if date in find_shortened_dates(before, after):
            return last_block_position(after.height)
    return 0


def _extend_day(
    connection: Connection, tables: QueueTables, asset: str, date: int, close_ms: int, until_ms: int
) -> None:
    """Give the time from a close until `until_ms` to its day, but never all of the next day."""
    days = tables.days.c
    asset_condition = days.asset == asset
    connection.execute(
        delete(tables.days).where(asset_condition, days.date == date, days.from_ms == close_ms)
    )
    later_conditions = asset_condition, days.from_ms >= close_ms
    next_until_ms = connection.scalar(select(func.min(days.until_ms)).where(*later_conditions))
    if next_until_ms is not None:
        until_ms = min(until_ms, next_until_ms - 1)
    if until_ms > close_ms:
        update_overlapping = update(tables.days).where(*later_conditions, days.from_ms < until_ms)
        connection.execute(update_overlapping.values(from_ms=until_ms))
        insert_row(
            connection, tables.days, asset=asset, from_ms=close_ms, date=date, until_ms=until_ms
        )
