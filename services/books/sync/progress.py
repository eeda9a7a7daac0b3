"""Stores the follower's progress, so that other processes can report it in metrics and health
checks.
"""

from dataclasses import dataclass

from sqlalchemy import Connection, bindparam, insert, inspect, select, update

from tallystick.services.database.tables.permanent import FOLLOWER_PROGRESS

_UPDATE = update(FOLLOWER_PROGRESS).values(
    payments=FOLLOWER_PROGRESS.c.payments + bindparam("added")
)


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


def read_follower_progress(connection: Connection) -> FollowerProgress | None:
    """Return the follower's progress, or None if it has never run."""
    if not inspect(connection).has_table(FOLLOWER_PROGRESS.name):
        return None
    columns = FOLLOWER_PROGRESS.c
    fields = columns.node, columns.node_height, columns.answered_ms, columns.payments
    row = connection.execute(select(*fields, columns.agreed_height)).one_or_none()
    return None if row is None else FollowerProgress(*row)


def record_progress(
    connection: Connection, node: str, node_height: int, now_ms: int, payments: int = 0
) -> None:
    """Record the follower's progress. `payments` is the number indexed since the last call."""
    values = {"node": node, "node_height": node_height, "answered_ms": now_ms}
    if not connection.execute(_UPDATE, {**values, "added": payments}).rowcount:
        connection.execute(insert(FOLLOWER_PROGRESS).values(**values, number=1, payments=payments))


def record_reconciled_height(connection: Connection, height: int) -> None:
    """Record that an indexed balance matched an account proof at this height."""
    connection.execute(update(FOLLOWER_PROGRESS).values(agreed_height=height))
