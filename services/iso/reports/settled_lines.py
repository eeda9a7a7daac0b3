"""Reads the settled entries of all of a bank's accounts, with statements that are built once.

This is `queries.payments.list_entries` without filters, for a reader that follows every block.
"""

from collections.abc import Callable
from typing import Final, NamedTuple

from msgspec import defstruct
from sqlalchemy import Executable, Table, bindparam, select, union_all

from tallystick.services.database.queries.index_ranges import (
    PAYEE,
    PAYER,
    bank_condition,
    payment_side_index_range,
    settled_condition,
)
from tallystick.services.database.queries.row_mapping import build_history_lines
from tallystick.services.database.read_snapshot import ReadSnapshot
from tallystick.services.database.shard_access import require_viewer_on_shard
from tallystick.services.database.view_models import Line
from tallystick.services.database.visibility import Viewer

PAGE_ROWS: Final = 1_000
"""Number of the ledger's rows, of any bank and kind, after which a page ends."""


class _Statements(NamedTuple):
    page_end: Executable
    rows: Executable
    row_type: Callable[..., object]
    """Has the columns of `rows`. A line reads 40 fields, which is five times as slow in a `Row`."""


class SettledLines:
    """Reads the lines that one bank's viewer may see."""

    def __init__(self) -> None:
        self._statements: dict[Table, _Statements] = {}

    def read_page(
        self, snapshot: ReadSnapshot, viewer: Viewer, first: int, last: int
    ) -> tuple[tuple[Line, ...], int]:
        """Return the lines from position `first` on, and the position up to which they are
        complete, which is at most `last`.
        """
        require_viewer_on_shard(snapshot, viewer)
        connection, payments = snapshot.connection, snapshot.tables.payments
        if (statements := self._statements.get(payments)) is None:
            statements = _build_statements(snapshot, viewer.bank or 0)
            self._statements = {payments: statements}
        span = {"first": first, "last": last}
        end = span["last"] = connection.scalar(statements.page_end, span) or last
        rows = [
            statements.row_type(*row) for row in connection.execute(statements.rows, span).all()
        ]
        return build_history_lines(snapshot, viewer, rows) if rows else (), end


def _build_statements(snapshot: ReadSnapshot, bank: int) -> _Statements:
    """Build the queries for the end of a page and for its rows."""
    payments = snapshot.tables.payments.c
    in_span = payments.position.between(bindparam("first"), bindparam("last"))
    positions = select(payments.position).where(in_span).order_by(payments.position)
    sides = []
    for side, account in (PAYER, payments.payer), (PAYEE, payments.payee):
        conditions = in_span, settled_condition(snapshot), bank_condition(snapshot, account, bank)
        sides.append(payment_side_index_range(snapshot, side, (), conditions).statement)
    rows = union_all(*sides).subquery()
    return _Statements(
        positions.offset(PAGE_ROWS - 1).limit(1),
        select(rows).order_by(rows.c.position, rows.c.leg, rows.c.side),
        defstruct("EntryRow", map(str, rows.c.keys()), gc=False),
    )
