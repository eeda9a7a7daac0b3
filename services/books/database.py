"""One database behind one port: a SQLite file, or PostgreSQL by a URL. Work is a plain function that gets a connection and runs in
one transaction; the same functions serve both.

    rows = await database.read(history, account, 50)

Decided here: how transactions begin (one snapshot for a read, one writer at a time), pools, where the work runs, what survives a power
cut. Not here: any statement, nor the words for what the world does to a database (`database_faults`).
"""

import asyncio
import math
import os
import time
from collections.abc import Awaitable, Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from functools import partial
from pathlib import Path
from typing import Any, Concatenate, Final, ParamSpec, Protocol, TypeVar

import structlog
from sqlalchemy import Connection, Engine, create_engine, event, text
from sqlalchemy.engine import URL
from sqlalchemy.ext.asyncio import AsyncEngine, create_async_engine

from tallystick.network.wire.errors import OperationalError, Refused
from tallystick.network.wire.reason_codes import RejectReason
from tallystick.services.db.errors import (
    RETRYABLE_READ_STATES,
    UNREACHABLE,
    UNSUPPORTED_CHARACTER,
    UNWRITABLE,
    WRITE_CONFLICT_STATES,
    postgres_error_message,
    sqlite_error_message,
    state_of,
)
from tallystick.services.db.network_filesystems import MOUNTS, network_file_system
from tallystick.services.db.postgres_hosts import PREFER_STANDBY, connect
from tallystick.services.db.postgres_options import options_of

_log = structlog.get_logger("tallystick.books")

P = ParamSpec("P")
T = TypeVar("T")

READERS: Final = 4
"""Reads at once; more wait."""
BUSY_MS: Final = 10_000
"""How long one writer waits for another, and a read for a connection."""
CACHE_KB: Final = 64 * 1024
"""Pages that SQLite's writer keeps in memory: ids and accounts come in no order."""
LOG_BYTES_MAX: Final = 64 * 1024 * 1024
"""Of SQLite's write-ahead log, after which the writer waits for a moment without readers, to begin it anew."""
LOG_WAIT_MS: Final = 1_000
"""How long that moment may take to come. Somebody's long query is not waited for: the log grows until it ends."""
SWEPT: Final = 1
"""SQLite's `user_version` of a file that holds no deleted plain texts."""
SWEEP_TOLD: Final = 100_000_000
"""Bytes from which on the log says how long it took."""
IDLE_MS: Final = 60_000
"""After which PostgreSQL ends a transaction whose process has stopped."""
OVERLAPS_MAX: Final = 8
"""Attempts at one addition while others add the same."""
OWN_S: Final = 1.0
"""So long after somebody has added something, reads go to the primary: he looks for it at once, and a replica may not have it yet."""
RENEW_S: Final = 30
"""Age of a connection that is made anew: a replica that has become the primary gives its readers back to the others."""


AGAIN_S: Final = 1.0
"""Between two attempts to reach a server that was not up at the start."""
TELL_S: Final = 30.0
"""Between two lines about it."""


NOT_BEGUN: Final = "the books have not begun: start them with `tallystick books run`"


class Unreachable(OperationalError):
    """The database's server does not answer now."""


class Database(Protocol):
    """Where the books are kept. `OperationalError` says in one sentence what is wrong with it; the next call tries again."""

    async def read(
        self, work: Callable[Concatenate[Connection, P], T], *args: P.args, **kwargs: P.kwargs
    ) -> T:
        """`work(connection, …)` on one snapshot, which ends with it. It may run twice, when a replica fails."""
        ...

    async def write(
        self, work: Callable[Concatenate[Connection, P], T], *args: P.args, **kwargs: P.kwargs
    ) -> T:
        """`work(connection, …)` in one transaction, kept when it returns and gone when it raises. For what follows from the ledger: a
        power cut may take the last seconds of it, whole transactions, the newest first."""
        ...

    async def keep(
        self, work: Callable[Concatenate[Connection, P], T], *args: P.args, **kwargs: P.kwargs
    ) -> T:
        """`write` for what people have added and nobody can compute again: on the disk when it returns. It may run several times, when others
        write the same at that moment."""
        ...

    async def sweep(self) -> None:
        """Leave nothing of what earlier releases kept in plain texts and deleted. It is done once, and takes time only for a large file."""
        ...

    async def close(self) -> None: ...


