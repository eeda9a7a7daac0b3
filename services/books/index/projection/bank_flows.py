"""Maintains each bank's totals sent and received per 15-minute interval as blocks are written.

These intervals align with midnight in every time zone, and a year of them is still fast to read.
Each leg counts as one payment. Issuances and redemptions are not interbank payments. Rejected
transactions of every kind, except markers, are counted under their reason.
"""

from collections import defaultdict
from collections.abc import Iterable, Sequence
from functools import lru_cache
from typing import Any, Final, NamedTuple, TypeAlias

from msgspec import Struct
from msgspec.structs import astuple
from sqlalchemy import Connection, Select, Table, bindparam, insert, select

from tallystick.services.database.shard import Shard
from tallystick.services.database.tables.ledger import SETTLED, Tables
from tallystick.services.sql.bulk_insert import build_row_update

NO_BANK: Final = -1
"""The bank id used for a payer that does not exist."""

INTRADAY_MS: Final = 23 * 3_600_000
"""A deadline is intraday if it is less than this long after the payment became due. The 24 hours
for which the gateway and the SDK queue a payment by default are an expiry, not a deadline.
"""

_KEY_COLUMNS: Final = ("quarter", "bank", "asset", "reason")
_SUM_COLUMNS: Final = ("payments", "out_minor", "in_minor", "lowest_minor", "timed", "timed_minor")
_PAYMENTS, _SENT, _RECEIVED, _LOWEST, _TIMED_PAYMENTS, _TIMED_AMOUNT = range(len(_SUM_COLUMNS))


class Move(Struct, gc=False):
    """The fields of a settled transfer or a rejected transaction that the totals need."""

    quarter: int
    payer_bank: int | None
    payee_bank: int | None
    asset: int
    amount_minor: int
    reason: int
    is_time_critical: bool


FlowKey: TypeAlias = tuple[int, int, int, int]
"""Primary key of a `flows` row: (interval, bank, asset, reason)."""
FlowSums: TypeAlias = dict[FlowKey, list[int]]
"""The value columns of each row, in the order of `_SUM_COLUMNS`."""


NetChanges: TypeAlias = dict[tuple[int, int, int], int]
"""Maps (interval, bank, asset) to the amount received minus the amount sent."""


class NettingPass(NamedTuple):
    """Queued payments that settled as one step, so that only their net amounts used liquidity."""

    quarter: int
    moves: list[Move]


def add_flows(
    connection: Connection, tables: Tables, moves: Sequence[Move | NettingPass], shard: Shard = None
) -> NetChanges:
    """Add payment outcomes to each bank's sent and received totals per 15-minute interval. Return
    the net balance changes that the settled payments caused.

    `moves` must be in ledger order. A shard stores only its own banks' totals.
    """
    if not moves:
        return {}
    stored_sums = _read_flows(connection, tables, {move.quarter for move in moves})
    sums: FlowSums = defaultdict(lambda: [0] * len(_SUM_COLUMNS))
    sums.update({key: list(row) for key, row in stored_sums.items()})
    for move in moves:
        if isinstance(move, NettingPass):
            _add_netting_pass(sums, move)
        else:
            _add_payment_to_flows(sums, move)
    if shard is not None:
        sums = {key: row for key, row in sums.items() if key[1] in shard}
    _write_flows(connection, tables, sums, stored_sums)
    net_changes = {}
    for key, row in sums.items():
        quarter, bank, asset, reason = key
        if reason == SETTLED:
            net_changes[quarter, bank, asset] = _net_amount(row) - _net_amount(stored_sums.get(key))
    return net_changes


def _write_flows(
    connection: Connection, tables: Tables, sums: FlowSums, stored_sums: FlowSums
) -> None:
    """Update the rows whose sums differ from the stored ones, and insert the new rows."""
    flows = tables.flows
    updated_rows = [
        dict(zip((f"its_{name}" for name in _KEY_COLUMNS), key, strict=True))
        | dict(zip(_SUM_COLUMNS, row, strict=True))
        for key, row in sums.items()
        if key in stored_sums and row != stored_sums[key]
    ]
    new_rows = [
        dict(zip((*_KEY_COLUMNS, *_SUM_COLUMNS), (*key, *row), strict=True))
        for key, row in sums.items()
        if key not in stored_sums
    ]
    if updated_rows:
        connection.execute(build_row_update(flows, _KEY_COLUMNS), updated_rows)
    if new_rows:
        connection.execute(insert(flows), new_rows)


def _net_amount(row: list[int] | None) -> int:
    return 0 if row is None else row[_RECEIVED] - row[_SENT]


@lru_cache(maxsize=2)
def _select_flows(flows: Table) -> Select[*tuple[Any, ...]]:
    return select(flows).where(flows.c.quarter.in_(bindparam("quarters", expanding=True)))


def _read_flows(connection: Connection, tables: Tables, quarters: Iterable[int]) -> FlowSums:
    rows = connection.execute(_select_flows(tables.flows), {"quarters": sorted(quarters)})
    return {
        (row.quarter, row.bank, row.asset, row.reason): [
            getattr(row, name) for name in _SUM_COLUMNS
        ]
        for row in rows
    }


def _add_netting_pass(sums: FlowSums, netting_pass: NettingPass) -> None:
    keys = {
        (move.quarter, move.payer_bank or 0, move.asset, SETTLED) for move in netting_pass.moves
    }
    lowest_before = {key: sums[key][_LOWEST] for key in keys}
    for move in netting_pass.moves:
        _add_payment_to_flows(sums, move)
    for key, previous_low in lowest_before.items():
        sums[key][_LOWEST] = min(previous_low, _net_amount(sums[key]))


def _add_payment_to_flows(sums: FlowSums, move: Move) -> None:
    """Add one payment to the totals of the payer's bank and, if it settled, of the payee's."""
    quarter, payer_bank, payee_bank, asset, amount_minor, reason, has_deadline = astuple(move)
    payer_sums = sums[quarter, NO_BANK if payer_bank is None else payer_bank, asset, reason]
    payer_sums[_PAYMENTS] += 1
    payer_sums[_SENT] += amount_minor
    if has_deadline:
        payer_sums[_TIMED_PAYMENTS] += 1
        payer_sums[_TIMED_AMOUNT] += amount_minor
    if reason:
        return
    payee_sums = sums[quarter, NO_BANK if payee_bank is None else payee_bank, asset, SETTLED]
    payee_sums[_RECEIVED] += amount_minor
    # Update the low point after both sides, because a payment within one bank uses no liquidity.
    if (net_minor := payer_sums[_RECEIVED] - payer_sums[_SENT]) < payer_sums[_LOWEST]:
        payer_sums[_LOWEST] = net_minor


def has_intraday_deadline(settle_by_ms: int, due_ms: int) -> bool:
    """Return whether an interbank payment is a time-specific obligation (BCBS 248).

    `due_ms` is the time of its first outcome, or its earliest time if that is later.
    """
    return settle_by_ms != 0 and settle_by_ms - due_ms < INTRADAY_MS
