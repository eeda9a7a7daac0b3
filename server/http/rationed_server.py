"""An HTTPS server for a process with more urgent work, such as consensus.

TLS handshakes and uploads cost time before any handler runs, and even if the request is refused.
Here they take turns. A client beyond its share waits, and TCP slows it down.
"""

import asyncio
import socket
import ssl
from contextlib import suppress
from typing import Any, Final

from aiohttp import web

from tallystick.common.background_tasks import start_background_task
from tallystick.common.cpu_contention import ContentionMeter
from tallystick.common.turn_queue import Caller, Shares, TurnQueue
from tallystick.network.transport.tls_acceptor import TlsAcceptor
from tallystick.server import bounds
from tallystick.server.http.connection import Connection
from tallystick.server.http.https_server import ApiServer

BYTE_COST_S: Final = 1e-8
"""The CPU time charged for decrypting, copying and parsing one byte."""
UPLOAD_SHARES: Final = Shares(party=0.2, total=0.3)
"""20 MB/s for one client, 30 MB/s for all, and about 500 kB per iteration of the event loop."""
FREE_BYTES_MAX: Final = 4_096
"""A read of up to this size, such as one payment with its headers, costs less than a turn."""


class RationedConnection(Connection):
    """Holds received data, and stops reading, until its principal or address has a turn."""

    def __init__(
        self, turns: TurnQueue, contention: ContentionMeter, *arguments: Any, **settings: Any
    ) -> None:
        # aiohttp would decompress even a refused body, to a thousand times the charged size.
        super().__init__(*arguments, auto_decompress=False, **settings)
        self._turns = turns
        self._contention = contention
        self._held_chunks: list[bytes] = []
        self._delivery: asyncio.Task[None] | None = None

    def data_received(self, data: bytes) -> None:
        transport = self.transport
        # aiohttp passes empty data to resume its parser.
        if transport is None or len(data) <= (0 if self._held_chunks else FREE_BYTES_MAX):
            super().data_received(data)
            return
        if not self._held_chunks:
            address = (transport.get_extra_info("peername") or ())[:1]
            caller = Caller(self.principal or address, "upload")
            if self._turns.try_begin_turn(caller):
                self._deliver_data(caller, data)
                return
            self._delivery = start_background_task(self._deliver_later(caller, transport), "upload")
        self._held_chunks.append(data)
        transport.pause_reading()

    def connection_lost(self, exc: BaseException | None) -> None:
        if self._delivery is not None:
            self._delivery.cancel()
        self._held_chunks.clear()
        super().connection_lost(exc)

    async def _deliver_later(self, caller: Caller, transport: asyncio.Transport) -> None:
        await self._turns.begin_turn(caller)
        data = b"".join(self._held_chunks)
        self._held_chunks.clear()
        if not transport.is_closing():
            transport.resume_reading()  # first, because aiohttp may pause it again
        self._deliver_data(caller, data)

    def _deliver_data(self, caller: Caller, data: bytes) -> None:
        self._turns.end_turn(caller, self._contention.estimate_duration_s(len(data) * BYTE_COST_S))
        super().data_received(data)


class RationedApiServer(ApiServer):
    """An `ApiServer` whose handshakes and uploads take turns."""

    def __init__(self, app: web.Application, context: ssl.SSLContext, **limits: Any) -> None:
        super().__init__(app, context, **limits)
        self._acceptor = TlsAcceptor(self._create_protocol, context, self._serve_client)
        self._upload_turns = TurnQueue(UPLOAD_SHARES)
        self._contention = ContentionMeter()

    async def _start_listening(self, host: str, port: int) -> int:
        return await self._acceptor.start(host, port)

    async def _stop_listening(self) -> None:
        await self._acceptor.stop()

    async def _serve_client(self, client: socket.socket, address: str) -> None:
        with suppress(OSError, ValueError):  # anyone can fail a handshake, so it is not logged
            await self._acceptor.complete_handshake(client, address, bounds.TLS_HANDSHAKE_S)

    def _create_connection(self, server: web.Server) -> Connection:
        return RationedConnection(
            self._upload_turns,
            self._contention,
            server,
            self._count_response,
            self._error_style,
            **self._settings,
        )
