"""The bounded search: rows in ledger order from a few index ranges, merged, never more of them looked at than one answer may cost.

A filter that fits one row in a million would read the million. So a search goes on in growing steps and ends after `LOOKED_MAX`
rows, with the place that it came to. Two kinds of range: an account's entries in one asset, and all payments. Conditions on places
compare one number, so both databases walk the primary key.
"""

from collections.abc import Sequence
from dataclasses import dataclass
from typing import Any, Final

from sqlalchemy import ColumnElement, Row, Select

from tallystick.services.books.cursor import Place, first_of, last_of, place_at
from tallystick.services.books.queries.filters import Wanted
from tallystick.services.books.queries.payment_lookup import positions_of
from tallystick.services.books.queries.periods import height_at
from tallystick.services.books.read_snapshot import Look
from tallystick.services.books.visibility import Viewer

STEPS: Final = (512, 2_048, 4_096)
"""Rows that each step of a search looks at. After a step it ends if it has found enough."""
LOOKED_MAX: Final = sum(STEPS)
SCATTERED: Final = 4
"""A row that lies far from the others in its table costs as much as this many neighbouring rows."""
SIDES_MAX: Final = 8
"""Rows that one account may have at one place: a page never ends between them."""


@dataclass(frozen=True, slots=True)
class Span:
    """Positions from `low` to `high`, both included."""

    low: int
    high: int
    only: tuple[int, ...] | None = None
    """Only these positions, if an index has named them already."""


@dataclass(frozen=True, slots=True)
class Range:
    """Rows that stand side by side in an index, in ledger order."""

    found: Select[Any]
    """The rows that are wanted; has the columns `position` and `side`."""
    looked: Select[Any]
    """`position` of every row of the range, wanted or not."""
    position: ColumnElement[int]
    filtered: bool
    """Whether some of its rows may not be wanted."""
    scattered: bool = False
    """Whether its rows lie far from each other in their table, see `SCATTERED`."""


@dataclass(frozen=True, slots=True)
class FoundRows:
    """The rows of one page, in the order that was asked for."""

    rows: Sequence[Row[Any]]
    next: Place | None
    searched_to: Place | None


def span_of(look: Look, viewer: Viewer, wanted: Wanted) -> Span:
    """Between which positions the answer lies, by the places and times that are wanted."""
    low, high = 0, last_of(look.as_of.height)
    if wanted.after is not None:
        low = max(low, wanted.after.position + 1)
    if wanted.before is not None:
        high = min(high, wanted.before.position - 1)
    if wanted.from_ms is not None:
        low = max(low, first_of(height_at(look, wanted.from_ms - 1) + 1))
    if wanted.to_ms is not None:
        high = min(high, last_of(height_at(look, wanted.to_ms - 1)))
    if wanted.id is None:
        return Span(low, high)
    named = positions_of(look, viewer, wanted)
    return Span(low, high, tuple(sorted(each for each in named if low <= each <= high)))


def search(look: Look, ranges: Sequence[Range], span: Span, wanted: Wanted) -> FoundRows:
    """One page of what these ranges hold. Where rows may not be wanted, `LOOKED_MAX` of them are looked at."""
    newest_first, enough = wanted.newest_first, wanted.limit + SIDES_MAX
    if span.only is not None or not any(range_.filtered for range_ in ranges):
        return cut(_merged(look, ranges, span, newest_first, enough), wanted.limit, None)
    rows: list[Row[Any]] = []
    reached: int | None = None
    for step in STEPS:
        reached = _reached(look, ranges, span, newest_first, step)
        if reached is None:
            part = span
        else:
            part = Span(reached, span.high) if newest_first else Span(span.low, reached)
        rows += _merged(look, ranges, part, newest_first, enough - len(rows))
        if reached is None or len(rows) >= enough:
            return cut(rows, wanted.limit, None)
        span = Span(span.low, reached - 1) if newest_first else Span(reached + 1, span.high)
    return cut(rows, wanted.limit, reached)


def _reached(
    look: Look, ranges: Sequence[Range], span: Span, newest_first: bool, step: int
) -> int | None:
    """Return up to which position this step searches, so that it looks at about `step` rows in all; None: to the end of the span."""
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
    look: Look, ranges: Sequence[Range], span: Span, newest_first: bool, limit: int
) -> list[Row[Any]]:
    """The first `limit` wanted rows of all ranges in ledger order, each place once for each side."""
    rows = [
        row
        for range_ in ranges
        for row in _within(look, range_, range_.found, span, newest_first, limit, 0)
    ]
    if len(ranges) > 1:
        rows.sort(key=lambda row: (row.position, row.side), reverse=newest_first)
    return rows[:limit]


def _within(
    look: Look,
    range_: Range,
    select_: Select[Any],
    span: Span,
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


def cut(rows: Sequence[Row[Any]], limit: int, reached: int | None) -> FoundRows:
    """Return these rows cut to the limit, but never between two of one place. `reached`: the position to which a search came."""
    end = min(limit, len(rows))
    while 0 < end < len(rows) and rows[end].position == rows[end - 1].position:
        end += 1
    if end < len(rows):
        return FoundRows(rows[:end], place_at(rows[end - 1].position), None)
    searched_to = None if reached is None else place_at(reached)
    return FoundRows(rows, searched_to, searched_to)
