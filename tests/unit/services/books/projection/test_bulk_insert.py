"""Bulk inserts write either all rows or none."""

import pytest
from sqlalchemy import Connection, select

from tallystick.services.books.database import Database
from tallystick.services.books.projection.bulk_insert import ROWS_PER_STATEMENT, insert_rows
from tallystick.services.books.tables import tables_of

TABLES = tables_of(7)


def rows_of(first: int, count: int) -> list[tuple[int, int, bytes]]:
    return [(number, 0, b"change %d" % number) for number in range(first, first + count)]


def written(connection: Connection) -> list[tuple[int, int, bytes]]:
    return [tuple(row) for row in connection.execute(select(TABLES.changes).order_by("position"))]


@pytest.mark.parametrize(
    "count",
    [
        0,
        1,
        ROWS_PER_STATEMENT - 1,
        ROWS_PER_STATEMENT,
        ROWS_PER_STATEMENT + 1,
        3 * ROWS_PER_STATEMENT + 2,
    ],
)
async def test_any_number_of_rows_comes_out_as_it_went_in(database: Database, count: int) -> None:
    await database.write(TABLES.metadata.create_all)
    await database.write(insert_rows, TABLES.changes, rows_of(1, count))
    assert await database.read(written) == rows_of(1, count)


async def test_a_row_that_is_there_already_takes_all_the_others_back(database: Database) -> None:
    await database.write(TABLES.metadata.create_all)
    await database.write(insert_rows, TABLES.changes, rows_of(1, 5))
    doubled = rows_of(6, 2 * ROWS_PER_STATEMENT) + rows_of(5, 1)
    with pytest.raises(Exception, match=r"(?i)unique"):
        await database.write(insert_rows, TABLES.changes, doubled)
    assert await database.read(written) == rows_of(1, 5)
