"""Finds what a bank without a `bank.toml` lacks to have its incoming payments screened.

The queries use only columns that every release with screening has.
"""

from typing import Final

from sqlalchemy import ColumnElement, Connection, Table, exists, inspect, select

from tallystick.services.compliance.screening.signed_log import read_policy
from tallystick.services.database.tables.screening import LISTS, PROGRESS

_NOT_SCREENED: Final = (
    "No fraud service screens this bank's payments against a sanctions list, so no incoming "
    "payment will reach your hub. Import a list with `tallystick fraud screening import`, and "
    "start `tallystick fraud run` with the other services."
)
_NOT_SIGNED: Final = (
    "The bank's screening decisions are not signed, so no clearance counts. After the migration "
    "and before you start the services, run `tallystick fraud screening set-reviewers`. It starts "
    "the signed log, and takes over the cleared hits."
)


def describe_screening_gaps(connection: Connection, bank: int) -> list[str]:
    """Return one paragraph for each gap, with its remedy."""

    def has_row(table: Table, *conditions: ColumnElement[bool]) -> bool:
        query = select(exists().where(table.c.bank == bank, *conditions))
        return inspect(connection).has_table(table.name) and bool(connection.scalar(query))

    is_screened = has_row(LISTS, LISTS.c.ended_ms.is_(None)) and has_row(PROGRESS)
    gaps = [] if is_screened else [_NOT_SCREENED]
    return gaps if read_policy(connection, bank).is_started else [*gaps, _NOT_SIGNED]
