"""A common interface to SQLite and PostgreSQL.

A unit of work is a plain function that takes a connection and runs in one transaction. The same
functions work with both databases:

    rows = await database.read(history, account, 50)

This module handles transaction isolation (one snapshot per read, one writer at a time), connection
pools, threads and durability. Queries and the wording of database errors are in other modules.
"""

import asyncio
import math
import time
from collections.abc import Awaitable, Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager
from contextvars import ContextVar
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, Any, Concatenate, Final, ParamSpec, Protocol, TypeVar

import structlog
from sqlalchemy import Connection, Engine, text
from sqlalchemy.util.concurrency import await_only, greenlet_spawn

from tallystick.common.background_tasks import run_detached
from tallystick.common.errors import OperationalError
from tallystick.common.path_checks import path_exists
from tallystick.services.sql import changes
from tallystick.services.sql.engines import create_postgres_engine, create_sqlite_engine
from tallystick.services.sql.errors import (
    RETRYABLE_READ_STATES,
    WRITE_CONFLICT_STATES,
    NotInitialized,
    Unreachable,
    get_sqlstate,
    postgres_error_message,
    sqlite_error_message,
    translate_errors,
)
from tallystick.services.sql.network_filesystems import MOUNTS, detect_network_file_system
from tallystick.services.sql.postgres_hosts import PREFER_STANDBY
from tallystick.services.sql.session_monitor import get_session_monitor
from tallystick.services.sql.sqlite_write_lock import lock_log

if TYPE_CHECKING:
    from sqlalchemy.ext.asyncio import AsyncEngine

_log = structlog.get_logger("tallystick.books")

P = ParamSpec("P")
T = TypeVar("T")
SessionWork = Callable[[Any], Awaitable[None]]

_AFTER_COMMIT: Final = "after_commit"
_IS_PRIMARY_REQUIRED: Final = ContextVar("is_primary_required", default=False)

READERS: Final = 4
"""Maximum number of concurrent reads. Further reads wait."""
BUSY_MS: Final = 10_000
"""How long a writer waits for another writer, and a read waits for a connection."""
CACHE_KB: Final = 64 * 1024
"""Page cache size of the SQLite writer. It is large because ids and accounts arrive in random
order.
"""
READER_CACHE_KB_MAX: Final = 2_000
"""A reader's page cache is an eighth of the writer's, up to this size. Every commit empties it."""
CACHE_KB_PER_STATEMENT: Final = 512
"""Scales each connection's statement cache with the page cache. `CACHE_KB` gives 128 statements."""
CACHED_STATEMENTS_MIN: Final = 64
"""Enough for a batch and the loops that it wakes. One with a long list of keys takes 100 kB."""
LOG_BYTES_MAX: Final = 64 * 1024 * 1024
"""Size of the SQLite write-ahead log above which the writer waits for readers and truncates it."""
LOG_WAIT_MS: Final = 1_000
"""How long the writer waits for readers. The log keeps growing until a longer query ends."""
PURGED_USER_VERSION: Final = 1
"""SQLite `user_version` that marks a file as free of deleted plaintext."""
PURGE_LOG_BYTES: Final = 100_000_000
"""File size in bytes above which the duration of the sweep is logged."""
IDLE_MS: Final = 60_000
"""Idle time after which PostgreSQL aborts a transaction. `session_monitor` is usually quicker."""
WRITE_ATTEMPTS_MAX: Final = 8
"""Maximum number of attempts at a durable write that conflicts with concurrent writes."""
READ_PRIMARY_S: Final = 1.0
"""How long reads go to the primary after a user's write, which a replica may not have yet."""
CONNECTION_AGE_S_MAX: Final = 30
"""Maximum age of a connection, so that readers move off a replica that has been promoted."""
RETRY_S: Final = 1.0
"""Interval between connection attempts while the database is down at startup."""
WAIT_LOG_INTERVAL_S: Final = 30.0
"""Interval between log messages while waiting for the database."""


