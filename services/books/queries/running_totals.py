"""Queries for an account's running totals at any position, and its lowest balance in a range.

Both cost about the same for a day as for a year. Each entry stores running totals (entry count and
cumulative outflow), so a period's totals are the difference between two rows. The `stretches` table
stores the lowest balance of each fixed-size chunk of entries.
"""

from collections.abc import Iterator
from typing import Any, Final, NamedTuple

from sqlalchemy import ColumnElement, Select, func, select

from tallystick.services.books.queries.index_scan import PositionSpan
from tallystick.services.books.queries.periods import height_in
from tallystick.services.books.read_snapshot import ReadSnapshot

INDIVIDUAL_ENTRIES_MAX: Final = 1_024
"""Maximum number of entries read individually. Larger ranges use each chunk's lowest balance."""


class RunningTotals(NamedTuple):
    """An account's running totals in one asset."""

    number: int
    """Number of entries so far."""
    balance_minor: int
    out_minor: int
    position: int | None
    """Position of the last entry, or None if there are no entries."""

    def sent_since(self, earlier: "RunningTotals") -> int:
        """Return the amount that left the account between an earlier set of running totals and this
        one, in minor units.
        """
        return self.out_minor - earlier.out_minor


class BalancePoint(NamedTuple):
    """A balance, with the position and time of the entry that produced it."""

    balance_minor: int
    position: int
    time_ms: int


def running_totals_at(look: ReadSnapshot, account: int, asset: int, position: int) -> RunningTotals:
    """Return the account's running totals after its last entry at or before `position`."""
    entries = look.tables.entries.c
    last = look.connection.execute(
        select(
            entries.number,
            entries.balance_minor,
            entries.out_minor,
            entries.out_turns,
            entries.position,
        )
        .where(entries.account == account, entries.asset == asset, entries.position <= position)
        .order_by(entries.position.desc(), entries.side.desc())
        .limit(1)
    ).one_or_none()
    if last is None:
        return RunningTotals(0, 0, 0, None)
    out_minor = last.out_minor + (last.out_turns << 63)
    return RunningTotals(last.number, last.balance_minor, out_minor, last.position)


def lowest_balance(
    look: ReadSnapshot, account: int, asset: int, span: PositionSpan
) -> BalancePoint | None:
    """Return an account's lowest balance within a range of ledger positions, or None if it has no
    entries in that range.

    Ties go to the earliest entry.
    """
    return min(_ends(look, account, asset, span), default=None)


def sampled_balances(
    look: ReadSnapshot, account: int, asset: int, span: PositionSpan
) -> list[BalancePoint]:
    """Return a sample of an account's balances within a range of ledger positions, in ledger order.
    The sample always includes the lowest balance.

    Returns every balance if there are at most `INDIVIDUAL_ENTRIES_MAX`, and otherwise the lowest of
    each chunk.
    """
    few = (
        _entries(look, account, asset, span)
        .order_by(*_order(look))
        .limit(INDIVIDUAL_ENTRIES_MAX + 1)
    )
    rows = look.connection.execute(few).all()
    if len(rows) <= INDIVIDUAL_ENTRIES_MAX:
        return [BalancePoint(*row) for row in rows]
    inner = look.connection.execute(_stretches(look, account, asset, span)).all()
    found = {*_ends(look, account, asset, span), *(BalancePoint(*row) for row in inner)}
    # The first chunk's lowest balance may precede the span.
    return sorted((low for low in found if low.position >= span.low), key=lambda low: low.position)


def _ends(
    look: ReadSnapshot, account: int, asset: int, span: PositionSpan
) -> Iterator[BalancePoint]:
    """Yield up to three candidates for an account's lowest balance within a range of ledger
    positions.

    Minimum balances are precomputed for fixed-size chunks of entries. One candidate comes from the
    range's complete chunks, one from the entries before them and one from the entries after them.
    """
    stretches = look.tables.stretches.c
    ends = look.connection.execute(
        select(func.min(stretches.position), func.max(stretches.position)).where(
            stretches.account == account,
            stretches.asset == asset,
            stretches.position.between(span.low, span.high),
        )
    ).one()
    first, last = ends
    parts = [_entries(look, account, asset, span)]
    if first is not None:
        # The first chunk that ends in the span may start before it, and the last chunk is
        # incomplete.
        parts = [
            _entries(look, account, asset, PositionSpan(span.low, first)),
            _stretches(look, account, asset, PositionSpan(first + 1, last)),
            _entries(look, account, asset, PositionSpan(last + 1, span.high)),
        ]
    for part in parts:
        its = part.order_by(None).order_by(part.selected_columns[0], part.selected_columns[1])
        row = look.connection.execute(its.limit(1)).one_or_none()
        if row is not None:
            yield BalancePoint(*row)


def _entries(look: ReadSnapshot, account: int, asset: int, span: PositionSpan) -> Select[Any]:
    """Build the query for an account's balance after each entry in a range of ledger positions,
    with the entry's position and time.
    """
    entries = look.tables.entries.c
    time_ms = _time_of(look, entries.position)
    return select(entries.balance_minor, entries.position, time_ms).where(
        entries.account == account,
        entries.asset == asset,
        entries.position.between(span.low, span.high),
    )


def _order(look: ReadSnapshot) -> tuple[ColumnElement[int], ...]:
    entries = look.tables.entries.c
    return entries.position, entries.side


def _stretches(look: ReadSnapshot, account: int, asset: int, span: PositionSpan) -> Select[Any]:
    """Build the query for the precomputed lowest balance of each fixed-size chunk of an account's
    history.

    It selects the chunks that end within `span`, with the position and time of each lowest balance.
    """
    stretches = look.tables.stretches.c
    time_ms = _time_of(look, stretches.lowest_at)
    return (
        select(stretches.lowest_minor, stretches.lowest_at, time_ms)
        .where(
            stretches.account == account,
            stretches.asset == asset,
            stretches.position.between(span.low, span.high),
        )
        .order_by(stretches.position)
    )


def _time_of(look: ReadSnapshot, position: ColumnElement[int]) -> ColumnElement[int]:
    blocks = look.tables.blocks.c
    return select(blocks.time_ms).where(blocks.height == height_in(position)).scalar_subquery()