def open_database(url: str, replica: str = "", cache_kb: int = CACHE_KB) -> Database:
    """The database of a URL: `sqlite:///books.sqlite` or `postgresql://user@host/name`, with the options that psql knows. `replica`:
    PostgreSQL only, where reads go. `cache_kb`: SQLite only. `OperationalError` says what is wrong with the URL, never with its password."""
    if url.startswith("sqlite:///") and not replica:
        return SqliteDatabase(Path(url.removeprefix("sqlite:///")), cache_kb=cache_kb)
    if url.startswith("sqlite:///"):
        raise OperationalError("`replica` is for PostgreSQL, and `database` names a SQLite file")
    if url.startswith(_POSTGRES) and (replica or url).startswith(_POSTGRES):
        return PostgresDatabase(url, replica)
    raise OperationalError("the database is sqlite:///FILE or postgresql://USER@HOST/NAME")


_POSTGRES: Final = ("postgresql://", "postgres://")


@contextmanager
def _worded(sentence_of: Callable[[BaseException], str | None]) -> Iterator[None]:
    """What the world does comes out as `OperationalError`, a text that no database of ours holds as `Refused`, what we did wrong as it is."""
    try:
        yield
    except Exception as error:
        if state_of(error) in UNWRITABLE:
            raise Refused(RejectReason.BAD_FIELD, UNSUPPORTED_CHARACTER) from None
        sentence = sentence_of(error)
        if sentence is None:
            raise
        raise (Unreachable if sentence == UNREACHABLE else OperationalError)(sentence) from None


async def write_once_up(
    database: Database,
    work: Callable[Concatenate[Connection, P], T],
    *args: P.args,
    **kwargs: P.kwargs,
) -> T:
    """`database.write`, as soon as its server answers: after a machine's start it may come later than the books."""
    told_s = -math.inf
    while True:
        try:
            return await database.write(work, *args, **kwargs)
        except Unreachable as error:
            if time.monotonic() - told_s > TELL_S:
                told_s = time.monotonic()
                _log.warning("the books wait for their database", why=str(error))
            await asyncio.sleep(AGAIN_S)


def restore_marker(path: Path) -> Path:
    """Return the file that exists while the SQLite store at `path` is being restored."""
    return Path(f"{path.resolve()}.restoring")


