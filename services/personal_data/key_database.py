"""The database of per-person encryption keys: a local SQLite file or a shared PostgreSQL database,
separate from the main database (the store).

Backups of the store contain no keys, so destroying a key here erases its records in all of them.
This module also removes the remains of deleted keys from disk. `person_keys` assigns keys to data
subjects, and `vault` performs erasures.
"""

import asyncio
import os
import sqlite3
import threading
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import closing, contextmanager
from pathlib import Path
from typing import Any, Final, Protocol, TypeVar

import uvloop
from sqlalchemy import Connection, Engine, Table, create_engine, inspect, select, text
from sqlalchemy.engine import URL
from sqlalchemy.pool import NullPool
from sqlalchemy.schema import CreateTable
from sqlalchemy.util.concurrency import await_only, greenlet_spawn, in_greenlet

from tallystick.common.errors import OperationalError
from tallystick.common.path_checks import path_exists
from tallystick.services.personal_data import postgres_scrub, sqlite_files
from tallystick.services.personal_data.key_upgrade import ALL_TABLES, missing_database_message
from tallystick.services.personal_data.person_keys import (
    KEY_DATABASE_INFO,
    KEYS,
    SECRETS,
    STORES,
)
from tallystick.services.personal_data.postgres_drafts import PostgresDrafts
from tallystick.services.personal_data.sqlite_drafts import SqliteDrafts
from tallystick.services.personal_data.table_drafts import Draft, DraftDialect
from tallystick.services.sql.batches import SCAN_SETTINGS, VALUES_PER_QUERY_MAX
from tallystick.services.sql.bulk_insert import insert_rows
from tallystick.services.sql.engines import create_postgres_engine, create_sqlite_engine
from tallystick.services.sql.errors import (
    get_sqlstate,
    postgres_error_message,
    sqlite_error_message,
)
from tallystick.services.sql.network_filesystems import detect_network_file_system

T = TypeVar("T")

BUSY_TIMEOUT_S: Final = 10.0
"""How long to wait for another writer."""
CACHED_STATEMENTS: Final = 8
"""Prepared statements per SQLite connection. Most queries have a list of keys and rarely repeat."""
READER_CACHE_KB: Final = 256
"""Page cache of a SQLite reader. Every write empties it, and the vault caches the keys."""
CONNECTIONS: Final = 4
NO_TABLE: Final = "42P01"
"""PostgreSQL's SQLSTATE for an undefined table."""
LOCK_TIMEOUT: Final = "55P03"
SNAPSHOT_WAIT_S: Final = 10.0
"""How long a scrub waits for older transactions to end."""
_POLL_S: Final = 0.05
_EXCLUDE_WRITERS: Final = text(f"SELECT pg_advisory_xact_lock({int.from_bytes(b'tlkeys')})")
"""A table lock would also wait for autovacuum."""


class KeyDatabaseBusy(OperationalError):
    """Another session's lock or snapshot prevents the operation for now."""


class KeyDatabase(Protocol):
    """The interface of a key database. Failures raise `OperationalError` with a readable
    message.
    """

    where: str
    """The location for display: the file path, or the server address without credentials."""
    drafts: DraftDialect

    def exists(self) -> bool:
        """Return whether the key database has been created."""
        ...

    def create_tables(self) -> None:
        """Create the tables."""
        ...

    def read(self, work: Callable[[Connection], T]) -> T:
        """Run `work(connection)`, which only reads, and return its result."""
        ...

    def write(self, work: Callable[[Connection], T]) -> T:
        """Run `work(connection)` in a durable transaction that excludes other writers."""
        ...

    def scrub(self) -> None:
        """Remove the remains of deleted rows from the database's files, or raise
        `OperationalError`. All other sessions wait meanwhile, unlike with `online_scrub`.
        """
        ...

    def scrub_secrets(self) -> None:
        """Like `scrub`, but only for the search and store secrets, which takes no time."""
        ...

    def prepare_swap(self, draft: Draft) -> None:
        """Make a filled draft ready for every reader, or raise `KeyDatabaseBusy`."""
        ...

    def check_can_scrub(self) -> None:
        """Raise `OperationalError` if it is already clear that deleted keys cannot be purged from
        the database's files.
        """
        ...

    def copy_to(self, path: Path) -> None:
        """Write a consistent copy, of any format, into the empty SQLite file `path`."""
        ...

    def close(self) -> None: ...


