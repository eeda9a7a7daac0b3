"""What each bank sent and received in each quarter of an hour, added up while blocks are written.

Quarters fit the days of every time zone, and a year of them is still quick to read. Transfers alone count as settled: what a central
bank issues is no payment among banks. Refused transactions of every kind count under their reason.
"""

from collections import defaultdict
from collections.abc import Iterable, Sequence
from typing import Any, Final, TypeAlias

from sqlalchemy import Connection, and_, bindparam, insert, select, update

from tallystick.services.books.tables import Tables

QUARTER_MS: Final = 900_000
NO_BANK: Final = -1
"""Of a payer that does not exist."""
SETTLED: Final = 0
"""Where the others have a reason."""

_SUMS: Final = ("payments", "out_minor", "in_minor", "lowest_minor", "timed", "timed_minor")


Move: TypeAlias = tuple[int, int | None, int | None, int, int, int, bool]
"""A settled transfer, or a refused transaction, as far as sums care: quarter, payer's bank, payee's bank, asset (0: none), amount in minor
units, reason (0: settled), and whether it settled by a time that the payer had named."""
Key: TypeAlias = tuple[int, int, int, int]
"""(quarter, bank, asset, reason)."""
Sums: TypeAlias = dict[Key, list[int]]
"""The other columns of a row, as `_SUMS` names them."""


Net: TypeAlias = dict[tuple[int, int, int], int]
"""(quarter, bank, asset) → received less sent."""


def add_flows(connection: Connection, tables: Tables, moves: Sequence[Move]) -> Net:
    """Add these outcomes, in ledger order, to the rows of their quarters, and return what settled of them has changed."""
    if not moves:
        return {}
    flows = tables.flows
    known = _read(connection, tables, {move[0] for move in moves})
    sums: Sums = defaultdict(lambda: [0] * len(_SUMS), {key: [*row] for key, row in known.items()})
    for move in moves:
        _add(sums, move)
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


def _add(sums: Sums, move: Move) -> None:
    quarter, payer_bank, payee_bank, asset, minor, reason, timed = move
    paid = sums[quarter, NO_BANK if payer_bank is None else payer_bank, asset, reason]
    paid[0] += 1
    paid[1] += minor
    if reason:
        return
    if timed:
        paid[4] += 1
        paid[5] += minor
    received = sums[quarter, NO_BANK if payee_bank is None else payee_bank, asset, SETTLED]
    received[2] += minor
    # After both sides, since a payment within one bank takes nothing from it.
    paid[3] = min(paid[3], paid[2] - paid[1])
