"""Creates the SQLAlchemy engines of the books database and the key database.

The callers choose the pragmas, isolation levels and pool sizes, because their durability and
erasure requirements differ.
"""

import asyncio
import os
from collections.abc import Mapping, Sequence
from pathlib import Path
from secrets import token_hex
from typing import TYPE_CHECKING, Any, Final

from sqlalchemy import Engine, LargeBinary, create_engine, event
from sqlalchemy.engine import URL
from sqlalchemy.util.concurrency import await_only

from tallystick.common.errors import OperationalError
from tallystick.services.sql.errors import PGBOUNCER_MESSAGE
from tallystick.services.sql.postgres_hosts import connect
from tallystick.services.sql.postgres_options import CONNECT_S, parse_url_options
from tallystick.services.sql.session_monitor import get_session_monitor

if TYPE_CHECKING:
    from sqlalchemy.ext.asyncio import AsyncEngine

_NOTIFY_ROUND_TRIPS: Final = 5
_NOTIFY_PAUSE_S: Final = 0.05
_URLS_WITH_SESSIONS: Final[set[str]] = set()
"""The URLs that have passed `_require_session_pooling`."""


class _PlainBinary(LargeBinary):
    """Passes bytes to the driver unchanged, which saves a call for each id, key and ciphertext."""

    def bind_processor(self, dialect: object) -> None:
        return None


def create_sqlite_engine(
    path: Path,
    begin: str,
    pragmas: Sequence[str],
    busy_s: float,
    cached_statements: int = 128,
    **options: Any,
) -> Engine:
    """Create an engine for a SQLite file, which is opened on first use.

    Args:
        path: The database file.
        begin: The statement that starts each transaction, in place of the driver's implicit BEGIN.
        pragmas: Settings for each new connection, such as "query_only=ON".
        busy_s: How long to wait for another connection's lock.
        cached_statements: How many prepared statements each connection keeps. Every length of an
            `IN` list is another statement.
        options: Further arguments for `create_engine`.
    """
    engine = create_engine(
        URL.create("sqlite", database=os.fspath(path)),
        connect_args={
            "timeout": busy_s,
            "check_same_thread": False,
            "cached_statements": cached_statements,
        },
        **options,
    )

    @event.listens_for(engine, "connect")
    def configure(connection: Any, _: object) -> None:
        connection.isolation_level = None
        for pragma in pragmas:
            connection.execute(f"PRAGMA {pragma}")

    def start_transaction(dbapi_connection: Any) -> None:
        dbapi_connection.execute(begin)

    # A listener for the "begin" event would make every statement dispatch events.
    engine.dialect.do_begin = start_transaction  # type: ignore[method-assign]
    engine.dialect.colspecs = {**engine.dialect.colspecs, LargeBinary: _PlainBinary}
    return engine


def create_postgres_engine(
    url: str,
    target: str,
    settings: Mapping[str, str],
    connections: int,
    busy_s: float,
    disabled_settings: Sequence[str] = (),
    **options: Any,
) -> "AsyncEngine":
    """Create a PostgreSQL connection pool that reconnects after a server restart or failover.

    Args:
        url: The connection URL.
        target: The kind of server to select if the URL lists several hosts, such as "read-write".
        settings: Server settings for each new connection.
        connections: The size of the pool.
        busy_s: How long to wait for a free connection.
        disabled_settings: Planner settings to turn off.
        options: Further arguments for `create_async_engine`.

    Raises:
        OperationalError: The URL has an unsupported option.
    """
    from sqlalchemy.ext.asyncio import create_async_engine  # also loads the ORM, which is large

    parse_url_options(url)  # report invalid options at startup
    setup = "; ".join(f"SET {name} = off" for name in ("jit", *disabled_settings))

    async def open_connection(*_: object, **__: object) -> Any:
        connection = await connect(url, target, dict(settings))
        try:
            # Until a table is analyzed, a cheap query can look costly enough to be compiled, which
            # takes up to a second. PgBouncer would refuse this as a startup parameter.
            await connection.execute(setup, timeout=CONNECT_S)
            if target == "read-write" and url not in _URLS_WITH_SESSIONS:
                async with asyncio.timeout(CONNECT_S):
                    await _require_session_pooling(connection, url)
                _URLS_WITH_SESSIONS.add(url)
        except BaseException:
            connection.terminate()
            raise
        if target == "read-write":
            await get_session_monitor(url).add(connection)
        return connection

    engine = create_async_engine(
        "postgresql+asyncpg://",
        connect_args={"async_creator_fn": open_connection},
        pool_pre_ping=True,
        pool_use_lifo=True,  # the latest connection has the prepared statements and warm caches
        pool_size=connections,
        max_overflow=0,
        pool_timeout=busy_s,
        **options,
    )
    engine.dialect.do_ping = _ping  # type: ignore[method-assign]
    return engine


async def _require_session_pooling(connection: Any, url: str) -> None:
    """Raise `OperationalError` if a pooler takes the session away between transactions.

    Notifications would be lost, and `session_monitor` would end healthy sessions. The test
    notification comes from a second connection, because a pooler does deliver a client's own.
    """
    pid, is_standby = await connection.fetchrow("SELECT pg_backend_pid(), pg_is_in_recovery()")
    if pid == connection.get_server_pid() or is_standby:  # a pooler reports an invented id
        return
    channel, has_arrived = f"tallystick_{token_hex(8)}", asyncio.Event()
    await connection.add_listener(channel, lambda *_: has_arrived.set())
    sender = await connect(url, "read-write", {})
    try:
        await sender.execute(f"NOTIFY {channel}")
    finally:
        sender.terminate()
    for _ in range(_NOTIFY_ROUND_TRIPS):  # not a timeout, which a slow server could exceed
        await asyncio.sleep(_NOTIFY_PAUSE_S)
        await connection.execute("SELECT 1")
        if has_arrived.is_set():
            return
    raise OperationalError(PGBOUNCER_MESSAGE)


def _ping(dbapi_connection: Any) -> bool:
    """Test a pooled connection with one round trip. The dialect's own test takes three."""
    try:
        await_only(dbapi_connection.driver_connection.execute("SELECT 1"))
    except Exception:  # noqa: BLE001  # the pool reconnects, and reports a lasting error
        return False
    return True
