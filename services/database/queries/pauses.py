"""Finds the pending payments that a sanctions hit has paused."""

from collections.abc import Iterable

from sqlalchemy import Connection, select

from tallystick.services.database.tables.ledger import Tables
from tallystick.services.sql.batches import batched


def load_pauses(
    connection: Connection, tables: Tables, targets: Iterable[bytes]
) -> dict[bytes, bool]:
    """Return True for each of these payments that is paused, and omit the others."""
    column = tables.pending.pauses.c.target
    return {
        target: True
        for batch in batched(list(targets))
        for target in connection.scalars(select(column).where(column.in_(batch)))
    }
