"""Reports a backup job's outcome to the books database, for the backup alerts."""

import asyncio
from collections.abc import Iterator
from contextlib import contextmanager, suppress

from sqlalchemy import inspect
from sqlalchemy.exc import SQLAlchemyError

from tallystick.common.clock import unix_ms
from tallystick.common.errors import OperationalError
from tallystick.services.books.backup.stores import open_backup_store
from tallystick.services.database.store.backup_status import write_backup_status
from tallystick.services.database.tables.operations import BACKUP_STATUS
from tallystick.services.sql.connections import open_database


@contextmanager
def report_backup(url: str) -> Iterator[None]:
    """Record whether the block raises. If that cannot be recorded, the backup becomes overdue."""
    has_succeeded = False
    try:
        yield
        has_succeeded = True
    finally:
        with suppress(OSError, OperationalError, SQLAlchemyError):
            store = open_backup_store(url)  # a backup never creates or migrates a database
            if store.try_read(lambda connection: inspect(connection).has_table(BACKUP_STATUS.name)):
                asyncio.run(_write_status(url, has_succeeded))


async def _write_status(url: str, has_succeeded: bool) -> None:
    database = open_database(url)
    try:
        await database.write_durably(write_backup_status, has_succeeded, unix_ms())
    finally:
        await database.close()
