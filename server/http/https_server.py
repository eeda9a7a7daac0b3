"""The HTTPS server: listens on a socket and limits the number and duration of connections.

The TLS handshake, request headers and request body each have a timeout, so slow clients are
disconnected. Requests are handled by `server.http.middleware`.
"""

import asyncio
import logging
import ssl
from typing import Final

from aiohttp import web

from tallystick.network.transport.listen_socket import listen
from tallystick.network.wire.errors import OperationalError
from tallystick.server import bounds
from tallystick.server.http.connection import Connection, connection_to_evict, open_connections
from tallystick.server.http.middleware import FRONT

_PROTOCOL_LOG: Final = logging.getLogger("tallystick.api.protocol")
"""aiohttp's protocol logger, silenced because it logs a stack trace for every malformed request,
which would let an attacker fill the disk.
"""
_PROTOCOL_LOG.setLevel(logging.CRITICAL)

SHUTDOWN_S: Final = 1.0
"""Grace period for running requests at shutdown. After that, their outcome is unknown and clients
must retry.
"""


class _Refuser(asyncio.Protocol):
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
        self._runner = web.AppRunner(app, shutdown_timeout=SHUTDOWN_S)
        self._voice = app[FRONT].voice
        self._context = context
        self._connections_max = connections_max
        self._listening: asyncio.Server | None = None

    async def start(self, host: str, port: int) -> int:
        """Start listening and return the port. If `port` is 0, a free port is chosen."""
        await self._runner.setup()
        try:
            self._listening = await listen(
                self._connection, host, port, self._context, bounds.TLS_HANDSHAKE_S
            )
        except OSError as error:
            raise OperationalError(
                f"cannot listen for clients on {host}:{port}: {error.strerror}. Check whether "
                "another process uses this port"
            ) from error
        bound: int = self._listening.sockets[0].getsockname()[1]
        return bound

    def _connection(self) -> asyncio.Protocol:
        server = self._runner.server
        if server is None or not self._has_room(server):
            return _Refuser()
        return Connection(server, self._count, self._voice, **self._settings)

    def _count(self, status: int) -> None:
        """Count a response in the request metrics when it was sent before routing, such as a parse
        error.
        """
        self._runner.app[FRONT].meters.requests.labels("none", str(status)).inc()

    def _has_room(self, server: web.Server) -> bool:
        """Return whether another connection can be accepted, closing an idle one if necessary."""
        if len(server.connections) < self._connections_max:
            return True
        ours = open_connections(server.connections)
        if len(ours) < self._connections_max:
            return True
        leaving = connection_to_evict(ours)
        if leaving is None or leaving.transport is None:
            return False
        leaving.transport.abort()
        return True

    async def stop(self) -> None:
        """Stop listening, wait briefly for running requests, and close all connections."""
        if self._listening is not None:
            self._listening.close()
        await self._runner.cleanup()
