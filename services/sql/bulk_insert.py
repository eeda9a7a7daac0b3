"""Bulk writes. Inserts use multi-row statements for SQLite and binary COPY for PostgreSQL."""

from collections.abc import Mapping, Sequence
from functools import lru_cache
from itertools import chain
from typing import Any, Final

from msgspec import Struct
from msgspec.structs import astuple
from sqlalchemy import Connection, Insert, Table, Update, bindparam, insert, update
from sqlalchemy.dialects import sqlite

from tallystick.common.errors import invariant

Row = tuple[Any, ...]
"""Values in the order of the table's columns."""

ROWS_PER_STATEMENT: Final = 50
"""Rows per SQLite statement. A third faster than single rows, and far below the 32,766-value
limit.
"""
BULK_ROWS_MIN: Final = 200
"""For fewer rows, COPY is not worth its additional round trips."""


def build_row(table: Table, **values: object) -> Row:
    """Return a row from its values by column name. An omitted column is NULL."""
    row = tuple([values.pop(name, None) for name in _list_columns(table)])
    invariant(not values, "a value has no column")
    return row


def insert_row(connection: Connection, table: Table, **values: object) -> None:
    """Insert one row, as `build_row` builds it."""
    insert_rows(connection, table, [build_row(table, **values)])


def insert_structs(connection: Connection, table: Table, rows: Sequence[Struct]) -> None:
    """Insert structs of one type, whose fields are the table's columns."""
    if rows:
        invariant(rows[0].__struct_fields__ == _list_columns(table), "fields differ from columns")
        insert_rows(connection, table, list(map(astuple, rows)))


def insert_mappings(
    connection: Connection, table: Table, rows: Sequence[Mapping[str, Any]]
) -> None:
    """Insert any number of rows that name every column, after the transaction's first statement."""
    if len(rows) >= BULK_ROWS_MIN:
        names = _list_columns(table)
        insert_rows(connection, table, [tuple([row[name] for name in names]) for row in rows])
    elif rows:
        connection.execute(_build_insert(table), rows)


def insert_rows(connection: Connection, table: Table, rows: Sequence[Row]) -> None:
    """Insert rows in the current transaction. On error, the caller must roll back the partial
    insert.
    """
    if not rows:
        return
    if connection.dialect.name == "sqlite":
        _insert_sqlite_rows(connection, table, rows)
        return
    pooled = connection.connection.dbapi_connection
    pooled.run_async(  # type: ignore[union-attr]  # SQLAlchemy's way to the driver itself
        lambda driver: driver.copy_records_to_table(
            table.name, records=rows, columns=table.c.keys()
        )
    )


@lru_cache(maxsize=8)
def build_row_update(table: Table, key_columns: tuple[str, ...]) -> Update:
    """Return an UPDATE that takes the key as parameters `its_COLUMN`, and sets the others."""
    return update(table).filter_by(**{name: bindparam(f"its_{name}") for name in key_columns})


@lru_cache(maxsize=64)
def _build_insert(table: Table) -> Insert:
    return insert(table)


@lru_cache(maxsize=64)
def _list_columns(table: Table) -> tuple[str, ...]:
    return tuple(table.c.keys())


def _insert_sqlite_rows(connection: Connection, table: Table, rows: Sequence[Row]) -> None:
    """Insert full batches with a multi-row statement, and the remaining rows one by one."""
    batched_count = len(rows) - len(rows) % ROWS_PER_STATEMENT
    if batched_count:
        batches = [
            tuple(chain.from_iterable(rows[start : start + ROWS_PER_STATEMENT]))
            for start in range(0, batched_count, ROWS_PER_STATEMENT)
        ]
        connection.exec_driver_sql(_build_insert_statement(table, ROWS_PER_STATEMENT), batches)
    if batched_count < len(rows):
        connection.exec_driver_sql(_build_insert_statement(table, 1), rows[batched_count:])


@lru_cache(maxsize=64)
def _build_insert_statement(table: Table, row_count: int) -> str:
    """Return an INSERT statement for `row_count` rows.

    It uses OR FAIL, because SQLite would otherwise copy every changed page to allow a statement
    rollback.
    """
    single_row_sql = str(insert(table).prefix_with("OR FAIL").compile(dialect=sqlite.dialect()))
    values = single_row_sql[single_row_sql.index("VALUES") + len("VALUES") :]
    return ",".join([single_row_sql, *[values] * (row_count - 1)])
