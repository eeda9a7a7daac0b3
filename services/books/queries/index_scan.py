"""Bounded index scan: merges several index ranges in ledger order, with a limit on rows examined.

A filter that matches one row in a million would otherwise read a million rows. The scan proceeds in
growing steps, stops after `SCANNED_ROWS_MAX` rows, and returns the position it reached. A range
covers either an account's entries in one asset or all payments. Positions are single integers, so
both SQLite and PostgreSQL can walk the primary key.
"""

from collections.abc import Sequence
from dataclasses import dataclass
from operator import itemgetter
from typing import Any, Final

from sqlalchemy import ColumnElement, Row, Select

from tallystick.network.wire.bounds import LEGS_MAX
from tallystick.services.books.cursor import Place, first_position_in, last_position_in, place_at
from tallystick.services.books.queries.filters import PaymentQuery
from tallystick.services.books.queries.payment_lookup import positions_of
from tallystick.services.books.queries.periods import height_at
from tallystick.services.books.read_snapshot import ReadSnapshot
from tallystick.services.books.visibility import Viewer

STEPS: Final = (512, 2_048, 4_096)
"""Number of rows examined in each step. The scan stops after any step that fills the page."""
SCANNED_ROWS_MAX: Final = sum(STEPS)
SCATTERED: Final = 4
"""Cost of reading one scattered row, relative to reading one of many adjacent rows."""
SIDES_USUAL: Final = 8
"""Rows read beyond a page to find the end of its last position. Pages never split a position."""
SIDES_MAX: Final = 2 * LEGS_MAX + 1
"""The same for a second attempt, which covers both sides of every leg."""


@dataclass(frozen=True, slots=True)
class PositionSpan:
    """An inclusive range of ledger positions, from `low` to `high`."""

    low: int
    high: int
    only: tuple[int, ...] | None = None
    """Restricts the span to these positions, if an index lookup has already found them."""


@dataclass(frozen=True, slots=True)
class IndexRange:
    """A contiguous range of rows in an index, in ledger order."""

    found: Select[Any]
    """Selects the matching rows. Must include the columns `position` (first), `leg` and `side`."""
    looked: Select[Any]
    """Selects the `position` of every row in the range, whether or not it matches."""
    position: ColumnElement[int]
    filtered: bool
    """Whether some rows in the range may not match."""
    scattered: bool = False
    """Whether the rows are spread out in their table. See `SCATTERED`."""


@dataclass(frozen=True, slots=True)
class FoundRows:
    """The rows of one result page, in the requested order."""

    rows: Sequence[Row[Any]]
    next: Place | None
    searched_to: Place | None


def span_of(look: ReadSnapshot, viewer: Viewer, wanted: PaymentQuery) -> PositionSpan:
    """Return the range of ledger positions allowed by the query's cursors and time filters."""
    low, high = 0, last_position_in(look.as_of.height)
    if wanted.after is not None:
        low = max(low, wanted.after.position + 1)
    if wanted.before is not None:
        high = min(high, wanted.before.position - 1)
    if wanted.from_ms is not None:
        low = max(low, first_position_in(height_at(look, wanted.from_ms - 1) + 1))
    if wanted.to_ms is not None:
        high = min(high, last_position_in(height_at(look, wanted.to_ms - 1)))
    if wanted.id is None:
        return PositionSpan(low, high)
    named = positions_of(look, viewer, wanted)
    return PositionSpan(low, high, tuple(sorted(each for each in named if low <= each <= high)))


def search(
    look: ReadSnapshot, ranges: Sequence[IndexRange], span: PositionSpan, wanted: PaymentQuery
) -> FoundRows:
    """Return one page of matching rows from these index ranges.

    If any range is filtered, the scan examines about `SCANNED_ROWS_MAX` rows at most.
    """
    found = _search(look, ranges, span, wanted, wanted.limit + SIDES_USUAL)
    if len(found.rows) < wanted.limit + SIDES_USUAL:
        return found
    return _search(look, ranges, span, wanted, wanted.limit + SIDES_MAX)


def _search(
    look: ReadSnapshot,
    ranges: Sequence[IndexRange],
    span: PositionSpan,
    wanted: PaymentQuery,
    enough: int,
) -> FoundRows:
    newest_first = wanted.newest_first
    if span.only is not None or not any(range_.filtered for range_ in ranges):
        return truncate_page(_merged(look, ranges, span, newest_first, enough), wanted.limit, None)
    rows: list[Row[Any]] = []
    reached: int | None = None
    for step in STEPS:
        reached = _reached(look, ranges, span, newest_first, step)
        if reached is None:
            part = span
        else:
            part = (
                PositionSpan(reached, span.high)
                if newest_first
                else PositionSpan(span.low, reached)
            )
        rows += _merged(look, ranges, part, newest_first, enough - len(rows))
        if reached is None or len(rows) >= enough:
            return truncate_page(rows, wanted.limit, None)
        span = (
            PositionSpan(span.low, reached - 1)
            if newest_first
            else PositionSpan(reached + 1, span.high)
        )
    return truncate_page(rows, wanted.limit, reached)


def _reached(
    look: ReadSnapshot,
    ranges: Sequence[IndexRange],
    span: PositionSpan,
    newest_first: bool,
    step: int,
) -> int | None:
    """Return the ledger position at which the next step of a scan must stop, so that it examines
    about `step` rows. Return None if the step can finish the scan.
    """
    each = max(1, step // sum(SCATTERED if range_.scattered else 1 for range_ in ranges))
    positions: list[int] = [
        row.position
        for range_ in ranges
        for row in _within(look, range_, range_.looked, span, newest_first, 1, each - 1)
    ]
    if not positions:
        return None
    return max(positions) if newest_first else min(positions)


def _merged(
    look: ReadSnapshot,
    ranges: Sequence[IndexRange],
    span: PositionSpan,
    newest_first: bool,
    limit: int,
) -> list[Row[Any]]:
    """Merge the matching rows of several index ranges in ledger order, and return the first `limit`
    of them.

    There is one row per ledger position, leg and side (payer or payee).
    """
    rows = [
        row
        for range_ in ranges
        for row in _within(look, range_, range_.found, span, newest_first, limit, 0)
    ]
    if rows and (len(ranges) > 1 or len({row[0] for row in rows}) < len(rows)):
        order = itemgetter(*map(rows[0]._fields.index, ("position", "leg", "side")))
        rows.sort(key=order, reverse=newest_first)
    return rows[:limit]


def _within(
    look: ReadSnapshot,
    range_: IndexRange,
    select_: Select[Any],
    span: PositionSpan,
    newest_first: bool,
    limit: int,
    offset: int,
) -> Sequence[Row[Any]]:
    if span.low > span.high or span.only == ():
        return ()
    position = range_.position
    inside = position.between(span.low, span.high) if span.only is None else position.in_(span.only)
    ordered = (
        select_.where(inside).order_by(position.desc() if newest_first else position).limit(limit)
    )
    return look.connection.execute(ordered.offset(offset) if offset else ordered).all()


def truncate_page(rows: Sequence[Row[Any]], limit: int, reached: int | None) -> FoundRows:
    """Truncate `rows` to `limit`, without splitting rows that share a position.

    `reached` is the position at which the scan stopped, if it stopped early.
    """
    end = min(limit, len(rows))
    while 0 < end < len(rows) and rows[end].position == rows[end - 1].position:
        end += 1
    if end < len(rows):
        return FoundRows(rows[:end], place_at(rows[end - 1].position), None)
    searched_to = None if reached is None else place_at(reached)
    return FoundRows(rows, searched_to, searched_to)
