"""Converts days, months and years in the network's time zone into ranges of block heights.

A period without blocks is valid: its last height is one less than its first. Each period therefore
ends where the next begins, and its closing balance is the next opening balance.
"""

from dataclasses import dataclass, replace
from datetime import date, datetime
from zoneinfo import ZoneInfo

from sqlalchemy import ColumnElement, literal_column, select

from tallystick.network.wire.date_periods import midnight_ms, parse_period
from tallystick.services.database.cursor import (
    INDEX_BITS,
    first_block_position,
    last_block_position,
)
from tallystick.services.database.read_snapshot import ReadSnapshot
from tallystick.services.database.view_models import AsOf


@dataclass(frozen=True, slots=True)
class Period:
    """A time interval from `begin_ms` (inclusive) to `end_ms` (exclusive), and its range of
    blocks.
    """

    begin_ms: int
    end_ms: int
    first_height: int
    last_height: int
    """Equal to `first_height` - 1 if the period has no blocks."""


def find_height_at(snapshot: ReadSnapshot, time_ms: int) -> int:
    """Return the height of the last block at or before `time_ms`, or 0 if there is none."""
    blocks = snapshot.tables.blocks.c
    height = snapshot.connection.execute(
        select(blocks.height)
        .where(blocks.time_ms <= time_ms)
        .order_by(blocks.time_ms.desc(), blocks.height.desc())
        .limit(1)
    ).scalar()
    return height or 0


def find_first_position_from(snapshot: ReadSnapshot, time_ms: int) -> int:
    """Return the position at which the first block at or after `time_ms` begins."""
    return first_block_position(find_height_at(snapshot, time_ms - 1) + 1)


def find_last_position_before(snapshot: ReadSnapshot, time_ms: int) -> int:
    """Return the position at which the last block before `time_ms` ends."""
    return last_block_position(find_height_at(snapshot, time_ms - 1))


def get_block_time_ms(snapshot: ReadSnapshot, height: int) -> int:
    """Return a block's timestamp in milliseconds, or 0 if the block is not indexed."""
    blocks = snapshot.tables.blocks.c
    return snapshot.connection.scalar(select(blocks.time_ms).where(blocks.height == height)) or 0


def height_expression(position: ColumnElement[int]) -> ColumnElement[int]:
    """Return a SQL expression that extracts the block height from a position."""
    return position.op(">>")(literal_column(str(INDEX_BITS)))


def parse_named_period(snapshot: ReadSnapshot, text: str, zone: ZoneInfo) -> Period:
    """Parse a year, month or day (`2026`, `2026-12`, `2026-12-23`) into a period.

    Raises `Refused(BAD_REQUEST)` for any other text.
    """
    begin, end = parse_period(text)
    return resolve_period(snapshot, midnight_ms(begin, zone), midnight_ms(end, zone))


def resolve_period(snapshot: ReadSnapshot, begin_ms: int, end_ms: int) -> Period:
    """Return the period from `begin_ms` (inclusive) to `end_ms` (exclusive)."""
    first_height = find_height_at(snapshot, begin_ms - 1) + 1
    last_height = find_height_at(snapshot, end_ms - 1)
    return Period(begin_ms, end_ms, first_height, last_height)


def local_date(time_ms: int, zone: ZoneInfo) -> date:
    return datetime.fromtimestamp(time_ms // 1000, zone).date()


def snapshot_as_of(snapshot: ReadSnapshot, time_ms: int) -> ReadSnapshot:
    """Return a view of the database as of the last block before a given time.

    If no block is at or after `time_ms`, the given snapshot is returned unchanged. Every query
    reads only up to its snapshot's block. Values that the tables store only in their current form,
    such as an account's tier, are reconstructed for that height (`tier_expression`).
    """
    if time_ms > snapshot.as_of.time_ms:
        return snapshot
    height = find_height_at(snapshot, time_ms - 1)
    # The cache is keyed to the latest height, so it is disabled for earlier ones. Before the
    # network started there is only the genesis block, whose timestamp is the start time.
    as_of_ms = min(get_block_time_ms(snapshot, height), time_ms - 1)
    return replace(snapshot, as_of=AsOf(height, as_of_ms), cache=None, is_past=True)
