"""Queries for an account's running totals at any position, and its lowest balance in a range.

Both cost about the same for a day as for a year. Each entry stores running totals (entry count and
cumulative outflow), so a period's totals are the difference between two rows. The `stretches` table
stores the lowest balance of each fixed-size chunk of entries.
"""

from collections.abc import Iterator
from functools import lru_cache
from typing import Any, Final, NamedTuple

from sqlalchemy import ColumnElement, Executable, Select, Table, bindparam, func, select

from tallystick.services.database.queries.index_scan import PositionSpan
from tallystick.services.database.queries.periods import height_expression
from tallystick.services.database.read_snapshot import ReadSnapshot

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


class BalancePoint(NamedTuple):
    """A balance, with the position and time of the entry that produced it."""

    balance_minor: int
    position: int
    time_ms: int


def fetch_running_totals(
    snapshot: ReadSnapshot, account: int, asset: int, position: int
) -> RunningTotals:
    """Return the account's running totals after its last entry at or before `position`."""
    values = {"account": account, "asset": asset, "position": position}
    query = _select_running_totals(snapshot.tables.entries)
    row = snapshot.connection.execute(query, values).one_or_none()
    if row is None:
        return RunningTotals(number=0, balance_minor=0, out_minor=0, position=None)
    # The total outflow can exceed a signed 64-bit column, so it is stored in two parts.
    out_minor = row.out_minor + (row.out_turns << 63)
    return RunningTotals(row.number, row.balance_minor, out_minor, row.position)


@lru_cache(maxsize=2)
def _select_running_totals(entries: Table) -> Executable:
    return (
        select(*entries.c["number", "balance_minor", "out_minor", "out_turns", "position"])
        .filter_by(account=bindparam("account"), asset=bindparam("asset"))
        .where(entries.c.position <= bindparam("position"))
        .order_by(entries.c.position.desc(), entries.c.side.desc())
        .limit(1)
    )


def find_lowest_balance(
    snapshot: ReadSnapshot, account: int, asset: int, span: PositionSpan
) -> BalancePoint | None:
    """Return an account's lowest balance within a range of ledger positions, or None if it has no
    entries in that range.

    Ties go to the earliest entry.
    """
    return min(_iter_min_balance_candidates(snapshot, account, asset, span), default=None)


def sample_balances(
    snapshot: ReadSnapshot, account: int, asset: int, span: PositionSpan
) -> list[BalancePoint]:
    """Return a sample of an account's balances within a range of ledger positions, in ledger order.
    The sample always includes the lowest balance.

    Returns every balance if there are at most `INDIVIDUAL_ENTRIES_MAX`, and otherwise the lowest of
    each chunk.
    """
    query = (
        _select_entry_balances(snapshot, account, asset, span)
        .order_by(*snapshot.tables.entries.c["position", "side"])
        .limit(INDIVIDUAL_ENTRIES_MAX + 1)
    )
    rows = snapshot.connection.execute(query).all()
    if len(rows) <= INDIVIDUAL_ENTRIES_MAX:
        return [BalancePoint(*row) for row in rows]
    chunk_rows = snapshot.connection.execute(
        _select_chunk_minimums(snapshot, account, asset, span)
    ).all()
    points = {
        *_iter_min_balance_candidates(snapshot, account, asset, span),
        *(BalancePoint(*row) for row in chunk_rows),
    }
    # The first chunk's lowest balance may precede the span.
    return sorted(
        (point for point in points if point.position >= span.low), key=lambda point: point.position
    )


def _iter_min_balance_candidates(
    snapshot: ReadSnapshot, account: int, asset: int, span: PositionSpan
) -> Iterator[BalancePoint]:
    """Yield up to three candidates for an account's lowest balance within a range of ledger
    positions.

    Minimum balances are precomputed for fixed-size chunks of entries. One candidate comes from the
    range's complete chunks, one from the entries before them and one from the entries after them.
    """
    chunks = snapshot.tables.stretches.c
    bounds_row = snapshot.connection.execute(
        select(func.min(chunks.position), func.max(chunks.position)).where(
            chunks.account == account,
            chunks.asset == asset,
            chunks.position.between(span.low, span.high),
        )
    ).one()
    first_end, last_end = bounds_row
    queries = [_select_entry_balances(snapshot, account, asset, span)]
    if first_end is not None:
        # The first chunk that ends in the span may start before it, and the last chunk is
        # incomplete.
        queries = [
            _select_entry_balances(snapshot, account, asset, PositionSpan(span.low, first_end)),
            _select_chunk_minimums(snapshot, account, asset, PositionSpan(first_end + 1, last_end)),
            _select_entry_balances(snapshot, account, asset, PositionSpan(last_end + 1, span.high)),
        ]
    for query in queries:
        balance, position, _time_ms = query.selected_columns
        lowest_query = query.order_by(None).order_by(balance, position)
        row = snapshot.connection.execute(lowest_query.limit(1)).one_or_none()
        if row is not None:
            yield BalancePoint(*row)


def _select_entry_balances(
    snapshot: ReadSnapshot, account: int, asset: int, span: PositionSpan
) -> Select[*tuple[Any, ...]]:
    """Build the query for the balance, position and time of each entry in `span`."""
    entries = snapshot.tables.entries.c
    time_ms = _select_block_time(snapshot, entries.position)
    return select(entries.balance_minor, entries.position, time_ms).where(
        entries.account == account,
        entries.asset == asset,
        entries.position.between(span.low, span.high),
    )


def _select_chunk_minimums(
    snapshot: ReadSnapshot, account: int, asset: int, span: PositionSpan
) -> Select[*tuple[Any, ...]]:
    """Build the query for the lowest balance of each chunk that ends within `span`."""
    chunks = snapshot.tables.stretches.c
    time_ms = _select_block_time(snapshot, chunks.lowest_at)
    return (
        select(chunks.lowest_minor, chunks.lowest_at, time_ms)
        .where(
            chunks.account == account,
            chunks.asset == asset,
            chunks.position.between(span.low, span.high),
        )
        .order_by(chunks.position)
    )


def _select_block_time(snapshot: ReadSnapshot, position: ColumnElement[int]) -> ColumnElement[int]:
    blocks = snapshot.tables.blocks.c
    return (
        select(blocks.time_ms).where(blocks.height == height_expression(position)).scalar_subquery()
    )
