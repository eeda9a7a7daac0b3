"""Runs the HTTPS server of an application: its listening socket, its connections and their bounds.

Slow clients lose their connection: handshake, request head and body each have a time limit. The number of
connections is limited, too. Not here: what is served (`server.http.middleware`).
"""

import asyncio
import logging
import ssl
from typing import Final

from aiohttp import web

from tallystick.network.transport.listen_socket import listen
from tallystick.network.wire.errors import OperationalError
from tallystick.server import bounds
from tallystick.server.http.connection import Connection, open_ones, to_give_up
from tallystick.server.http.middleware import FRONT

_PROTOCOL_LOG: Final = logging.getLogger("tallystick.api.protocol")
"""aiohttp logs every malformed request as an error with a stack trace, so a stranger could fill the disk."""
_PROTOCOL_LOG.setLevel(logging.CRITICAL)

SHUTDOWN_S: Final = 1.0
"""How long running requests may take to end when the process stops. After that their outcome is open, and clients
ask again."""


class _Refuser(asyncio.Protocol):
    """Accepts a connection beyond the bound, and closes it at once."""

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        transport.close()


class ApiServer:
    """The listening socket of one application. Call `start` and `stop` once each."""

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
        """Start to listen, and return the port (`port` 0 asks for any free one)."""
        await self._runner.setup()
        try:
            self._listening = await listen(
                self._connection, host, port, self._context, bounds.TLS_HANDSHAKE_S
            )
        except OSError as error:
            raise OperationalError(
                f"cannot listen for clients on {host}:{port}: {error.strerror}. Does something else listen there?"
            ) from error
        bound: int = self._listening.sockets[0].getsockname()[1]
        return bound

    def _connection(self) -> asyncio.Protocol:
        server = self._runner.server
        if server is None or not self._has_room(server):
            return _Refuser()
        return Connection(server, self._count, self._voice, **self._settings)

    def _count(self, status: int) -> None:
        """Count an answer that no route gave."""
        self._runner.app[FRONT].meters.requests.labels("none", str(status)).inc()

    def _has_room(self, server: web.Server) -> bool:
        """Return whether there is room for one more connection, closing an idle one if need be."""
        if len(server.connections) < self._connections_max:
            return True
        ours = open_ones(server.connections)
        if len(ours) < self._connections_max:
            return True
        leaving = to_give_up(ours)
        if leaving is None or leaving.transport is None:
            return False
        leaving.transport.abort()
        return True

    async def stop(self) -> None:
        """Stop listening, let running requests end, and close all connections."""
        if self._listening is not None:
            self._listening.close()
        await self._runner.cleanup()
