"""Stores when a backup last succeeded, and whether one has failed since.

It is in the database so that every instance reports it, wherever the backup job runs.
"""

from typing import Final, NamedTuple

from sqlalchemy import Connection, select

from tallystick.services.database.tables.operations import BACKUP_STATUS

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
