"""Days, months and years as ranges of heights, in the network's own time zone.

A period is what lies between two moments; a day without a block is a period too, whose last height is the one before its first. So
each period ends where the next one begins, and a closing balance is the next opening balance.
"""

from dataclasses import dataclass
from datetime import date, datetime
from zoneinfo import ZoneInfo

from sqlalchemy import ColumnElement, literal_column, select

from tallystick.network.wire.date_periods import days_of, midnight_ms
from tallystick.services.books.cursor import INDEX_BITS
from tallystick.services.books.read_snapshot import Look


@dataclass(frozen=True, slots=True)
class Period:
    """Blocks of `first_height` … `last_height`, whose time is at least `begin_ms` and less than `end_ms`."""

    begin_ms: int
    end_ms: int
    first_height: int
    last_height: int
    """`first_height` - 1 if no block falls into it."""


def height_at(look: Look, time_ms: int) -> int:
    """The last block at or before a time; 0 before the first one."""
    blocks = look.tables.blocks.c
    found = look.connection.execute(
        select(blocks.height)
        .where(blocks.time_ms <= time_ms)
        .order_by(blocks.time_ms.desc(), blocks.height.desc())
        .limit(1)
    ).scalar()
    return found or 0


def time_of(look: Look, height: int) -> int:
    """The time of a block, in milliseconds; 0 for one that is not there."""
    blocks = look.tables.blocks.c
    return look.connection.scalar(select(blocks.time_ms).where(blocks.height == height)) or 0


def height_in(position: ColumnElement[int]) -> ColumnElement[int]:
    """The height of a position, as the database finds it."""
    return position.op(">>")(literal_column(str(INDEX_BITS)))


def period_of(look: Look, text: str, zone: ZoneInfo) -> Period:
    """The period of `2026`, `2026-12` or `2026-12-23`. `Refused(BAD_REQUEST)` for what is none."""
    begin, end = days_of(text)
    return between(look, midnight_ms(begin, zone), midnight_ms(end, zone))


def between(look: Look, begin_ms: int, end_ms: int) -> Period:
    """The period from one moment up to another, which is left out."""
    first, last = height_at(look, begin_ms - 1) + 1, height_at(look, end_ms - 1)
    return Period(begin_ms, end_ms, first, last)


def day_of(time_ms: int, zone: ZoneInfo) -> date:
    """The day into which a moment falls."""
    return datetime.fromtimestamp(time_ms // 1000, zone).date()
