"""Exchanges one report between two nodes, over a short connection of its own."""

import asyncio
from contextlib import suppress

from aiohttp import ClientError, ClientSession, WSMsgType, web

from tallystick.network.transport.connection import CLOSE_SECONDS_MAX, close_socket
from tallystick.network.transport.dialer import DIAL_SECONDS_MAX, connect
from tallystick.network.transport.tls import get_peer_key_hash
from tallystick.network.wire.validator_survey import REPORT_BYTES_MAX

REPORT_PATH = "/report"
REPORT_ROUTE = REPORT_PATH + "/{subject:[0-9]{1,5}}"
REPORT_SECONDS_MAX = DIAL_SECONDS_MAX + 1
"""The timeout for connecting to a peer and receiving its report."""


async def send_report(request: web.Request, report: bytes) -> web.StreamResponse:
    """Send `report` to the authenticated peer that made the request."""
    socket = web.WebSocketResponse(
        timeout=CLOSE_SECONDS_MAX, max_msg_size=REPORT_BYTES_MAX, compress=False
    )
    await socket.prepare(request)
    with suppress(ConnectionError, TimeoutError):
        await socket.send_bytes(report)
        await socket.receive(REPORT_SECONDS_MAX)  # the peer checks our key, and then closes
    await close_socket(socket, "the report was sent")
    return socket


async def receive_report(
    session: ClientSession, host: str, port: int, tls_key_hash: bytes, subject: int
) -> bytes | None:
    """Return the report on `subject` from the node with this TLS key, or None on failure."""
    path = f"{REPORT_PATH}/{subject}"
    try:
        async with asyncio.timeout(REPORT_SECONDS_MAX):
            socket = await connect(session, host, port, path, REPORT_BYTES_MAX)
            try:
                if get_peer_key_hash(socket.get_extra_info("ssl_object")) != tls_key_hash:
                    return None
                message = await socket.receive()
            finally:
                await close_socket(socket, "the exchange is over")
    except (ClientError, OSError, TimeoutError):
        return None
    return bytes(message.data) if message.type is WSMsgType.BINARY else None
