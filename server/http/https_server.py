"""The HTTPS server: listens on a socket and limits the number and duration of connections.

The TLS handshake, request headers and request body each have a timeout, so slow clients are
disconnected. Requests are handled by `server.http.middleware`.
"""

import asyncio
import logging
import ssl
import time
from typing import Final

from aiohttp import web

from tallystick.common.address import HostPort
from tallystick.common.errors import OperationalError, require_present
from tallystick.network.transport.listen_socket import listen
from tallystick.server import bounds
from tallystick.server.http.connection import (
    Connection,
    choose_connection_to_evict,
    list_open_connections,
)
from tallystick.server.http.middleware import MIDDLEWARE
from tallystick.server.http.readiness import DRAIN_S, DRAINING, read_drain_delay_s

_PROTOCOL_LOG: Final = logging.getLogger("tallystick.api.protocol")
"""aiohttp's protocol logger, silenced because it logs a stack trace for every malformed request,
which would let an attacker fill the disk.
"""
_PROTOCOL_LOG.setLevel(logging.CRITICAL)

CANCEL_S: Final = 0.5
"""Time that a request gets after draining. Then its outcome is unknown to the client."""
DRAIN_POLL_S: Final = 0.02


class _RejectingProtocol(asyncio.Protocol):
    """Immediately closes a connection that exceeds the connection limit."""

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        transport.close()


class ApiServer:
    """An HTTPS server for one aiohttp application. Call `start` and `stop` once each."""

    def __init__(
        self,
        app: web.Application,
        context: ssl.SSLContext,
        connections_max: int = bounds.CONNECTIONS_MAX,
        idle_s: float = bounds.IDLE_CONNECTION_S,
    ) -> None:
        self._settings = {
            "access_log": None,
            "logger": _PROTOCOL_LOG,
            "keepalive_timeout": idle_s,
            "max_line_size": bounds.HEADER_BYTES_MAX,
            "max_field_size": bounds.HEADER_BYTES_MAX,
        }
        self._draining = app.setdefault(DRAINING, asyncio.Event())
        self._drain_delay_s = read_drain_delay_s()
        self._runner = web.AppRunner(app, shutdown_timeout=CANCEL_S)
        self._error_style = app[MIDDLEWARE].error_style
        self._context = context
        self._connections_max = connections_max
        self._listener: asyncio.Server | None = None
        self._is_started = False

    async def start(self, host: str, port: int) -> int:
        """Start listening and return the port. If `port` is 0, a free port is chosen."""
        await self._runner.setup()
        try:
            bound_port = await self._start_listening(host, port)
        except OSError as error:
            raise OperationalError(
                f"cannot listen for clients on {HostPort(host, port)}: {error.strerror}. Check whether "
                "another process uses this port"
            ) from error
        self._is_started = True
        return bound_port

    async def _start_listening(self, host: str, port: int) -> int:
        self._listener = await listen(
            self._create_protocol,
            host,
            port,
            self._context,
            bounds.TLS_HANDSHAKE_S,
            backlog=bounds.CONNECTIONS_MAX,
        )
        bound_port: int = self._listener.sockets[0].getsockname()[1]
        return bound_port

    async def _stop_listening(self) -> None:
        require_present(self._listener, "the server has not started").close()

    def _create_connection(self, server: web.Server) -> Connection:
        return Connection(server, self._count_response, self._error_style, **self._settings)

    def _create_protocol(self) -> asyncio.Protocol:
        server = self._runner.server
        if server is None or not self._ensure_capacity(server):
            return _RejectingProtocol()
        connection = self._create_connection(server)
        connection.is_draining = self._draining.is_set()
        return connection

    def _count_response(self, status: int) -> None:
        """Count a response that was sent before routing, such as a parse error."""
        self._runner.app[MIDDLEWARE].metrics.requests.labels("none", str(status)).inc()

    def _ensure_capacity(self, server: web.Server) -> bool:
        """Return whether another connection can be accepted, closing an idle one if necessary."""
        if len(server.connections) < self._connections_max:
            return True
        connections = list_open_connections(server.connections)
        if len(connections) < self._connections_max:
            return True
        victim = choose_connection_to_evict(connections)
        if victim is None or victim.transport is None:
            return False
        victim.transport.abort()
        return True

    async def stop(self, drain_s: float = DRAIN_S) -> None:
        """Drain the server and close all connections.

        `/readyz` fails at once, and each response closes its connection. After the drain delay, the
        server stops listening and the application's `on_shutdown` handlers end streams and long
        polls. Other requests may finish until `drain_s` has passed, and are then cancelled.
        """
        deadline_s = time.monotonic() + drain_s
        self._draining.set()
        if self._is_started:
            for connection in self._list_connections():
                connection.is_draining = True
            await asyncio.sleep(self._drain_delay_s)
            await self._stop_listening()
            # aiohttp's own shutdown stops reading, which would cut off a body that is on its way.
            while time.monotonic() < deadline_s and any(
                connection.is_busy for connection in self._list_connections()
            ):
                await self._runner.app.shutdown()
                await asyncio.sleep(DRAIN_POLL_S)
        requests = self._list_request_tasks()
        await self._runner.cleanup()
        for request in requests:
            if not request.cancelling():  # aiohttp skips a request whose client has disconnected
                request.cancel()
        if requests:
            await asyncio.wait(requests, timeout=CANCEL_S)

    def _list_request_tasks(self) -> list[asyncio.Task[object]]:
        server = self._runner.server
        return [
            connection.request_task
            for connection in (server.connections if server else ())
            if isinstance(connection, Connection) and connection.request_task
        ]

    def _list_connections(self) -> list[Connection]:
        server = self._runner.server
        return [] if server is None else list_open_connections(server.connections)
