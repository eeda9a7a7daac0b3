"""Stores when a backup last succeeded, and whether one has failed since.

It is in the database so that every instance reports it, wherever the backup job runs.
"""

from typing import Final, NamedTuple

from sqlalchemy import Column, Connection, String, Table, select

from tallystick.services.database.tables.ledger import Number
from tallystick.services.database.tables.user_data import STORE_METADATA

BACKUP_STATUS: Final = Table(
    "backup_status",
    STORE_METADATA,
    Column("outcome", String(16), primary_key=True),
    Column("time_ms", Number, nullable=False),
)
_SUCCEEDED: Final = "succeeded"
_FAILED: Final = "failed"


class BackupStatus(NamedTuple):
    succeeded_ms: int | None
    has_failed: bool


def write_backup_status(connection: Connection, has_succeeded: bool, now_ms: int) -> None:
    """Record a backup's outcome. A success clears an earlier failure."""
    outcome = _SUCCEEDED if has_succeeded else _FAILED
    is_replaced = BACKUP_STATUS.c.outcome.in_((outcome, _FAILED))
    connection.execute(BACKUP_STATUS.delete().where(is_replaced))
    connection.execute(BACKUP_STATUS.insert().values(outcome=outcome, time_ms=now_ms))


def read_backup_status(connection: Connection) -> BackupStatus:
    times = {row.outcome: row.time_ms for row in connection.execute(select(BACKUP_STATUS))}
    return BackupStatus(times.get(_SUCCEEDED), _FAILED in times)
