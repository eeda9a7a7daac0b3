"""Identifies a stored message outside a transaction.

A database reuses row numbers after a deletion, or after a failover that loses commits. A *message
number* therefore combines the row number with the random id of the message's file. Message numbers
sort in order of arrival.
"""

from collections.abc import Iterable
from typing import Final

from sqlalchemy import ColumnElement, Connection, Executable

from tallystick.services.database.tables.gateway import MESSAGES

_FILE_BITS: Final = 64


def build_number(row_number: int, file: int) -> int:
    """Return the message number of a row."""
    return row_number << _FILE_BITS | file


def get_row_number(number: int) -> int:
    """Return the part of a message number by which other tables refer to the message."""
    return number >> _FILE_BITS


def list_row_numbers(numbers: Iterable[int]) -> list[int]:
    """Return the distinct row numbers, in the order in which rows are locked."""
    return sorted(set(map(get_row_number, numbers)))


def select_numbers(connection: Connection, query: Executable, **values: object) -> set[int]:
    """Return the message numbers of a query that selects the columns `number` and `file`."""
    return {build_number(row.number, row.file) for row in connection.execute(query, values)}


def is_message(number: int) -> ColumnElement[bool]:
    """Return the condition that selects exactly this message."""
    row_number, file = divmod(number, 1 << _FILE_BITS)
    return (MESSAGES.c.number == row_number) & (MESSAGES.c.file == file)
