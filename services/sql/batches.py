"""Splits long lists of values, because databases limit the parameters of a statement."""

from collections.abc import Iterable, Iterator
from itertools import islice
from typing import Any, Final, TypeVar

from sqlalchemy import ColumnElement, Connection, bindparam, func, select

T = TypeVar("T")

VALUES_PER_QUERY_MAX: Final = 1_000
"""Maximum number of values in one SQL condition."""
SCAN_SETTINGS: Final = "enable_seqscan", "enable_hashjoin", "enable_mergejoin"
"""The PostgreSQL settings that allow a plan to read a whole table."""


def batched(values: Iterable[T]) -> Iterator[list[T]]:
    """Split values into batches that are small enough for one SQL condition in any database."""
    iterator = iter(values)
    while batch := list(islice(iterator, VALUES_PER_QUERY_MAX)):
        yield batch


def prefer_index_lookups(connection: Connection) -> None:
    """Make PostgreSQL look up each value of a batch in an index, for the rest of the transaction.

    It would scan a table that has outgrown its statistics once for every batch.
    """
    if connection.dialect.name == "postgresql":
        changes = (func.set_config(name, "off", True) for name in SCAN_SETTINGS)
        connection.execute(select(*changes))


def find_present(
    connection: Connection,
    column: ColumnElement[Any],
    values: Iterable[T],
    *conditions: ColumnElement[bool],
) -> set[T]:
    """Return the values that an indexed column has in a row that meets the conditions."""
    is_listed = column.in_(bindparam("values", expanding=True))
    query = select(column).where(is_listed, *conditions).distinct()
    return {
        value
        for batch in batched(values)
        for value in connection.scalars(query, {"values": batch}).all()
    }
