"""Stores the follower's progress, so that other processes can report it in metrics and health
checks.
"""

from dataclasses import dataclass

from sqlalchemy import Column, Connection, Integer, String, Table, insert, inspect, select, update

from tallystick.services.books.tables import PERMANENT_METADATA, Number

_FOLLOWING = Table(
    "following",
    PERMANENT_METADATA,
    Column("number", Integer, primary_key=True, autoincrement=False),
    Column("node", String(64), nullable=False),
    Column("node_height", Number, nullable=False),
    Column("answered_ms", Number, nullable=False),
    Column("payments", Number, nullable=False),
    Column("agreed_height", Number),
)
"""Has a single row, with number 1."""


@dataclass(frozen=True, slots=True)
class FollowerProgress:
    """The progress of block indexing, recorded after each database write and after each poll that
    finds no new blocks.

    The lag in time is the age of the last indexed block. The lag in blocks is `node_height` minus
    the indexed height.
    """

    node: str
    """Name of the node being followed."""
    node_height: int
    """The latest height that the node reported."""
    answered_ms: int
    """Time of the node's last response."""
    payments: int
    """Total number of transactions indexed."""
    agreed_height: int | None
    """Height of the latest successful balance reconciliation, or None if there has been none."""


def progress(connection: Connection) -> FollowerProgress | None:
    """Return the follower's progress, or None if it has never run."""
    if not inspect(connection).has_table(_FOLLOWING.name):
        return None
    columns = _FOLLOWING.c
    wanted = columns.node, columns.node_height, columns.answered_ms, columns.payments
    found = connection.execute(select(*wanted, columns.agreed_height)).one_or_none()
    return None if found is None else FollowerProgress(*found)


def record_progress(
    connection: Connection, node: str, node_height: int, now_ms: int, payments: int = 0
) -> None:
    """Record the follower's progress. `payments` is the number indexed since the last call."""
    columns = _FOLLOWING.c
    said = {"node": node, "node_height": node_height, "answered_ms": now_ms}
    changed = connection.execute(
        update(_FOLLOWING).values(**said, payments=columns.payments + payments)
    )
    if not changed.rowcount:
        connection.execute(insert(_FOLLOWING).values(**said, number=1, payments=payments))


def record_reconciled_height(connection: Connection, height: int) -> None:
    """Record that an indexed balance matched an account proof at this height."""
    connection.execute(update(_FOLLOWING).values(agreed_height=height))
