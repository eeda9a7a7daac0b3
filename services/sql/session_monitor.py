"""Ends PostgreSQL sessions whose other end has failed without closing them.

While a process has connections to a primary, a thread sends a heartbeat on one more connection.

- A frozen or disconnected process stops sending heartbeats. The other processes then terminate its
  sessions, which releases its locks. A process that is only busy keeps its transactions. The
  server's idle timeout cannot tell the two apart, and does not run in the middle of a statement.
- If the heartbeat finds a new primary, the connections to the former one are aborted. TCP cannot
  detect a server that is frozen, or that a proxy hides.

The same connection receives the notifications of `changes`, so it is replaced soon if it fails.
"""

import asyncio
import threading
from contextlib import suppress
from functools import cache
from secrets import randbits
from typing import Any, Final
from weakref import WeakKeyDictionary

import structlog
from sqlalchemy import Connection, text

from tallystick.services.sql.changes import CHANNEL, ChangeSignal
from tallystick.services.sql.postgres_hosts import connect
from tallystick.services.sql.postgres_options import CONNECT_S

HEARTBEAT_S: Final = 1.0
STALLED_S: Final = 3
"""Time without a heartbeat after which a process, or the server, is considered to have failed."""
MONITOR_NAME: Final = "tallystick monitor"
"""The `application_name` of the heartbeat's session."""
FEATURE_LEVEL: Final = 3
"""Rises with each release, so that its sessions can be told from earlier ones. It is 0 in 0.4.0."""

_LOCK_CLASS: Final = int.from_bytes(b"tlly")
"""First key of the shared advisory lock that marks a session. The second identifies the process."""
_MARK_SESSION: Final = "SELECT pg_postmaster_start_time()" + "".join(
    f", pg_advisory_lock_shared({_LOCK_CLASS + level}, $1)"
    for level in range(FEATURE_LEVEL, -1, -1)
)
"""Takes one lock for each feature level. Without the lower ones, the previous release would take an
upgrade plan's session for an earlier release's.
"""
_FIND_EARLIER_PROCESSES: Final = text("""
    SELECT objid FROM pg_locks JOIN pg_database ON database = pg_database.oid
    WHERE locktype = 'advisory' AND classid IN (:any, :current) AND datname = current_database()
    GROUP BY objid HAVING NOT bool_or(classid = :current)
""")
# Terminating a commit that waits for a synchronous standby would expose it before it is replicated.
_END_STALLED_SESSIONS: Final = """
    WITH sessions AS (
        SELECT pid, objid AS process, application_name, wait_event,
            coalesce(xact_start, state_change) > now() - make_interval(secs => $1) AS is_recent
        FROM pg_locks JOIN pg_stat_activity USING (pid)
        WHERE locktype = 'advisory' AND classid = $2
            AND usename = session_user AND datname = current_database()
    )
    SELECT pg_terminate_backend(pid) FROM sessions
    WHERE NOT is_recent AND wait_event IS DISTINCT FROM 'SyncRep'
        AND process NOT IN (SELECT process FROM sessions WHERE application_name = $3 AND is_recent)
"""

log = structlog.get_logger("tallystick.database")


class SessionMonitor:
    """Monitors this process's connections to one database, from any number of event loops."""

    def __init__(self, url: str) -> None:
        self.changes = ChangeSignal()
        self._url = url
        self._process_id = randbits(31)
        self._lock = threading.Lock()
        self._is_running = False
        self._connections = WeakKeyDictionary[Any, tuple[asyncio.AbstractEventLoop, object]]()
        """Each asyncpg connection's event loop, and the start time that identifies its server."""

    async def add(self, connection: Any) -> None:
        """Monitor a new connection until it is closed."""
        try:
            server = await connection.fetchval(_MARK_SESSION, self._process_id, timeout=CONNECT_S)
        except BaseException:
            connection.terminate()
            raise
        with self._lock:
            self._connections[connection] = asyncio.get_running_loop(), server
            if not self._is_running:
                self._is_running = True
                threading.Thread(target=asyncio.run, args=[self._run()], daemon=True).start()

    def _has_connections(self) -> bool:
        """Return whether a connection is open. If not, the caller must end the thread."""
        with self._lock:
            self._is_running = any(
                not connection.is_closed() and not loop.is_closed()
                for connection, (loop, _) in self._connections.items()
            )
            return self._is_running

    async def _run(self) -> None:
        while True:
            with suppress(Exception):  # the pools report an unavailable database
                await self._send_heartbeats()
                return
            await asyncio.sleep(HEARTBEAT_S)
            if not self._has_connections():
                return

    async def _send_heartbeats(self) -> None:
        """Connect to the current primary, and send heartbeats while this process uses it."""
        session = await connect(self._url, "read-write", {})
        try:
            async with asyncio.timeout(STALLED_S):
                await session.execute(f"SET application_name = '{MONITOR_NAME}'")
                server = await session.fetchval(_MARK_SESSION, self._process_id)
                is_standby = await session.fetchval("SELECT pg_is_in_recovery()")
                if not is_standby:
                    await session.add_listener(CHANNEL, self._deliver_notification)
                    self.changes.set_connected(True)
            while True:
                if not is_standby:
                    self._abort_connections_to_others(server)
                await asyncio.sleep(HEARTBEAT_S)
                if not self._has_connections():
                    return
                if ended := await session.fetch(
                    _END_STALLED_SESSIONS, STALLED_S, _LOCK_CLASS, MONITOR_NAME, timeout=STALLED_S
                ):
                    log.warning("ended the sessions of a stalled process", count=len(ended))
        finally:
            session.terminate()
            self.changes.set_connected(False)

    def _deliver_notification(self, _session: object, _pid: int, _name: str, topics: str) -> None:
        self.changes.deliver(map(int, filter(str.isdecimal, topics.split())))

    def _abort_connections_to_others(self, primary: object) -> None:
        with self._lock:
            for connection, (loop, server) in self._connections.items():
                if server != primary and not loop.is_closed():
                    loop.call_soon_threadsafe(connection.terminate)


@cache
def get_session_monitor(url: str) -> SessionMonitor:
    """Return this process's monitor for the database at `url`."""
    return SessionMonitor(url)


def is_earlier_release_connected(connection: Connection) -> bool:
    """Return whether a process of an earlier release uses this PostgreSQL database."""
    classes = {"any": _LOCK_CLASS, "current": _LOCK_CLASS + FEATURE_LEVEL}
    return connection.scalar(_FIND_EARLIER_PROCESSES, classes) is not None
