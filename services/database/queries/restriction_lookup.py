"""Finds and adds up an account's restrictions in the database, because it can have 100,000."""

from collections.abc import Collection
from typing import NamedTuple

from sqlalchemy import ColumnElement, Connection, Table, func, literal_column, select

from tallystick.services.database.tables.ledger import Tables


class RestrictionGroup(NamedTuple):
    """The bank's or the authority's restrictions in one asset, or in none."""

    by_authority: bool
    asset: str
    entries: int
    amount_minor: int


def reference_condition(
    table: Table, bank: int, subject: bytes, references: Collection[bytes]
) -> ColumnElement[bool]:
    """Return a SQL condition for the versions of a subject's restrictions with these references."""
    is_own = table.c.bank + 0 == bank  # with that index, SQLite would visit all the bank's rows
    return (table.c.subject == subject) & table.c.reference.in_(references) & is_own


def sum_restrictions(
    connection: Connection, tables: Tables, account: bytes, position: int | None = None
) -> list[RestrictionGroup]:
    """Return the number and the blocked amount of an account's restrictions in force, now or after
    a ledger position.
    """
    columns = tables.controls.restrictions.c
    keys = columns.by_authority, columns.asset
    # A reviewer can block any amount, and SQLite fails on a sum beyond 64 bits.
    high_sum = func.sum(columns.amount_minor.op(">>")(literal_column("32")))
    low_sum = func.sum(columns.amount_minor % 2**32)
    query = select(*keys, func.count(), high_sum, low_sum).group_by(*keys)
    is_in_force: ColumnElement[bool] = columns.ended.is_(None)
    if position is not None:  # `+ 0` keeps the database from walking all accounts' rows
        is_in_force = (columns.position + 0 <= position) & (
            is_in_force | (columns.ended > position)
        )
    query = query.where(columns.subject == account, is_in_force, columns.flags != 0)
    return [
        RestrictionGroup(by_authority, asset, entries, (int(high) << 32) + int(low))
        for by_authority, asset, entries, high, low in connection.execute(query)
    ]
