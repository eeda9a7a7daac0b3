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
from tallystick.services.database.cursor import LedgerPosition, decode_position
from tallystick.services.database.queries.filters import PaymentQuery
from tallystick.services.database.queries.payment_lookup import find_positions_by_id
from tallystick.services.database.queries.periods import (
    find_first_position_from,
    find_last_position_before,
)
from tallystick.services.database.read_snapshot import ReadSnapshot
from tallystick.services.database.visibility import Viewer

SCAN_STEP_ROWS: Final = (512, 2_048, 4_096)
"""Number of rows examined in each step. The scan stops after any step that fills the page."""
SCANNED_ROWS_MAX: Final = sum(SCAN_STEP_ROWS)
SCATTERED_ROW_COST: Final = 4
"""Cost of reading one scattered row, relative to reading one of many adjacent rows."""
EXTRA_ROWS_DEFAULT: Final = 8
"""Rows read beyond a page to find the end of its last position. Pages never split a position."""
EXTRA_ROWS_MAX: Final = 2 * LEGS_MAX + 1
"""The same for a second attempt, which covers both sides of every leg."""


@dataclass(frozen=True, slots=True)
class PositionSpan:
    """An inclusive range of ledger positions, from `low` to `high`."""

    low: int
    high: int
    exact_positions: tuple[int, ...] | None = None
    """Restricts the span to these positions, if an index lookup has already found them."""


@dataclass(frozen=True, slots=True)
class IndexRange:
    """A contiguous range of rows in an index, in ledger order."""

    statement: Select[Any]
    """Selects the matching rows. Must include the columns `position` (first), `leg` and `side`."""
    scanned_positions: Select[Any]
    """Selects the `position` of every row in the range, whether or not it matches."""
    position: ColumnElement[int]
    is_filtered: bool
    """Whether some rows in the range may not match."""
    is_scattered: bool = False
    """Whether the rows are spread out in their table. See `SCATTERED_ROW_COST`."""


@dataclass(frozen=True, slots=True)
class RowPage:
    """The rows of one result page, in the requested order."""

    rows: Sequence[Row[Any]]
    next: LedgerPosition | None
    searched_to: LedgerPosition | None


def resolve_position_span(
    snapshot: ReadSnapshot, viewer: Viewer, query: PaymentQuery
) -> PositionSpan:
    """Return the range of ledger positions allowed by the query's cursors and time filters."""
    low = 0
    high = snapshot.last_position
    if query.after is not None:
        low = max(low, query.after.position + 1)
    if query.before is not None:
        high = min(high, query.before.position - 1)
    if query.from_ms is not None:
        low = max(low, find_first_position_from(snapshot, query.from_ms))
    if query.to_ms is not None:
        high = min(high, find_last_position_before(snapshot, query.to_ms))
    if query.id is None:
        return PositionSpan(low, high)
    id_positions = find_positions_by_id(snapshot, viewer, query)
    matches = sorted(position for position in id_positions if low <= position <= high)
    return PositionSpan(low, high, tuple(matches))


def scan_page(
    snapshot: ReadSnapshot,
    ranges: Sequence[IndexRange],
    span: PositionSpan,
    payment_query: PaymentQuery,
) -> RowPage:
    """Return one page of matching rows from these index ranges.

    If any range is filtered, the scan examines about `SCANNED_ROWS_MAX` rows at most.
    """
    row_limit = payment_query.limit + EXTRA_ROWS_DEFAULT
    page = _scan_ranges(snapshot, ranges, span, payment_query, row_limit)
    if len(page.rows) < row_limit:
        return page
    return _scan_ranges(snapshot, ranges, span, payment_query, payment_query.limit + EXTRA_ROWS_MAX)


