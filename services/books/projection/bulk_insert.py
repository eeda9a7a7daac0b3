"""Bulk inserts, using multi-row INSERT statements for SQLite and binary COPY for PostgreSQL."""

from collections.abc import Sequence
from functools import lru_cache
from itertools import chain
from typing import Any, Final

from sqlalchemy import Connection, Table, insert

Rows = Sequence[tuple[Any, ...]]
"""Rows whose values are in the order of the table's columns."""

ROWS_PER_STATEMENT: Final = 50
"""Rows per SQLite statement. A third faster than single rows, and far below the 32,766-value
limit.
"""


def insert_rows(connection: Connection, table: Table, rows: Rows) -> None:
    """Insert rows in the current transaction. On error, the caller must roll back the partial
    insert.
    """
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
    whole = len(rows) - len(rows) % ROWS_PER_STATEMENT
    if whole:
        parts = [
            tuple(chain.from_iterable(rows[at : at + ROWS_PER_STATEMENT]))
            for at in range(0, whole, ROWS_PER_STATEMENT)
        ]
        connection.exec_driver_sql(_statement(table, connection.dialect, ROWS_PER_STATEMENT), parts)
    if whole < len(rows):
        connection.exec_driver_sql(_statement(table, connection.dialect, 1), rows[whole:])


@lru_cache(maxsize=64)
def _statement(table: Table, dialect: Any, rows: int) -> str:
    """Return an INSERT statement for `rows` rows.

    It uses OR FAIL, because SQLite would otherwise copy every changed page to allow a statement
    rollback.
    """
    one = str(insert(table).prefix_with("OR FAIL").compile(dialect=dialect))
    values = one[one.index("VALUES") + len("VALUES") :]
    return ",".join([one, *[values] * (rows - 1)])
