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
from tallystick.common.errors import OperationalError
from tallystick.common.path_checks import path_exists
from tallystick.services.books.backup.manifest import Engine
from tallystick.services.sql.connections import BUSY_MS, restore_marker_path
from tallystick.services.sql.errors import sqlite_error_message

T = TypeVar("T")

IDLE_WAIT_S: Final = 1.0
"""How long a restore waits for other processes to close the store."""
_REPLACED: Final = ".replaced-"
_SUFFIXES: Final = ("-wal", "-shm", "-journal", "")


class SqliteStore:
    """Backs up and restores a SQLite books database. Implements `Store`."""

    engine: Final[Engine] = "sqlite"

    def __init__(self, path: Path) -> None:
        self._path = path.resolve()
        self._marker = restore_marker_path(path)

    def try_read(self, query: Callable[[Connection], T]) -> T | None:
        if not path_exists(self._path):
            return None
        engine = create_engine(URL.create("sqlite", database=str(self._path)), poolclass=NullPool)
        try:
            with engine.connect() as connection:
                return query(connection)
        except DatabaseError as error:
            if _get_sqlite_error_name(error).startswith(("SQLITE_CORRUPT", "SQLITE_NOTADB")):
                return None
            raise self._wrap_error(error) from None

    def copy_to(self, path: Path) -> None:
        if path_exists(self._marker):
            raise OperationalError(f"{self._path} is being restored; complete the restore first")
        try:
            with closing(sqlite3.connect(self._path, timeout=BUSY_MS / 1000)) as store:
                store.execute("VACUUM INTO ?", [os.fspath(path)])
        except sqlite3.Error as error:
            raise OperationalError(f"{self._path} cannot be copied to {path}: {error}") from None

    @contextmanager
    def require_offline(self) -> Iterator[None]:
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
        """Install the database at `path`, and return where the previous one was moved, if any."""
        temp_path = self._sibling_path(".draft")
        try:
            self._write_temp_copy(path, temp_path)
            # The marker records where the previous store is moved, so a second run uses the same
            # path.
            suffix = self._marker.read_text() or f"{_REPLACED}{datetime.now(UTC):%Y%m%dT%H%M%S.%fZ}"
            self._write_marker(suffix)
            previous_store = self._sibling_path(suffix)
            already_moved = path_exists(previous_store)
            for file_suffix in _SUFFIXES:
                current_file = self._sibling_path(file_suffix)
                with suppress(FileNotFoundError):
                    if already_moved:
                        current_file.unlink()
                    else:
                        current_file.rename(self._sibling_path(suffix + file_suffix))
            sync_folder(self._path.parent)
            temp_path.rename(self._path)
        finally:
            temp_path.unlink(missing_ok=True)
        sync_folder(self._path.parent)
        self._write_marker("")
        return previous_store if path_exists(previous_store) else None

    def _require_idle(self) -> None:
        """Raise `OperationalError` if another process has the store open.

        In WAL mode every open connection holds a shared lock on the file.
        """
        if not path_exists(self._path):
            return
        try:
            with closing(
                sqlite3.connect(self._path, timeout=IDLE_WAIT_S, isolation_level=None)
            ) as store:
                store.execute("PRAGMA locking_mode=EXCLUSIVE")
                store.execute("BEGIN EXCLUSIVE")
        except sqlite3.Error as error:
            error_name = _get_sqlite_error_name(error)
            if error_name.startswith("SQLITE_BUSY"):
                raise OperationalError(
                    f"{self._path} is in use. Stop the books service, the ISO 20022 gateway, the"
                    " fraud service and the relay, then run the restore again"
                ) from None
            if not error_name.startswith(("SQLITE_CORRUPT", "SQLITE_NOTADB")):
                raise self._wrap_error(error) from None

    def _write_temp_copy(self, source: Path, temp_path: Path) -> None:
        temp_path.unlink(missing_ok=True)
        temp_path.touch(0o600)
        shutil.copyfile(source, temp_path)
        if path_exists(self._path):
            shutil.copymode(self._path, temp_path)
        inherit_owner(temp_path, self._path if path_exists(self._path) else self._path.parent)
        sync_file(temp_path)

    def _write_marker(self, text: str) -> None:
        with self._marker.open("r+") as marker:
            marker.write(text)
            marker.truncate()
        sync_file(self._marker)
        sync_folder(self._marker.parent)

    def _sibling_path(self, suffix: str) -> Path:
        return self._path.with_name(self._path.name + suffix)

    def _wrap_error(self, error: Exception) -> OperationalError:
        return OperationalError(f"{self._path}: {sqlite_error_message(error) or error}")


def inherit_owner(path: Path, reference: Path) -> None:
    """When running as root, give a file the same owner as a reference file, so that the service can
    use it.
    """
    if os.geteuid() == 0:
        owner = reference.stat()
        os.chown(path, owner.st_uid, owner.st_gid)


def _get_sqlite_error_name(error: Exception) -> str:
    return str(getattr(getattr(error, "orig", error), "sqlite_errorname", ""))


def list_replaced_stores(latest: Path) -> list[Path]:
    """Return a replaced store and those that earlier restores have kept, oldest first. A restore
    that was interrupted late and run again leaves two, and the first has the lost records.
    """
    prefix = latest.name.rpartition(_REPLACED)[0] + _REPLACED
    names = (path.name for path in latest.parent.iterdir())
    return sorted(
        latest.parent / name for name in names if name.startswith(prefix) and name.endswith("Z")
    )