def _scan_ranges(
    snapshot: ReadSnapshot,
    ranges: Sequence[IndexRange],
    span: PositionSpan,
    query: PaymentQuery,
    row_limit: int,
) -> RowPage:
    """Return one page. Filtered ranges are scanned in steps, which limits the rows examined."""
    newest_first = query.newest_first
    if span.exact_positions is not None or not any(
        index_range.is_filtered for index_range in ranges
    ):
        merged_rows = _merge_ranges(snapshot, ranges, span, newest_first, row_limit)
        return truncate_page(merged_rows, query.limit, stop_position=None)
    rows: list[Row[Any]] = []
    stop_position: int | None = None
    for step in SCAN_STEP_ROWS:
        stop_position = _find_step_end(snapshot, ranges, span, newest_first, step)
        if stop_position is None:
            step_span = span
        elif newest_first:
            step_span = PositionSpan(stop_position, span.high)
        else:
            step_span = PositionSpan(span.low, stop_position)
        rows += _merge_ranges(snapshot, ranges, step_span, newest_first, row_limit - len(rows))
        if stop_position is None or len(rows) >= row_limit:
            return truncate_page(rows, query.limit, stop_position=None)
        if newest_first:
            span = PositionSpan(span.low, stop_position - 1)
        else:
            span = PositionSpan(stop_position + 1, span.high)
    return truncate_page(rows, query.limit, stop_position)


def _find_step_end(
    snapshot: ReadSnapshot,
    ranges: Sequence[IndexRange],
    span: PositionSpan,
    newest_first: bool,
    step: int,
) -> int | None:
    """Return the ledger position at which the next step of a scan must stop, so that it examines
    about `step` rows. Return None if the step can finish the scan.
    """
    row_cost = sum(SCATTERED_ROW_COST if index_range.is_scattered else 1 for index_range in ranges)
    rows_per_range = max(1, step // row_cost)
    positions: list[int] = [
        row.position
        for index_range in ranges
        for row in _fetch_span_rows(
            snapshot,
            index_range,
            index_range.scanned_positions,
            span,
            newest_first,
            limit=1,
            offset=rows_per_range - 1,
        )
    ]
    if not positions:
        return None
    return max(positions) if newest_first else min(positions)


def _merge_ranges(
    snapshot: ReadSnapshot,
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
        for index_range in ranges
        for row in _fetch_span_rows(
            snapshot, index_range, index_range.statement, span, newest_first, limit, offset=0
        )
    ]
    # A single range is already in order, unless rows share a position (their first column).
    needs_sorting = len(ranges) > 1 or len({row[0] for row in rows}) < len(rows)
    if rows and needs_sorting:
        sort_columns = [rows[0]._fields.index(name) for name in ("position", "leg", "side")]
        rows.sort(key=itemgetter(*sort_columns), reverse=newest_first)
    return rows[:limit]


def _fetch_span_rows(
    snapshot: ReadSnapshot,
    index_range: IndexRange,
    statement: Select[Any],
    span: PositionSpan,
    newest_first: bool,
    limit: int,
    offset: int,
) -> Sequence[Row[Any]]:
    if span.low > span.high or span.exact_positions == ():
        return ()
    position = index_range.position
    in_span = (
        position.between(span.low, span.high)
        if span.exact_positions is None
        else position.in_(span.exact_positions)
    )
    order = position.desc() if newest_first else position
    query = statement.where(in_span).order_by(order).limit(limit)
    if offset:
        query = query.offset(offset)
    return snapshot.connection.execute(query).all()


def truncate_page(rows: Sequence[Row[Any]], limit: int, stop_position: int | None) -> RowPage:
    """Truncate `rows` to `limit`, without splitting rows that share a position.

    `stop_position` is the position at which the scan stopped, if it stopped early.
    """
    end = min(limit, len(rows))
    while 0 < end < len(rows) and rows[end].position == rows[end - 1].position:
        end += 1
    if end < len(rows):
        return RowPage(rows[:end], decode_position(rows[end - 1].position), None)
    searched_to = None if stop_position is None else decode_position(stop_position)
    return RowPage(rows, searched_to, searched_to)
