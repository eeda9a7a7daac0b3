"""How the follower is doing, as a row for whoever asks from another process: metrics, readiness, pages."""

from dataclasses import dataclass

from sqlalchemy import Column, Connection, Integer, String, Table, insert, inspect, select, update

from tallystick.services.books.tables import LASTING, Number

_FOLLOWING = Table(
    "following",
    LASTING,
    Column("number", Integer, primary_key=True, autoincrement=False),
    Column("node", String(64), nullable=False),
    Column("node_height", Number, nullable=False),
    Column("answered_ms", Number, nullable=False),
    Column("payments", Number, nullable=False),
    Column("agreed_height", Number),
)
"""One row, number 1."""


@dataclass(frozen=True, slots=True)
class Progress:
    """As of the last block that was written, or the last question that brought none. The lag in milliseconds is now less the time of the
    books' last block, in blocks `node_height` less its height."""

    node: str
    """Who is followed."""
    node_height: int
    """Of its last block, as it said."""
    answered_ms: int
    """When it last answered."""
    payments: int
    """Transactions that were ever written."""
    agreed_height: int | None
    """Of the newest account proof that the books agreed with; None: none was compared yet."""


def progress(connection: Connection) -> Progress | None:
    """None: nobody has followed yet."""
    if not inspect(connection).has_table(_FOLLOWING.name):
        return None
    columns = _FOLLOWING.c
    wanted = columns.node, columns.node_height, columns.answered_ms, columns.payments
    found = connection.execute(select(*wanted, columns.agreed_height)).one_or_none()
    return None if found is None else Progress(*found)


def note_progress(
    connection: Connection, node: str, node_height: int, now_ms: int, payments: int = 0
) -> None:
    """Write it down; `payments` were written since the last call."""
    columns = _FOLLOWING.c
    said = {"node": node, "node_height": node_height, "answered_ms": now_ms}
    changed = connection.execute(
        update(_FOLLOWING).values(**said, payments=columns.payments + payments)
    )
    if not changed.rowcount:
        connection.execute(insert(_FOLLOWING).values(**said, number=1, payments=payments))


def note_agreed(connection: Connection, height: int) -> None:
    """An account proof of this height says what the books say."""
    connection.execute(update(_FOLLOWING).values(agreed_height=height))