class Database(Protocol):
    """A bank's database, which its services share.

    Failures raise `OperationalError` with a one-sentence message. The next call tries again.
    """

    async def read(
        self, work: Callable[Concatenate[Connection, P], T], *args: P.args, **kwargs: P.kwargs
    ) -> T:
        """Run `work(connection, …)` in a read-only snapshot, and again if a replica fails."""
        ...

    async def write(
        self, work: Callable[Concatenate[Connection, P], T], *args: P.args, **kwargs: P.kwargs
    ) -> T:
        """Run `work(connection, …)` in one transaction that commits on return and rolls back on
        error.

        Use this for data derived from the ledger: a power failure may lose the last few seconds of
        transactions, each as a whole and the newest first.
        """
        ...

    async def write_durably(
        self, work: Callable[Concatenate[Connection, P], T], *args: P.args, **kwargs: P.kwargs
    ) -> T:
        """Run a function in one write transaction, and return only once the commit is durable on
        disk.

        Use this instead of `write` for user data, which cannot be recomputed. `work` may run
        several times if it conflicts with a concurrent write.
        """
        ...

    async def write_lease(self, work: Callable[[Connection], T]) -> T:
        """Like `write`, but never wait for a pooled connection that a request is using."""
        ...

    def watch(self, *topics: changes.Topic) -> changes.Watch:
        """Subscribe to the changes that any process commits from now on; see `changes`."""
        ...

    async def purge_deleted_data(self) -> None:
        """Remove from the database files any remains of data that earlier releases stored
        unencrypted.

        This runs once, and is slow only for a large file.
        """
        ...

    async def close(self) -> None: ...


@contextmanager
def require_primary() -> Iterator[None]:
    """Keep this task's reads off the replica, which may lag and cannot see the primary's locks."""
    token = _IS_PRIMARY_REQUIRED.set(True)
    try:
        yield
    finally:
        _IS_PRIMARY_REQUIRED.reset(token)


def run_after_commit(connection: Connection, step: SessionWork) -> None:
    """Have a PostgreSQL write call `step` with its asyncpg connection, outside any transaction."""
    connection.info[_AFTER_COMMIT].append(step)


def open_database(url: str, replica: str = "", cache_kb: int = CACHE_KB) -> Database:
    """Open the database at `sqlite:///FILE` or `postgresql://USER@HOST/NAME` (with psql's options).

    `replica` is a PostgreSQL read replica. `cache_kb` sizes SQLite's caches. Raises
    `OperationalError` for an invalid URL; the message never includes the password.
    """
    if url.startswith("sqlite:///") and not replica:
        return SqliteDatabase(Path(url.removeprefix("sqlite:///")), cache_kb=cache_kb)
    if url.startswith("sqlite:///"):
        raise OperationalError("`replica` requires PostgreSQL, but `database` is a SQLite file")
    if url.startswith(_POSTGRES) and (replica or url).startswith(_POSTGRES):
        return PostgresDatabase(url, replica)
    raise OperationalError("the database URL must be sqlite:///FILE or postgresql://USER@HOST/NAME")


_POSTGRES: Final = ("postgresql://", "postgres://")


async def write_when_reachable(
    database: Database,
    work: Callable[Concatenate[Connection, P], T],
    *args: P.args,
    **kwargs: P.kwargs,
) -> T:
    """Call `database.write`, retrying until the server is reachable.

    After a reboot, the database may start later than the books service.
    """
    last_logged_s = -math.inf
    while True:
        try:
            return await database.write(work, *args, **kwargs)
        except Unreachable as error:
            if time.monotonic() - last_logged_s > WAIT_LOG_INTERVAL_S:
                last_logged_s = time.monotonic()
                _log.warning("waiting for the database", why=str(error))
            await asyncio.sleep(RETRY_S)


def restore_marker_path(path: Path) -> Path:
    """Return the path of the marker file that exists while the SQLite store is being restored."""
    return Path(f"{path.resolve()}.restoring")


