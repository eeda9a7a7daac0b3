"""Stores dispositions: each institution's decision on whether a flagged payment was fraud.

Models are trained on them. Other modules decide who may see an alert or record a disposition.
"""

from typing import Final, NamedTuple

from sqlalchemy import Connection, delete, insert, inspect, select

from tallystick.services.database.tables.fraud import SUPERVISOR, VERDICT_HISTORY, VERDICTS
from tallystick.services.database.visibility import Viewer

AUTHOR_MAX: Final = 160
"""Width of the `author` column, in characters."""


class DispositionRecord(NamedTuple):
    """One institution's latest disposition of one payment."""

    position: int
    house: int
    """The payer's bank, or `SUPERVISOR`."""
    is_fraud: bool


def has_fraud_tables(connection: Connection) -> bool:
    """Return whether the database has the fraud tables. A database from an earlier release does
    not.
    """
    return inspect(connection).has_table(VERDICTS.name)


def viewer_institution(viewer: Viewer) -> int | None:
    """Return the viewer's institution: `SUPERVISOR`, their bank's id, or None if they have neither
    role.
    """
    return SUPERVISOR if viewer.everything else viewer.bank


def list_dispositions(connection: Connection) -> list[DispositionRecord]:
    """Return all dispositions in ledger order, with the supervisor's before the bank's."""
    if not has_fraud_tables(connection):
        return []
    columns = VERDICTS.c
    query = select(columns.position, columns.house, columns.is_fraud).order_by(
        columns.position, columns.house
    )
    return [DispositionRecord(*row) for row in connection.execute(query)]


def store_disposition(
    connection: Connection, disposition: DispositionRecord, author: str, now_ms: int
) -> None:
    """Store an institution's decision on whether a payment was fraud. Move its previous decision on
    that payment, if any, to the history table.
    """
    columns = VERDICTS.c
    previous_row = connection.execute(
        delete(VERDICTS)
        .where(columns.position == disposition.position, columns.house == disposition.house)
        .returning(*columns)
    ).one_or_none()
    if previous_row is not None:
        connection.execute(insert(VERDICT_HISTORY), previous_row._asdict())
    author_name = author.replace("\0", "")[:AUTHOR_MAX]
    row = disposition._asdict() | {"author": author_name, "said_ms": now_ms}
    connection.execute(insert(VERDICTS), row)