def open_key_database(url: str, folder: Path) -> KeyDatabase:
    """Return the key database for a URL, without creating it. SQLite paths are relative to
    `folder`.
    """
    if url.startswith("sqlite:///"):
        return SqliteKeyDatabase(folder / url.removeprefix("sqlite:///"))
    if url.startswith(("postgresql://", "postgres://")):
        return PostgresKeyDatabase(url, disabled_settings=SCAN_SETTINGS)  # it only looks up keys
    raise OperationalError("people_keys must be sqlite:///FILE or postgresql://USER@HOST/NAME")


@contextmanager
def _translate_errors(
    describe_error: Callable[[BaseException], str | None],
    location: str,
    label: str = "the key database",
) -> Iterator[None]:
    try:
        yield
    except Exception as error:
        if get_sqlstate(error) == NO_TABLE:
            raise OperationalError(missing_database_message(location)) from None
        if get_sqlstate(error) == LOCK_TIMEOUT:
            raise KeyDatabaseBusy(
                f"another session, such as pg_dump, holds a lock on the key database ({location});"
                " try again when it has ended"
            ) from None
        message = describe_error(error)
        if message is None:
            raise
        raise OperationalError(f"{label} ({location}): {message}") from None


class SqliteKeyDatabase:
    """A key database in a SQLite file that only its owner can read.

    It uses a persistent rollback journal instead of a write-ahead log, so that the journal can be
    overwritten.
    """

    def __init__(self, path: Path) -> None:
        file_system = detect_network_file_system(path)
        if file_system is not None:
            raise OperationalError(
                f"{path} is on a network file system ({file_system}), which can corrupt SQLite files. "
                "Use a folder on a local disk, or use PostgreSQL: people_keys = "
                '"postgresql://USER@HOST/NAME"'
            )
        self.path = path
        self.where = str(path)
        self.drafts: DraftDialect = SqliteDrafts()
        self._read_engine = self._create_engine("BEGIN", f"cache_size=-{READER_CACHE_KB}")
        self._write_engine = self._create_engine("BEGIN IMMEDIATE")

    def _create_engine(self, begin_statement: str, *extra_pragmas: str) -> Engine:
        pragmas = (
            "journal_mode=PERSIST",
            "secure_delete=ON",
            "synchronous=EXTRA",
            "temp_store=MEMORY",
            *extra_pragmas,
        )
        return create_sqlite_engine(
            self.path,
            begin_statement,
            pragmas,
            BUSY_TIMEOUT_S,
            CACHED_STATEMENTS,
            pool_size=CONNECTIONS,
            max_overflow=-1,
            pool_use_lifo=True,  # fills one page cache instead of each connection's in turn
        )

    def exists(self) -> bool:
        return path_exists(self.path) and self.path.stat().st_size > 0

    def create_tables(self) -> None:
        with _translate_errors(sqlite_error_message, self.where):
            try:
                os.close(os.open(self.path, os.O_CREAT | os.O_EXCL | os.O_WRONLY, 0o600))
            except FileExistsError:
                pass  # opening and closing it here would drop this process's locks on it
            except OSError as error:
                raise OperationalError(f"{self.path}: {error.strerror}") from None
            with self._write_engine.begin() as connection:
                KEYS.create_all(connection)
                sqlite_files.create_change_log(connection)

    def read(self, work: Callable[[Connection], T]) -> T:
        return self._run_transaction(self._read_engine, work)

    def write(self, work: Callable[[Connection], T]) -> T:
        return self._run_transaction(self._write_engine, work)

    def _run_transaction(self, engine: Engine, work: Callable[[Connection], T]) -> T:
        if not self.exists():  # SQLite would create the file
            raise OperationalError(missing_database_message(self.where))
        with _translate_errors(sqlite_error_message, self.where), engine.begin() as connection:
            return work(connection)

    def scrub(self) -> None:
        """Rewrite the file, then overwrite its journal.

        `secure_delete` alone misses the stale copies that a page keeps of rows moved to another.
        """
        self._change_files(sqlite_files.rewrite_database)

    def scrub_secrets(self) -> None:
        """Overwrite the journal. The secrets fit on one page, so `secure_delete` reaches them."""
        self._change_files(sqlite_files.wipe_journal)

    def prepare_swap(self, draft: Draft) -> None:
        """Do nothing: no reader outlasts a commit."""

    def _change_files(self, change: Callable[[Path, float], None]) -> None:
        try:
            with _translate_errors(sqlite_error_message, self.where):
                change(self.path, BUSY_TIMEOUT_S)
        except OSError as error:
            raise OperationalError(f"{self.path}: {error.strerror}") from None

    def is_intact(self) -> bool:
        """Return whether the file passes SQLite's integrity check."""
        try:
            with closing(sqlite3.connect(self.path, timeout=BUSY_TIMEOUT_S)) as connection:
                return bool(connection.execute("PRAGMA integrity_check(1)").fetchone() == ("ok",))
        except sqlite3.OperationalError as error:
            raise OperationalError(f"{self.where}: {error}") from None
        except sqlite3.DatabaseError:
            return False

    def check_can_scrub(self) -> None:
        """Do nothing: a process that can write the file can also scrub it."""

    def copy_to(self, path: Path) -> None:
        with _translate_errors(sqlite_error_message, self.where):
            sqlite_files.copy_database(self.path, path, BUSY_TIMEOUT_S)

    def close(self) -> None:
        self._read_engine.dispose()
        self._write_engine.dispose()