class SqliteDatabase:
    """One file. Reads run side by side in threads, writes one after the other."""

    def __init__(
        self,
        path: Path,
        log_bytes_max: int = LOG_BYTES_MAX,
        mounts: Path = MOUNTS,
        cache_kb: int = CACHE_KB,
    ) -> None:
        kind = network_file_system(path, mounts)
        if kind is not None:
            raise OperationalError(
                f"{path} lies on a network file system ({kind}), where SQLite's files get damaged. Name a folder on a disk of this"
                f' machine, or use PostgreSQL: database = "postgresql://USER@HOST/NAME"'
            )
        if restore_marker(path).exists():
            raise OperationalError(
                f"a restore of {path} is running or was interrupted. Wait for it, or run"
                " `tallystick books restore` again"
            )
        self.path = path
        self._is_there = False
        """Somebody has written into the file."""
        self._log_bytes_max = self._log_bytes_next = log_bytes_max
        self._reading = _sqlite(path, "BEGIN", ("query_only=ON",))
        self._writing = _sqlite(
            path,
            "BEGIN IMMEDIATE",
            ("journal_mode=WAL", f"cache_size=-{cache_kb}", f"journal_size_limit={log_bytes_max}"),
        )
        self._readers = ThreadPoolExecutor(READERS, "books-read")
        self._writer = ThreadPoolExecutor(1, "books-write")

    async def read(
        self, work: Callable[Concatenate[Connection, P], T], *args: P.args, **kwargs: P.kwargs
    ) -> T:
        def run() -> T:
            if (
                not self._is_there
            ):  # SQLite would make the file, and its owner might be the wrong user
                self._is_there = self.path.exists() and self.path.stat().st_size > 0
                if not self._is_there:
                    raise OperationalError(NOT_BEGUN)
            with _worded(sqlite_error_message), self._reading.begin() as connection:
                return work(connection, *args, **kwargs)

        return await asyncio.get_running_loop().run_in_executor(self._readers, run)

    async def write(
        self, work: Callable[Concatenate[Connection, P], T], *args: P.args, **kwargs: P.kwargs
    ) -> T:
        return await self._write("NORMAL", lambda connection: work(connection, *args, **kwargs))

    async def keep(
        self, work: Callable[Concatenate[Connection, P], T], *args: P.args, **kwargs: P.kwargs
    ) -> T:
        return await self._write("FULL", lambda connection: work(connection, *args, **kwargs))

    async def _write(self, synchronous: str, work: Callable[[Connection], T]) -> T:
        def run() -> T:
            with _worded(sqlite_error_message), self._writing.connect() as connection:
                driver: Any = connection.connection.driver_connection
                driver.execute(f"PRAGMA synchronous={synchronous}")
                with connection.begin():
                    done = work(connection)
                self._bound_log(driver)
            return done

        return await asyncio.get_running_loop().run_in_executor(self._writer, run)

    def _bound_log(self, driver: Any) -> None:
        """SQLite empties its log by itself between two reads. Where there always is one, the writer waits for a moment without; if none
        comes, the next wait is due once the log has grown by as much again."""
        log = self.path.with_name(self.path.name + "-wal")
        size = log.stat().st_size if log.exists() else 0
        if size <= self._log_bytes_max:
            self._log_bytes_next = self._log_bytes_max
        if size <= self._log_bytes_next:
            return
        driver.execute(f"PRAGMA busy_timeout={LOG_WAIT_MS}")
        in_use = driver.execute("PRAGMA wal_checkpoint(TRUNCATE)").fetchone()[0]
        driver.execute(f"PRAGMA busy_timeout={BUSY_MS}")
        self._log_bytes_next = self._log_bytes_max + (size if in_use else 0)
        if in_use:
            _log.warning(
                "somebody's query of the books' database lasts long: until it ends, this file grows",
                file=str(log),
                megabytes=size // 1_000_000,
            )

    async def sweep(self) -> None:
        """SQLite leaves deleted rows in its pages until these are used again. So the file is written anew, and its log begun anew."""

        def run() -> None:
            with _worded(sqlite_error_message), self._writing.connect() as connection:
                driver: Any = connection.connection.driver_connection
                if driver.execute("PRAGMA user_version").fetchone()[0] >= SWEPT:
                    return
                size, began_s = self.path.stat().st_size, time.monotonic()
                driver.execute("VACUUM")
                driver.execute("PRAGMA wal_checkpoint(TRUNCATE)")
                driver.execute(f"PRAGMA user_version={SWEPT}")
                if size > SWEEP_TOLD:
                    seconds = round(time.monotonic() - began_s)
                    _log.info("the file was written anew, once", bytes=size, seconds=seconds)

        try:
            await asyncio.get_running_loop().run_in_executor(self._writer, run)
        except OperationalError as error:
            _log.warning(
                "the file may still hold deleted texts of an earlier release; the next start tries again to write it anew, which takes as"
                " much room once more",
                why=str(error),
            )

    async def close(self) -> None:
        for threads in (self._readers, self._writer):
            threads.shutdown()
        self._reading.dispose()
        self._writing.dispose()


