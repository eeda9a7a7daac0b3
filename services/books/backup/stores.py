"""The interface through which a store is copied and replaced, for both database engines."""

from collections.abc import Callable
from contextlib import AbstractContextManager
from pathlib import Path
from typing import Protocol, TypeVar

from sqlalchemy import Connection

from tallystick.services.books.backup.manifest import Engine
from tallystick.services.books.backup.postgres_store import PostgresStore
from tallystick.services.books.backup.sqlite_store import SqliteStore

T = TypeVar("T")


class Store(Protocol):
    """Backup and restore operations on a whole store. Every method raises `OperationalError` on
    failure.
    """

    @property
    def engine(self) -> Engine: ...

    def peek(self, work: Callable[[Connection], T]) -> T | None:
        """Return `work(connection)`, or None if the store is missing or corrupt."""
        ...

    def copy_to(self, path: Path) -> None:
        """Write a consistent copy, without any keys, into the empty file `path`."""
        ...

    def offline(self) -> AbstractContextManager[None]:
        """Check that no service uses the store. `replace` must be called within this context."""
        ...

    def replace(self, path: Path) -> Path | None:
        """Replace the store with a copy. Return where the previous store was kept, if it was."""
        ...


def store_at(url: str) -> Store:
    """Return the store at a URL that `open_database` accepts."""
    if url.startswith("sqlite:///"):
        return SqliteStore(Path(url.removeprefix("sqlite:///")))
    return PostgresStore(url)
