"""Opens a WebSocket connection to a peer, and explains connection failures.

`tallystick.network.transport.peer_connections` decides when to connect, and
`tallystick.network.transport.connection` runs the open connection.
"""

import asyncio
from collections.abc import Coroutine

import structlog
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
from tallystick.network.handshake import HEARTBEAT_SECONDS, LINK_DELAY_SECONDS_MAX
from tallystick.network.transport.connection import CLOSE_SECONDS_MAX
from tallystick.network.wire import bounds

PATH = "/peer"
DIAL_SECONDS_MAX = 3.0
"""The time after which a peer counts as unreachable. Healthy nodes connect in about 7 ms."""

SLOW_DIAL_SECONDS_MAX = 3 * DIAL_SECONDS_MAX + 6 * LINK_DELAY_SECONDS_MAX
"""The time after which a dial is abandoned. TCP, TLS and HTTP each need a round trip."""

_log = structlog.get_logger("links")


class DialRace:
    """Overlapping dials of one peer, of which the first to open a WebSocket wins.

    A slow link needs a long dial. After an outage, a new dial succeeds sooner than an old one,
    whose TCP retransmissions have backed off.
    """

    def __init__(self, peer: int) -> None:
        self._peer = peer
        self._dials: set[asyncio.Task[bool]] = set()
        self.winner: asyncio.Task[bool] | None = None

    async def enter(self, dial: Coroutine[None, None, bool]) -> bool:
        """Start a dial. Return False if it is still opening after `DIAL_SECONDS_MAX`."""
        task = asyncio.create_task(dial)
        self._dials.add(task)
        task.add_done_callback(self._on_dial_done)
        await asyncio.wait([task], timeout=DIAL_SECONDS_MAX)
        return task.done() or self.winner is not None

    def _on_dial_done(self, task: asyncio.Task[bool]) -> None:
        self._dials.discard(task)
        if not task.cancelled() and (error := task.exception()):
            _log.error("unexpected error while dialling a peer", peer=self._peer, exc_info=error)

    async def wait_for_winner(self) -> bool:
        """Wait until the winner's connection ends, and return whether one was established."""
        if self.winner is None:
            return False
        (result,) = await asyncio.gather(self.winner, return_exceptions=True)
        self.winner = None
        return result is True

    def claim(self) -> None:
        """Make the calling dial the winner, before any other can send a hello."""
        self.winner = asyncio.current_task()
        for task in self._dials:
            if task is not self.winner:
                task.cancel()

    async def stop(self) -> None:
        for task in self._dials:
            task.cancel()
        await asyncio.gather(*self._dials, return_exceptions=True)


async def connect(
    session: ClientSession,
    host: str,
    port: int,
    path: str = PATH,
    message_bytes_max: int = bounds.FRAME_BYTES_MAX,
    subprotocols: tuple[str, ...] = (),
) -> ClientWebSocketResponse[bool]:
    """Open a WebSocket to `host` and `port`. Raises `ClientError`, `OSError` or `TimeoutError`."""
    async with asyncio.timeout(SLOW_DIAL_SECONDS_MAX):
        return await session.ws_connect(
            f"wss://{HostPort(host, port)}{path}",
            protocols=subprotocols,
            max_msg_size=message_bytes_max + 1,
            heartbeat=HEARTBEAT_SECONDS,
            autoping=False,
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
        return "the connection timed out; the peer is unreachable, or the link or a node is slow"
    if isinstance(error, ClientSSLError):
        return f"the peer's certificate does not match the configured one ({detail})"
    never_connected = isinstance(error, ClientConnectorError)
    if isinstance(error, ServerDisconnectedError | ClientOSError) and not never_connected:
        return (
            "the peer closed the connection; check that it has this node's current certificate "
            f"({detail})"
        )
    return detail
