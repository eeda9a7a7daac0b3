"""Common statements that are built only once. Building a small query costs more than running it."""

from collections.abc import Collection, Sequence
from functools import lru_cache
from typing import Any

from sqlalchemy import Connection, Executable, Row, Table, bindparam, select


def read_rows(
    connection: Connection, table: Table, columns: tuple[str, ...], keys: Collection[object]
) -> Sequence[Row[*tuple[Any, ...]]]:
    """Return these columns of the rows in which the first of them has one of `keys`."""
    if not keys:
        return ()
    return connection.execute(_select_rows(table, columns), {"keys": list(keys)}).all()


@lru_cache(maxsize=64)
def _select_rows(table: Table, columns: tuple[str, ...]) -> Executable:
    has_key = table.c[columns[0]].in_(bindparam("keys", expanding=True))
    return select(*table.c[columns]).where(has_key)