class SqliteDatabase:
    """A SQLite database. Reads run concurrently in threads, and writes are serialized."""

    def __init__(
        self,
        path: Path,
        log_bytes_max: int = LOG_BYTES_MAX,
        mounts: Path = MOUNTS,
        cache_kb: int = CACHE_KB,
    ) -> None:
        file_system = detect_network_file_system(path, mounts)
        if file_system is not None:
            raise OperationalError(
                f"{path} is on a network file system ({file_system}), which can corrupt SQLite "
                "files. Use a folder on a local disk, or use PostgreSQL: database = "
                '"postgresql://USER@HOST/NAME"'
            )
        if path_exists(restore_marker_path(path)):
            raise OperationalError(
                f"a restore of {path} is running or was interrupted. Wait for it, or run"
                " `tallystick books restore` again"
            )
        self.path = path
        self._wal_path = Path(f"{path.resolve()}-wal")
        self._file_exists = False
        """Whether the database file exists and is not empty."""
        self._log_bytes_max = log_bytes_max
        self._truncate_above_bytes = log_bytes_max
        reader_cache_kb = min(cache_kb // 8, READER_CACHE_KB_MAX)
        read_pragmas = "query_only=ON", f"cache_size=-{reader_cache_kb}"
        statement_count = max(CACHED_STATEMENTS_MIN, cache_kb // CACHE_KB_PER_STATEMENT)
        self._read_engine = create_sqlite_engine(
            path, "BEGIN", read_pragmas, BUSY_MS / 1000, statement_count
        )
        self._write_engine = create_sqlite_engine(
            path,
            "BEGIN IMMEDIATE",
            (
                "journal_mode=WAL",
                f"cache_size=-{cache_kb}",
                f"journal_size_limit={log_bytes_max}",
                "user_version",  # the first read creates the log
            ),
            BUSY_MS / 1000,
            statement_count,
        )
        self._readers = ThreadPoolExecutor(READERS, "books-read")
        self._writer = ThreadPoolExecutor(1, "books-write")
        self._idle: dict[Engine, list[Connection]] = {self._read_engine: [], self._write_engine: []}
        self._changes = changes.FileSignal(path)

    def watch(self, *topics: changes.Topic) -> changes.Watch:
        return changes.Watch(self._changes, topics)

    async def read(
        self, work: Callable[Concatenate[Connection, P], T], *args: P.args, **kwargs: P.kwargs
    ) -> T:
        def run() -> T:
            if not self._file_exists:  # SQLite would create the file, possibly with the wrong owner
                self._file_exists = path_exists(self.path) and self.path.stat().st_size > 0
                if not self._file_exists:
                    raise NotInitialized
            with self._borrow_connection(self._read_engine) as connection, connection.begin():
                return work(connection, *args, **kwargs)

        return await asyncio.get_running_loop().run_in_executor(self._readers, run)

    async def write(
        self, work: Callable[Concatenate[Connection, P], T], *args: P.args, **kwargs: P.kwargs
    ) -> T:
        return await self._run_write("NORMAL", lambda connection: work(connection, *args, **kwargs))

    async def write_durably(
        self, work: Callable[Concatenate[Connection, P], T], *args: P.args, **kwargs: P.kwargs
    ) -> T:
        return await self._run_write("FULL", lambda connection: work(connection, *args, **kwargs))

    async def write_lease(self, work: Callable[[Connection], T]) -> T:
        return await self.write(work)

    @contextmanager
    def _borrow_connection(self, engine: Engine) -> Iterator[Connection]:
        """Lend the most recently used connection, whose caches are warm. The engine's pool costs
        as much as a small query, so it gets a connection back only after an error.
        """
        with translate_errors(sqlite_error_message), ExitStack() as on_error:
            try:
                connection = self._idle[engine].pop()
            except IndexError:
                connection = engine.connect()
            on_error.callback(connection.close)
            yield connection
            on_error.pop_all()
            self._idle[engine].append(connection)

    @contextmanager
    def _borrow_writer(self) -> Iterator[Connection]:
        """Lend the only connection, in any process, that may write or checkpoint meanwhile."""
        with (
            self._borrow_connection(self._write_engine) as connection,
            lock_log(self._wal_path, BUSY_MS / 1000),
        ):
            yield connection

    async def _run_write(self, synchronous: str, work: Callable[[Connection], T]) -> T:
        def run() -> T:
            with self._borrow_writer() as connection:
                driver: Any = connection.connection.driver_connection
                driver.execute(f"PRAGMA synchronous={synchronous}")
                result = changes.commit_and_publish(connection, work, self._changes.publish)
                self._truncate_wal_if_large(driver)
            return result

        return await asyncio.get_running_loop().run_in_executor(self._writer, run)

    def _truncate_wal_if_large(self, driver: Any) -> None:
        """Truncate the write-ahead log if it has outgrown its limit.

        SQLite resets the log only when no read is active, so the writer waits briefly for such a
        gap. If none occurs, the next attempt is made after the log has grown by the limit again.
        """
        wal_bytes = self._wal_path.stat().st_size
        if wal_bytes <= self._log_bytes_max:
            self._truncate_above_bytes = self._log_bytes_max
        if wal_bytes <= self._truncate_above_bytes:
            return
        driver.execute(f"PRAGMA busy_timeout={LOG_WAIT_MS}")
        is_busy = driver.execute("PRAGMA wal_checkpoint(TRUNCATE)").fetchone()[0]
        driver.execute(f"PRAGMA busy_timeout={BUSY_MS}")
        self._truncate_above_bytes = self._log_bytes_max + (wal_bytes if is_busy else 0)
        if is_busy:
            _log.warning(
                "a long-running query is preventing truncation of the write-ahead log",
                file=str(self._wal_path),
                megabytes=wal_bytes // 1_000_000,
            )

    async def purge_deleted_data(self) -> None:
        """Rewrite the file and truncate its log, because SQLite keeps deleted rows until pages are
        reused.
        """

        def run() -> None:
            with self._borrow_writer() as connection:
                driver: Any = connection.connection.driver_connection
                if driver.execute("PRAGMA user_version").fetchone()[0] >= PURGED_USER_VERSION:
                    return
                size = self.path.stat().st_size
                started_s = time.monotonic()
                driver.execute("VACUUM")
                driver.execute("PRAGMA wal_checkpoint(TRUNCATE)")
                driver.execute(f"PRAGMA user_version={PURGED_USER_VERSION}")
                if size > PURGE_LOG_BYTES:
                    seconds = round(time.monotonic() - started_s)
                    _log.info(
                        "completed a one-time rewrite of the database file",
                        bytes=size,
                        seconds=seconds,
                    )

        try:
            await asyncio.get_running_loop().run_in_executor(self._writer, run)
        except OperationalError as error:
            _log.warning(
                "the database file may still contain deleted plaintext from an earlier "
                "release; the rewrite will be retried at the next start and needs free space "
                "equal to the file's size",
                why=str(error),
            )

    async def close(self) -> None:
        self._changes.close()
        for executor in (self._readers, self._writer):
            executor.shutdown()
        for engine, connections in self._idle.items():
            while connections:
                connections.pop().close()
            engine.dispose()


class PostgresDatabase:
    """A PostgreSQL database with an optional read replica."""

    def __init__(self, primary: str, replica: str) -> None:
        writer = primary, "read-write", {"synchronous_commit": "off"}, "READ COMMITTED"
        self._write_engine = _create_postgres_engine(*writer)
        self._lease_engine = _create_postgres_engine(*writer)
        create_read_engine = partial(
            _create_postgres_engine, settings={}, isolation="REPEATABLE READ", read_only=True
        )
        self._read_engines = [create_read_engine(replica, PREFER_STANDBY)] if replica else []
        self._read_engines.append(create_read_engine(primary, "read-write"))
        self._last_durable_write_s = -math.inf
        """Time of this process's last durable write."""
        self._committing: set[Any] = set()
        """The asyncpg connections that await the result of a commit."""
        self._changes = get_session_monitor(primary).changes
        self.check_continuity: Callable[[Connection], None] | None = None
        """A write that detects lost commits. It precedes the first use of each connection to the
        primary, which may be another server by then, and follows each change of `Topic.RECORDS`.
        """

    def watch(self, *topics: changes.Topic) -> changes.Watch:
        return changes.Watch(self._changes, topics, may_lag=len(self._read_engines) > 1)

    async def read(
        self, work: Callable[Concatenate[Connection, P], T], *args: P.args, **kwargs: P.kwargs
    ) -> T:
        def run(connection: Connection) -> T:
            return work(connection, *args, **kwargs)

        with translate_errors(postgres_error_message):
            prefer_primary = time.monotonic() - self._last_durable_write_s < READ_PRIMARY_S
            engines = self._read_engines[-1:] if _IS_PRIMARY_REQUIRED.get() else self._read_engines
            *preferred_engines, fallback_engine = engines[::-1] if prefer_primary else engines
            for engine in preferred_engines:
                try:
                    return await self._run_transaction(engine, run)
                except Exception as error:
                    # The server is down, or it cancelled the read because of a replication
                    # conflict.
                    if not get_sqlstate(error).startswith(RETRYABLE_READ_STATES):
                        raise
            return await self._run_transaction(fallback_engine, run)

    async def write(
        self, work: Callable[Concatenate[Connection, P], T], *args: P.args, **kwargs: P.kwargs
    ) -> T:
        with translate_errors(postgres_error_message):
            return await self._run_transaction(
                self._write_engine, lambda connection: work(connection, *args, **kwargs)
            )

    async def write_durably(
        self, work: Callable[Concatenate[Connection, P], T], *args: P.args, **kwargs: P.kwargs
    ) -> T:
        def run_synchronously(connection: Connection) -> T:
            connection.execute(text("SET LOCAL synchronous_commit = on"))
            return work(connection, *args, **kwargs)

        with translate_errors(postgres_error_message):
            for attempts_left in reversed(range(WRITE_ATTEMPTS_MAX)):
                try:
                    result = await self._run_transaction(self._write_engine, run_synchronously)
                    break
                except Exception as error:
                    if not attempts_left or get_sqlstate(error) not in WRITE_CONFLICT_STATES:
                        raise
        self._last_durable_write_s = time.monotonic()
        return result

    async def write_lease(self, work: Callable[[Connection], T]) -> T:
        with translate_errors(postgres_error_message):
            return await self._run_transaction(self._lease_engine, work)

    async def purge_deleted_data(self) -> None:
        """Do nothing: PostgreSQL deletes a table's file when the table is dropped."""

    async def close(self) -> None:
        for driver in self._committing:
            driver.terminate()  # before the event loop's shutdown can cancel the commit
        for engine in (self._write_engine, self._lease_engine, *self._read_engines):
            await engine.dispose()

    async def _run_transaction(self, engine: "AsyncEngine", work: Callable[[Connection], T]) -> T:
        """Run a transaction in its own task, so that cancelling the caller always succeeds.

        Otherwise the cleanup would wait for the server. If the connection were lost meanwhile, that
        error would replace the cancellation, and a retry loop would continue. A commit is never
        cancelled: the server would stop waiting for its standby, and expose unreplicated rows.
        """
        driver: Any = None

        def run_until_commit(connection: Connection) -> T:
            nonlocal driver
            result = work(connection)
            self._committing.add(driver := connection.connection.driver_connection)
            return result

        def publish(connection: Connection, topics: set[changes.Topic]) -> None:
            changes.notify(connection, topics)
            if self.check_continuity and changes.Topic.RECORDS in topics:
                changes.commit_and_publish(connection, self.check_continuity, changes.notify)

        def run() -> T:
            with engine.sync_engine.connect() as connection:
                try:
                    self._check_new_connection(engine, connection)
                    steps = connection.info[_AFTER_COMMIT] = list[SessionWork]()
                    result = changes.commit_and_publish(connection, run_until_commit, publish)
                    for step in steps:
                        await_only(step(driver))
                    return result
                finally:
                    self._committing.discard(driver)

        return await run_detached(greenlet_spawn(run), may_cancel=lambda: driver is None)

    def _check_new_connection(self, engine: "AsyncEngine", connection: Connection) -> None:
        if self.check_continuity is None or "is_checked" in connection.info:
            return
        if engine is self._write_engine:
            changes.commit_and_publish(connection, self.check_continuity, changes.notify)
        elif engine is self._read_engines[-1]:
            with self._write_engine.sync_engine.connect() as writer:
                changes.commit_and_publish(writer, self.check_continuity, changes.notify)
        connection.info["is_checked"] = True


def _create_postgres_engine(
    url: str, session_attrs: str, settings: dict[str, str], isolation: Any, read_only: bool = False
) -> "AsyncEngine":
    """Create a connection pool with the books service's settings.

    `session_attrs` selects the kind of server if the URL lists several hosts.
    """
    server_settings = {"application_name": "tallystick books", **settings}
    server_settings["idle_in_transaction_session_timeout"] = str(IDLE_MS)
    return create_postgres_engine(
        url,
        session_attrs,
        server_settings,
        READERS,
        BUSY_MS / 1000,
        isolation_level=isolation,
        execution_options={"postgresql_readonly": True} if read_only else {},
        pool_recycle=CONNECTION_AGE_S_MAX if session_attrs == PREFER_STANDBY else -1,
    )
