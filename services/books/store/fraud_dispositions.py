"""What people say of payments that a model has noticed: fraud, or not. Training learns from it.

Decided here: whose word a verdict is. Not here: who may see a notice (`queries.fraud_alerts`), or give a verdict (`giving_verdicts`).
"""

from typing import Final, NamedTuple

from sqlalchemy import Connection, delete, insert, inspect, select

from tallystick.services.books.store.fraud_tables import SUPERVISOR, VERDICT_HISTORY, VERDICTS
from tallystick.services.books.visibility import Viewer

AUTHOR_MAX: Final = 160
"""Characters that the column has room for."""


class Said(NamedTuple):
    """One house's newest word on one payment."""

    position: int
    house: int
    """The payer's bank, or `SUPERVISOR`."""
    is_fraud: bool


def has_tables(connection: Connection) -> bool:
    """Return whether the store has the tables of `fraud_tables`, which come together. One that an earlier release has made has none."""
    return inspect(connection).has_table(VERDICTS.name)


def house_of(viewer: Viewer) -> int | None:
    """Return for whom somebody speaks: `SUPERVISOR`, or his bank. None for a customer, and for who reads nothing."""
    return SUPERVISOR if viewer.everything else viewer.bank


def verdicts(connection: Connection) -> list[Said]:
    """Return all verdicts in ledger order, the supervisor's before the bank's."""
    if not has_tables(connection):
        return []
    rows = VERDICTS.c
    asked = select(rows.position, rows.house, rows.is_fraud).order_by(rows.position, rows.house)
    return [Said(*row) for row in connection.execute(asked)]


def say(connection: Connection, said: Said, author: str, now_ms: int) -> None:
    """Store a verdict. The previous one of the same institution moves to `VERDICT_HISTORY`."""
    rows = VERDICTS.c
    replaced = connection.execute(
        delete(VERDICTS)
        .where(rows.position == said.position, rows.house == said.house)
        .returning(*rows)
    ).one_or_none()
    if replaced is not None:
        connection.execute(insert(VERDICT_HISTORY), replaced._asdict())
    name = author.replace("\0", "")[:AUTHOR_MAX]
    connection.execute(insert(VERDICTS), said._asdict() | {"author": name, "said_ms": now_ms})
