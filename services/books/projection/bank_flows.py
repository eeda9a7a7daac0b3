"""Maintains each bank's totals sent and received per 15-minute interval as blocks are written.

These intervals align with midnight in every time zone, and a year of them is still fast to read.
Each leg counts as one payment. Issuances and redemptions are not interbank payments. Rejected
transactions of every kind, except markers, are counted under their reason.
"""

from collections import defaultdict
from collections.abc import Iterable, Sequence
from typing import Any, Final, NamedTuple, TypeAlias

from sqlalchemy import Connection, and_, bindparam, insert, select, update

from tallystick.services.books.shard import Shard
from tallystick.services.books.tables import Tables

QUARTER_MS: Final = 900_000
NO_BANK: Final = -1
"""The bank id used for a payer that does not exist."""
SETTLED: Final = 0
"""The `reason` value of settled payments."""

INTRADAY_MS: Final = 23 * 3_600_000
"""A deadline is intraday if it is less than this long after the payment became due. The 24 hours
for which the gateway and the SDK queue a payment by default are an expiry, not a deadline.
"""

_SUMS: Final = ("payments", "out_minor", "in_minor", "lowest_minor", "timed", "timed_minor")


Move: TypeAlias = tuple[int, int | None, int | None, int, int, int, bool]
"""The fields of a settled transfer or a rejected transaction that the totals need.

They are: interval, payer's bank, payee's bank, asset (0: none), amount in minor units, reason (0:
settled), and whether it is a time-specific obligation.
"""
Key: TypeAlias = tuple[int, int, int, int]
"""Primary key of a `flows` row: (interval, bank, asset, reason)."""
Sums: TypeAlias = dict[Key, list[int]]
"""The value columns of each row, in the order of `_SUMS`."""


Net: TypeAlias = dict[tuple[int, int, int], int]
"""Maps (interval, bank, asset) to the amount received minus the amount sent."""


class NettingPass(NamedTuple):
    """Queued payments that settled as one step, so that only their net amounts used liquidity."""

    quarter: int
    moves: list[Move]


def add_flows(
    connection: Connection, tables: Tables, moves: Sequence[Move | NettingPass], shard: Shard = None
) -> Net:
    """Add payment outcomes to each bank's sent and received totals per 15-minute interval. Return
    the net balance changes that the settled payments caused.

    `moves` must be in ledger order. A shard stores only its own banks' totals.
    """
    if not moves:
        return {}
    flows = tables.flows
    known = _read(connection, tables, {move[0] for move in moves})
    sums: Sums = defaultdict(lambda: [0] * len(_SUMS), {key: [*row] for key, row in known.items()})
    for move in moves:
        if isinstance(move, NettingPass):
            _add_pass(sums, move)
        else:
            _add(sums, move)
    if shard is not None:
        sums = {key: row for key, row in sums.items() if key[1] in shard}
    keys = ("quarter", "bank", "asset", "reason")
    changed = [
        dict(zip((f"its_{name}" for name in keys), key, strict=True))
        | dict(zip(_SUMS, row, strict=True))
        for key, row in sums.items()
        if key in known and row != known[key]
    ]
    new = [
        dict(zip((*keys, *_SUMS), (*key, *row), strict=True))
        for key, row in sums.items()
        if key not in known
    ]
    if changed:
        here = and_(*(flows.c[name] == bindparam(f"its_{name}") for name in keys))
        values: dict[str, Any] = {name: bindparam(name) for name in _SUMS}
        connection.execute(update(flows).where(here).values(values), changed)
    if new:
        connection.execute(insert(flows), new)
    return {
        key[:3]: row[2] - row[1] - _net(known.get(key))
        for key, row in sums.items()
        if key[3] == SETTLED
    }


def _net(row: list[int] | None) -> int:
    return 0 if row is None else row[2] - row[1]


def _read(connection: Connection, tables: Tables, quarters: Iterable[int]) -> Sums:
    flows = tables.flows
    rows: Iterable[Any] = connection.execute(
        select(flows).where(flows.c.quarter.in_(sorted(quarters)))
    )
    return {
        (row.quarter, row.bank, row.asset, row.reason): [getattr(row, name) for name in _SUMS]
        for row in rows
    }


def _add_pass(sums: Sums, netted: NettingPass) -> None:
    keys = {(netted.quarter, move[1] or 0, move[3], SETTLED) for move in netted.moves}
    lowest = {key: sums[key][3] for key in keys}
    for move in netted.moves:
        _add(sums, move)
    for key, before in lowest.items():
        sums[key][3] = min(before, _net(sums[key]))


def _add(sums: Sums, move: Move) -> None:
    quarter, payer_bank, payee_bank, asset, minor, reason, timed = move
    paid = sums[quarter, NO_BANK if payer_bank is None else payer_bank, asset, reason]
    paid[0] += 1
    paid[1] += minor
    if timed:
        paid[4] += 1
        paid[5] += minor
    if reason:
        return
    received = sums[quarter, NO_BANK if payee_bank is None else payee_bank, asset, SETTLED]
    received[2] += minor
    # Update the low point after both sides, because a payment within one bank uses no liquidity.
    paid[3] = min(paid[3], paid[2] - paid[1])


def has_intraday_deadline(settle_by_ms: int, due_ms: int) -> bool:
    """Return whether an interbank payment is a time-specific obligation (BCBS 248).

    `due_ms` is the time of its first outcome, or its earliest time if that is later.
    """
    return settle_by_ms != 0 and settle_by_ms - due_ms < INTRADAY_MS
