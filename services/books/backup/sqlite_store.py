"""Backs up and restores a SQLite books database.

The database consists of up to four files, which cannot be replaced in one step. While they are
being replaced, a marker file keeps every service from opening it. After a crash the marker stays
until the restore is run again.
"""

import fcntl
import os
import shutil
import sqlite3
from collections.abc import Callable, Iterator
from contextlib import closing, contextmanager, suppress
from datetime import UTC, datetime
from pathlib import Path
from typing import Final, TypeVar

from sqlalchemy import Connection, NullPool, create_engine
from sqlalchemy.engine import URL
from sqlalchemy.exc import DatabaseError

from tallystick.common.atomic_files import sync_file, sync_folder
from tallystick.network.wire.errors import OperationalError
from tallystick.services.books.backup.manifest import Engine
from tallystick.services.books.database import BUSY_MS, restore_marker
from tallystick.services.db.errors import sqlite_error_message

T = TypeVar("T")

IDLE_WAIT_S: Final = 1.0
"""How long a restore waits for other processes to close the store."""
_SUFFIXES: Final = ("-wal", "-shm", "-journal", "")


class SqliteStore:
    """Backs up and restores a SQLite books database. Implements `Store`."""

    engine: Final[Engine] = "sqlite"

    def __init__(self, path: Path) -> None:
        self._path = path.resolve()
        self._marker = restore_marker(path)

    def peek(self, work: Callable[[Connection], T]) -> T | None:
        if not self._path.exists():
            return None
        engine = create_engine(URL.create("sqlite", database=str(self._path)), poolclass=NullPool)
        try:
            with engine.connect() as connection:
                return work(connection)
        except DatabaseError as error:
            if _name_of(error).startswith(("SQLITE_CORRUPT", "SQLITE_NOTADB")):
                return None
            raise self._failure(error) from None

    def copy_to(self, path: Path) -> None:
        if self._marker.exists():
            raise OperationalError(f"{self._path} is being restored; complete the restore first")
        try:
            with closing(sqlite3.connect(self._path, BUSY_MS / 1000)) as store:
                store.execute("VACUUM INTO ?", [os.fspath(path)])
        except sqlite3.Error as error:
            raise OperationalError(f"{self._path} cannot be copied to {path}: {error}") from None

    @contextmanager
    def offline(self) -> Iterator[None]:
        with self._marker.open("a") as marker:
            try:
                fcntl.flock(marker, fcntl.LOCK_EX | fcntl.LOCK_NB)
            except BlockingIOError:
                raise OperationalError(f"another restore of {self._path} is running") from None
            try:
                self._require_idle()
                yield
            finally:
                if self._marker.stat().st_size == 0:  # the store is complete, whether old or new
                    self._marker.unlink()
                    sync_folder(self._path.parent)

    def replace(self, path: Path) -> Path | None:
        draft = self._sibling(".draft")
        try:
            self._write_draft(path, draft)
            # The marker records where the previous store is moved, so a second run uses the same
            # path.
            suffix = self._marker.read_text() or f".replaced-{datetime.now(UTC):%Y%m%dT%H%M%S.%fZ}"
            self._write_marker(suffix)
            is_kept = self._sibling(suffix).exists()
            for each in _SUFFIXES:
                with suppress(FileNotFoundError):
                    if is_kept:
                        self._sibling(each).unlink()
                    else:
                        self._sibling(each).rename(self._sibling(suffix + each))
            sync_folder(self._path.parent)
            draft.rename(self._path)
        finally:
            draft.unlink(missing_ok=True)
        sync_folder(self._path.parent)
        self._write_marker("")
        return self._sibling(suffix) if self._sibling(suffix).exists() else None

    def _require_idle(self) -> None:
        """Raise `OperationalError` if another process has the store open.

        In WAL mode every open connection holds a shared lock on the file.
        """
        if not self._path.exists():
            return
        try:
            with closing(sqlite3.connect(self._path, IDLE_WAIT_S, isolation_level=None)) as store:
                store.execute("PRAGMA locking_mode=EXCLUSIVE")
                store.execute("BEGIN EXCLUSIVE")
        except sqlite3.Error as error:
            if _name_of(error).startswith("SQLITE_BUSY"):
                raise OperationalError(
                    f"{self._path} is in use. Stop the books service, the ISO 20022 gateway, the"
                    " fraud service and the relay, then run the restore again"
                ) from None
            if not _name_of(error).startswith(("SQLITE_CORRUPT", "SQLITE_NOTADB")):
                raise self._failure(error) from None

    def _write_draft(self, source: Path, draft: Path) -> None:
        draft.unlink(missing_ok=True)
        draft.touch(0o600)
        shutil.copyfile(source, draft)
        if self._path.exists():
            shutil.copymode(self._path, draft)
        inherit_owner(draft, self._path if self._path.exists() else self._path.parent)
        sync_file(draft)

    def _write_marker(self, text: str) -> None:
        with self._marker.open("r+") as marker:
            marker.write(text)
            marker.truncate()
        sync_file(self._marker)
        sync_folder(self._marker.parent)

    def _sibling(self, suffix: str) -> Path:
        return self._path.with_name(self._path.name + suffix)

    def _failure(self, error: Exception) -> OperationalError:
        return OperationalError(f"{self._path}: {sqlite_error_message(error) or error}")


def inherit_owner(path: Path, model: Path) -> None:
    """When running as root, give a file the same owner as a reference file, so that the service can
    use it.
    """
    if os.geteuid() == 0:
        owner = model.stat()
        os.chown(path, owner.st_uid, owner.st_gid)


def _name_of(error: Exception) -> str:
    return str(getattr(getattr(error, "orig", error), "sqlite_errorname", ""))
