"""The interface for backing up and restoring the books database, on either SQLite or PostgreSQL."""

from collections.abc import Callable
from contextlib import AbstractContextManager
from pathlib import Path
from typing import Protocol, TypeVar

from sqlalchemy import Connection

from tallystick.services.books.backup.manifest import Engine
from tallystick.services.books.backup.postgres_store import PostgresStore
from tallystick.services.books.backup.sqlite_store import SqliteStore

T = TypeVar("T")


class BackupStore(Protocol):
    """Backup and restore operations on the whole books database. Every method raises
    `OperationalError` on failure.
    """

    @property
    def engine(self) -> Engine: ...

    def try_read(self, query: Callable[[Connection], T]) -> T | None:
        """Run a function on a database connection and return its result, or None if the database is
        missing or corrupt.
        """
        ...

    def copy_to(self, path: Path) -> None:
        """Write a consistent copy of the database, without the encryption keys, into the empty file
        `path`.
        """
        ...

    def require_offline(self) -> AbstractContextManager[None]:
        """Return a context manager that checks that no service is using the database.

        `replace` must be called within this context.
        """
        ...

    def replace(self, path: Path) -> Path | None:
        """Replace the database with a backup copy. Return the path to which the previous database
        was moved, or None if it was not kept.
        """
        ...


def open_backup_store(url: str) -> BackupStore:
    """Return the backup and restore implementation for a SQLite or PostgreSQL database URL."""
    if url.startswith("sqlite:///"):
        return SqliteStore(Path(url.removeprefix("sqlite:///")))
    return PostgresStore(url)
