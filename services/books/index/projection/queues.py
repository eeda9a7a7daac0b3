"""Follows the content and order of the banks' payment queues."""

from collections.abc import Sequence
from dataclasses import dataclass, field

from sqlalchemy import Connection, Table, bindparam, delete, update

from tallystick.network.wire.transactions.queues import ManageQueue, QueueAction
from tallystick.services.books.index.projection.closing_days import extend_closing_days
from tallystick.services.database.tables.ledger import Tables
from tallystick.services.sql.bulk_insert import Row, insert_rows


@dataclass(slots=True)
class QueueRows:
    """The changes to the queues in one batch of blocks."""

    added: list[Row] = field(default_factory=list)
    moves: list[tuple[int, ManageQueue]] = field(default_factory=list)
    """Each settled `ManageQueue` with its position, in ledger order."""
    removed: dict[bytes, int] = field(default_factory=dict)
    """The height at which each payment left its queue, by digest."""


def write_queues(connection: Connection, tables: Tables, rows: QueueRows, heights: range) -> None:
    """Write one batch, after its calendars. A payment may enter, move and leave in one batch."""
    queued = tables.queues.queued
    insert_rows(connection, queued, rows.added)
    _apply_queue_moves(connection, queued, rows.moves)
    extend_closing_days(connection, tables, rows.removed, heights)
    if rows.removed:
        statement = delete(queued).where(queued.c.digest == bindparam("its_digest"))
        connection.execute(statement, [{"its_digest": digest} for digest in rows.removed])


def _apply_queue_moves(
    connection: Connection, queued: Table, moves: Sequence[tuple[int, ManageQueue]]
) -> None:
    for position, move in moves:
        statement = update(queued).where(queued.c.digest == move.payment)
        if move.action == QueueAction.SET_PRIORITY:
            statement = statement.where(queued.c.priority != move.priority)
            statement = statement.values(priority=move.priority)
        turn = -position if move.action == QueueAction.MOVE_TO_FRONT else position
        connection.execute(statement.values(turn=turn))
