"""Bulk inserts write either all rows or none."""

import pytest
from sqlalchemy import Connection, select

from tallystick.services.database.tables.ledger import define_generation_tables
from tallystick.services.sql.bulk_insert import ROWS_PER_STATEMENT, insert_rows
from tallystick.services.sql.connections import Database

TABLES = define_generation_tables(7)


def make_rows(first: int, count: int) -> list[tuple[int, int, bytes]]:
    return [(number, 0, b"change %d" % number) for number in range(first, first + count)]


def read_rows(connection: Connection) -> list[tuple[int, int, bytes]]:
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
async def test_any_number_of_rows_round_trips(database: Database, count: int) -> None:
    await database.write(TABLES.metadata.create_all)
    await database.write(insert_rows, TABLES.changes, make_rows(1, count))
    assert await database.read(read_rows) == make_rows(1, count)


async def test_duplicate_row_rolls_back_whole_insert(database: Database) -> None:
    await database.write(TABLES.metadata.create_all)
    await database.write(insert_rows, TABLES.changes, make_rows(1, 5))
    with_duplicate = make_rows(6, 2 * ROWS_PER_STATEMENT) + make_rows(5, 1)
    with pytest.raises(Exception, match=r"(?i)unique"):
        await database.write(insert_rows, TABLES.changes, with_duplicate)
    assert await database.read(read_rows) == make_rows(1, 5)