class PostgresKeyDatabase:
    """A key database on a PostgreSQL server.

    Its connections run in a dedicated thread. A `Vault` can therefore be used from any thread, and
    from a coroutine's transaction on another database without blocking that event loop.
    """

    def __init__(
        self, url: str, label: str = "the key database", disabled_settings: Sequence[str] = ()
    ) -> None:
        """Start the connection thread. `label` names the database in error messages."""
        self._label = label
        self.where = url.partition("?")[0].rpartition("@")[2]
        self.drafts: DraftDialect = PostgresDrafts()
        server_settings = {"application_name": "tallystick personal-data"}
        self._engine = create_postgres_engine(
            url, "read-write", server_settings, CONNECTIONS, BUSY_TIMEOUT_S, disabled_settings
        )
        self._busy: set[Any] = set()
        """The asyncpg connections in use. They are closed instead of cancelled, because a cancelled
        commit would stop waiting for the standby, and expose a key that is not replicated.
        """
        self._loop = uvloop.new_event_loop()
        self._thread = threading.Thread(
            target=self._loop.run_forever, name="people-keys", daemon=True
        )
        self._thread.start()
        self._closing_lock, self._is_closed = threading.Lock(), False

    def exists(self) -> bool:
        return self.run_transaction(
            lambda connection: inspect(connection).has_table(KEY_DATABASE_INFO.name)
        )

    def create_tables(self) -> None:
        self.run_transaction(KEYS.create_all)

    def read(self, work: Callable[[Connection], T]) -> T:
        # Under READ COMMITTED, BEGIN and COMMIT would only add two round trips.
        return self.run_transaction(work, "AUTOCOMMIT")

    def write(self, work: Callable[[Connection], T]) -> T:
        def run_exclusively(connection: Connection) -> T:
            connection.execute(_EXCLUDE_WRITERS)
            return work(connection)

        return self.run_transaction(run_exclusively)

    def scrub(self) -> None:
        """Purge deleted keys from disk by rewriting the tables, once no open transaction can still
        see the deleted rows.
        """
        self._rewrite_tables(KEYS.sorted_tables)

    def scrub_secrets(self) -> None:
        self._rewrite_tables([SECRETS, STORES, KEY_DATABASE_INFO])

    def prepare_swap(self, draft: Draft) -> None:
        """Wait for the snapshots that lack some of the draft's rows, and collect its statistics."""

        def vacuum(connection: Connection) -> None:
            if self.drafts.has_triggers(connection, draft):
                connection.exec_driver_sql(f"VACUUM (ANALYZE, TRUNCATE false) {draft.name}")

        self.check_can_scrub()
        self.run_transaction(vacuum, "AUTOCOMMIT")

    def _rewrite_tables(self, tables: Sequence[Table]) -> None:
        self.check_can_scrub()
        timeout_ms = int(BUSY_TIMEOUT_S * 1000)
        self.run_transaction(
            lambda connection: postgres_scrub.rewrite_tables(connection, tables, timeout_ms),
            "AUTOCOMMIT",
        )

    def check_can_scrub(self) -> None:
        self.run_transaction(
            lambda connection: postgres_scrub.require_ownership(connection, KEYS.sorted_tables)
        )
        horizon = self.run_transaction(postgres_scrub.read_next_transaction_id)
        deadline_s = time.monotonic() + SNAPSHOT_WAIT_S
        while blockers := self.run_transaction(
            lambda connection: postgres_scrub.list_blockers(connection, horizon)
        ):
            if time.monotonic() >= deadline_s:
                raise KeyDatabaseBusy(
                    "PostgreSQL cannot purge the erased encryption keys from the files of the "
                    f"key database ({self.where}), because they are still needed by "
                    f"{blockers[0]}; end that session or prepared transaction, or drop that "
                    "replication slot, and try again"
                )
            time.sleep(_POLL_S)

    def copy_to(self, path: Path) -> None:
        def copy_tables(source: Connection) -> list[Table]:
            source.exec_driver_sql("SET LOCAL enable_seqscan = on")
            tables = [table for table in ALL_TABLES if inspect(source).has_table(table.name)]
            with engine.begin() as target:
                for table in tables:
                    _copy_table(source, target, table)
            return tables

        url = URL.create("sqlite", database=os.fspath(path))
        engine = create_engine(url, poolclass=NullPool)
        with _translate_errors(sqlite_error_message, str(path)):
            tables = self.run_transaction(copy_tables, "REPEATABLE READ")
            # Outside the snapshot, which keeps PostgreSQL from cleaning the queue tables.
            with engine.begin() as target:
                for index in (index for table in tables for index in table.indexes):
                    index.create(target)

    def run_transaction(
        self, work: Callable[[Connection], T], isolation: str = "READ COMMITTED"
    ) -> T:
        """Run `work(connection)` in a transaction that may write, without `write`'s lock."""

        def run() -> T:
            with self._engine.sync_engine.connect() as connection:
                connection.execution_options(isolation_level=isolation)
                self._busy.add(driver := connection.connection.driver_connection)
                try:
                    with connection.begin():
                        return work(connection)
                finally:
                    self._busy.discard(driver)

        with _translate_errors(postgres_error_message, self.where, self._label):
            with self._closing_lock:
                if self._is_closed:
                    raise OperationalError(f"{self._label} has been closed")
                future = asyncio.run_coroutine_threadsafe(greenlet_spawn(run), self._loop)
            if in_greenlet():  # called in another database's transaction; do not block its loop
                return await_only(asyncio.shield(asyncio.wrap_future(future)))
            return future.result()

    def close(self) -> None:
        """Cancel the running transactions, whose threads would otherwise wait forever."""

        async def shut_down() -> None:
            for driver in self._busy:
                driver.terminate()
            for task in (tasks := asyncio.all_tasks() - {asyncio.current_task()}):
                task.cancel()
            await asyncio.gather(*tasks, return_exceptions=True)
            await self._engine.dispose()

        with self._closing_lock:
            self._is_closed = True
        asyncio.run_coroutine_threadsafe(shut_down(), self._loop).result()
        self._loop.call_soon_threadsafe(self._loop.stop)
        self._thread.join()
        self._loop.close()