def _sqlite(path: Path, begin: str, pragmas: tuple[str, ...]) -> Engine:
    """An engine whose transactions begin as we say, not when the driver thinks so."""
    engine = create_engine(
        URL.create("sqlite", database=os.fspath(path)),
        connect_args={"timeout": BUSY_MS / 1000, "check_same_thread": False},
    )

    @event.listens_for(engine, "connect")
    def _connected(connection: Any, _: object) -> None:
        connection.isolation_level = None
        for pragma in pragmas:
            connection.execute(f"PRAGMA {pragma}")

    @event.listens_for(engine, "begin")
    def _begun(connection: Connection) -> None:
        connection.exec_driver_sql(begin)

    return engine


class PostgresDatabase:
    """A server, and perhaps a replica of it for reads."""

    def __init__(self, primary: str, replica: str) -> None:
        self._writing = _postgres(
            primary, "read-write", {"synchronous_commit": "off"}, "READ COMMITTED"
        )
        reading = partial(_postgres, settings={}, isolation="REPEATABLE READ", only_reads=True)
        self._reading = [reading(replica, PREFER_STANDBY)] if replica else []
        self._reading.append(reading(primary, "read-write"))
        self._kept_s = -math.inf
        """When somebody has last added something here."""

    async def read(
        self, work: Callable[Concatenate[Connection, P], T], *args: P.args, **kwargs: P.kwargs
    ) -> T:
        with _worded(postgres_error_message):
            own = time.monotonic() - self._kept_s < OWN_S
            *others, last = reversed(self._reading) if own else self._reading
            for engine in others:
                try:
                    return await _run(engine, lambda connection: work(connection, *args, **kwargs))
                except Exception as error:
                    # It is down, or has cancelled a read that stood in the way of what it receives.
                    if not state_of(error).startswith(RETRYABLE_READ_STATES):
                        raise
            return await _run(last, lambda connection: work(connection, *args, **kwargs))

    async def write(
        self, work: Callable[Concatenate[Connection, P], T], *args: P.args, **kwargs: P.kwargs
    ) -> T:
        with _worded(postgres_error_message):
            return await _run(self._writing, lambda connection: work(connection, *args, **kwargs))

    async def keep(
        self, work: Callable[Concatenate[Connection, P], T], *args: P.args, **kwargs: P.kwargs
    ) -> T:
        def durable(connection: Connection) -> T:
            connection.execute(text("SET LOCAL synchronous_commit = on"))
            return work(connection, *args, **kwargs)

        with _worded(postgres_error_message):
            for left in reversed(range(OVERLAPS_MAX)):
                try:
                    done = await _run(self._writing, durable)
                    break
                except Exception as error:
                    if not left or state_of(error) not in WRITE_CONFLICT_STATES:
                        raise
        self._kept_s = time.monotonic()
        return done

    async def sweep(self) -> None:
        """The server deletes a table's file with the table, so nothing is left to do."""

    async def close(self) -> None:
        for engine in (self._writing, *self._reading):
            await engine.dispose()


async def _run(engine: AsyncEngine, work: Callable[[Connection], T]) -> T:
    async with engine.begin() as connection:
        return await connection.run_sync(work)


def _postgres(
    url: str, wanted: str, settings: dict[str, str], isolation: Any, only_reads: bool = False
) -> AsyncEngine:
    """A pool of connections that comes back by itself with its server, or with the one that takes its place. `wanted`: of several, which."""
    options_of(url)  # whatever is wrong with them is said at the start
    own = {"application_name": "tallystick books", **settings}
    own["idle_in_transaction_session_timeout"] = str(IDLE_MS)

    def connecting(*_: object, **options: Any) -> Awaitable[Any]:
        return connect(url, wanted, own)

    return create_async_engine(
        "postgresql+asyncpg://",
        isolation_level=isolation,
        execution_options={"postgresql_readonly": True} if only_reads else {},
        connect_args={"async_creator_fn": connecting},
        pool_pre_ping=True,
        pool_size=READERS,
        max_overflow=0,
        pool_timeout=BUSY_MS / 1000,
        pool_recycle=RENEW_S,
    )
