"""Opens a WebSocket connection to a peer, and explains connection failures.

`tallystick.network.transport.peer_connections` decides when to connect, and
`tallystick.network.transport.connection` runs the open connection.
"""

import asyncio

from aiohttp import (
    ClientConnectorError,
    ClientOSError,
    ClientSession,
    ClientSSLError,
    ClientWebSocketResponse,
    ClientWSTimeout,
    ServerDisconnectedError,
    WSServerHandshakeError,
    web,
)

from tallystick.common.address import HostPort
from tallystick.network.handshake import HEARTBEAT_SECONDS
from tallystick.network.transport.connection import CLOSE_SECONDS_MAX
from tallystick.network.wire import bounds

PATH = "/peer"
DIAL_SECONDS_MAX = 3.0
"""The timeout for TCP and TLS, which detects an unreachable peer. Healthy nodes take about 7 ms."""

UPGRADE_SECONDS_MAX = 6.0
"""The further time for the WebSocket upgrade. A peer that has completed TLS is alive, and if it is
overloaded, abandoning the dial would only cost it another handshake.
"""


async def connect(
    session: ClientSession,
    host: str,
    port: int,
    path: str = PATH,
    message_bytes_max: int = bounds.FRAME_BYTES_MAX,
    upgrade_s: float = 0.0,
) -> ClientWebSocketResponse[bool]:
    """Open a WebSocket to `host` and `port`. Raises `ClientError`, `OSError` or `TimeoutError`.

    `upgrade_s` extends the whole dial, while `session` still limits TCP and TLS.
    """
    async with asyncio.timeout(DIAL_SECONDS_MAX + upgrade_s):
        return await session.ws_connect(
            f"wss://{HostPort(host, port)}{path}",
            max_msg_size=message_bytes_max + 1,
            heartbeat=HEARTBEAT_SECONDS,
            compress=0,
            timeout=ClientWSTimeout(ws_close=CLOSE_SECONDS_MAX),
        )


def explain_dial_error(error: Exception) -> str:
    """Return an explanation for the operator of why `connect` failed."""
    detail = f"{type(error).__name__}: {error}"
    if isinstance(error, WSServerHandshakeError):
        if error.status == web.HTTPForbidden.status_code:
            return (
                "the peer rejected this node's key; check that the key belongs to a validator or "
                "is in the peer's list of peers"
            )
        if error.status == web.HTTPConflict.status_code:
            return "the peer still has an earlier connection to this node"
        if error.status == web.HTTPGone.status_code:
            return "the peer rejected this node's key because it is no longer in the validator set"
    if isinstance(error, TimeoutError):
        return "the connection timed out; the peer is unreachable, or a node is overloaded"
    if isinstance(error, ClientSSLError):
        return f"the peer's certificate does not match the configured one ({detail})"
    never_connected = isinstance(error, ClientConnectorError)
    if isinstance(error, ServerDisconnectedError | ClientOSError) and not never_connected:
        return (
            "the peer closed the connection; check that it has this node's current certificate "
            f"({detail})"
        )
    return detail
