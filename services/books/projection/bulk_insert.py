"""Many rows into one table, each way as quick as its database allows: prepared INSERTs for SQLite, binary COPY for PostgreSQL."""

from collections.abc import Sequence
from functools import lru_cache
from itertools import chain
from typing import Any, Final

from sqlalchemy import Connection, Table, insert

Rows = Sequence[tuple[Any, ...]]
"""Values in the order of the table's columns."""

TOGETHER: Final = 50
"""Rows in one statement of SQLite: a third less time than one each, and far below the 32,766 values that one may have."""


def insert_rows(connection: Connection, table: Table, rows: Rows) -> None:
    """Add the rows, in the transaction that runs. It has to end if this raises: some of them may be there."""
    if not rows:
        return
    if connection.dialect.name == "sqlite":
        _insert_many(connection, table, rows)
        return
    pooled = connection.connection.dbapi_connection
    pooled.run_async(  # type: ignore[union-attr]  # SQLAlchemy's way to the driver itself
        lambda driver: driver.copy_records_to_table(table.name, records=rows)
    )


def _insert_many(connection: Connection, table: Table, rows: Rows) -> None:
    whole = len(rows) - len(rows) % TOGETHER
    if whole:
        parts = [
            tuple(chain.from_iterable(rows[at : at + TOGETHER])) for at in range(0, whole, TOGETHER)
        ]
        connection.exec_driver_sql(_statement(table, connection.dialect, TOGETHER), parts)
    if whole < len(rows):
        connection.exec_driver_sql(_statement(table, connection.dialect, 1), rows[whole:])


@lru_cache(maxsize=64)
def _statement(table: Table, dialect: Any, rows: int) -> str:
    """An INSERT of so many rows. OR FAIL: to take back half a statement alone, SQLite would copy every page that it changes."""
    one = str(insert(table).prefix_with("OR FAIL").compile(dialect=dialect))
    values = one[one.index("VALUES") + len("VALUES") :]
    return ",".join([one, *[values] * (rows - 1)])