def _copy_table(source: Connection, target: Connection, table: Table) -> None:
    """Stream a table in key order and without its indexes, which avoids random writes."""
    target.execute(CreateTable(table))
    query = select(table).order_by(*table.primary_key)
    for rows in source.execute(
        query.execution_options(yield_per=VALUES_PER_QUERY_MAX)
    ).partitions():
        insert_rows(target, table, list(map(tuple, rows)))


def read_store_secret(url: str, folder: Path) -> bytes | None:
    """Read from the main database the secret that protects the identifiers in the key database.
    Return None if no secret has been created yet.
    """
    query = "SELECT name FROM people_keys_of"
    if not url.startswith("sqlite:///"):

        def read_secret(connection: Connection) -> bytes | None:
            has_table = inspect(connection).has_table("people_keys_of")
            return connection.scalar(text(query)) if has_table else None

        with closing(PostgresKeyDatabase(url, "the books database")) as server:
            return server.read(read_secret)
    path = folder / url.removeprefix("sqlite:///")
    if not path_exists(path):
        return None
    with (
        _translate_errors(sqlite_error_message, str(path)),
        closing(sqlite3.connect(path, timeout=BUSY_TIMEOUT_S)) as store,
    ):
        table_query = store.execute("SELECT 1 FROM sqlite_master WHERE name = 'people_keys_of'")
        row = store.execute(query).fetchone() if table_query.fetchone() else None
        return None if row is None else bytes(row[0])
