"""A single open connection to a peer: the hello exchange, one reader and one writer.

This module decides when a connection is closed. There is no task or queue per frame: the writer
sends all frames from one event loop iteration as one message, and the reader calls the sink
directly. `tallystick.network.transport.peer_connections` manages connections. The protocol logic is
in `tallystick.network.handshake`, `tallystick.network.peer_rate_limits` and
`tallystick.network.send_queue`.
"""

import asyncio
from collections.abc import Awaitable, Callable
from typing import Protocol

import structlog
from aiohttp import ClientWebSocketResponse, WSMsgType, web

from tallystick.network.handshake import (
    CHANNELS,
    HELLO_SECONDS_MAX,
    Hello,
    Refusal,
    hello_error,
    hello_frame,
    refusal_frame,
    role_of,
    session_message,
)
from tallystick.network.peer_rate_limits import PeerBudget
from tallystick.network.send_queue import Outbox
from tallystick.network.wire.errors import Refused
from tallystick.network.wire.frames import Channel, pack_many, payload_bytes_max, unpack_many
from tallystick.network.wire.ids import NodeId

READING_TURN_MS = 5
"""How long a busy reader runs before yielding, so that one peer cannot block the event loop."""

CLOSE_SECONDS_MAX = 1.0
"""How long to wait for a refusal to reach the peer before the socket is closed."""

Socket = ClientWebSocketResponse[bool] | web.WebSocketResponse
_CHANNEL_OF = tuple(Channel)
_log = structlog.get_logger("link")


class PeerSink(Protocol):
    """The receiver of peer frames and events. Called on the event loop thread, never after
    `stop`.
    """

    def on_peer_up(self, peer: NodeId) -> None: ...

    def on_peer_down(self, peer: NodeId) -> None: ...

    def on_frame(self, peer: NodeId, frame: bytes) -> None: ...


class HelloRefused(Exception):
    """Raised when the hello exchange with a peer fails. The message gives the reason."""


class Link:
    """A connection to a peer that has completed TLS authentication and the hello exchange."""

    def __init__(
        self,
        socket: Socket,
        peer: NodeId,
        sink: PeerSink,
        budget: PeerBudget,
        clock: Callable[[], int],
    ) -> None:
        self.peer = peer
        self._socket = socket
        self._sink = sink
        self._budget = budget
        self._clock = clock
        self._channels = CHANNELS[role_of(peer)]
        self.outbox = Outbox()
        self._idle: asyncio.Future[None] | None = None
        """What the writer waits for while the outbox is empty."""
        self._over: str | None = None

    def send(self, frame: bytes, promise: bool) -> None:
        """Queue a frame. Closes the connection if a frame that must not be dropped does not fit."""
        self.outbox.put(frame, promise)
        if self.outbox.overrun:
            self.end("the peer reads too slowly and its outgoing queue is full")
        self._wake_writer()

    def end(self, why: str) -> None:
        """Schedule the connection to close, and stop delivering its frames."""
        if self._over is None:
            self._over = why
            self._wake_writer()

    def _wake_writer(self) -> None:
        if self._idle is not None and not self._idle.done():
            self._idle.set_result(None)

    async def live(self) -> str:
        """Run the reader and writer until the connection ends, and return the reason."""
        writer = asyncio.create_task(self._write(), name=f"writer-{self.peer}")
        reader = asyncio.create_task(self._read(), name=f"reader-{self.peer}")
        try:
            done, _ = await asyncio.wait((writer, reader), return_when=asyncio.FIRST_COMPLETED)
            for task in done:
                if (error := task.exception()) is not None:
                    _log.error(
                        "unexpected error on a peer connection", peer=self.peer, exc_info=error
                    )
            return self._over or "the connection was closed"
        finally:
            self._over = self._over or "the node is stopping"
            for task in (writer, reader):
                task.cancel()
            await asyncio.gather(writer, reader, return_exceptions=True)
            await shut(self._socket, self._over)

    async def _write(self) -> None:
        send, outbox = self._socket.send_bytes, self.outbox
        create_future = asyncio.get_running_loop().create_future
        try:
            while self._over is None:
                if outbox.size:
                    await send(pack_many(outbox.take()))
                else:
                    self._idle = create_future()
                    await self._idle
        except (ConnectionError, RuntimeError) as error:
            # aiohttp raises RuntimeError when the socket is closing.
            self.end(f"cannot write: {error}")

    async def _read(self) -> None:
        receive, clock = self._socket.receive, self._clock
        busy_ms = 0
        while self._over is None:
            try:
                message = await receive()
            # raised when replying to a ping from a peer that has disconnected
            except ConnectionError as error:
                self.end(f"cannot read: {error}")
                return
            began_ms = clock()
            if message.type is WSMsgType.BINARY:
                wait_ms = self._hear(message.data, began_ms)
            elif message.type is WSMsgType.TEXT:
                wait_ms = self._garbage("received a text message instead of binary frames")
            else:
                self.end(_closing(message.type, self._socket))
                return
            busy_ms += clock() - began_ms
            if wait_ms or busy_ms >= READING_TURN_MS:
                await asyncio.sleep(wait_ms / 1_000)
                busy_ms = 0

    def _hear(self, message: bytes, now_ms: int) -> int:
        """Deliver the frames of one WebSocket message from the peer to the node.

        Returns the milliseconds to pause reading, which enforces the peer's rate limit.
        """
        try:
            frames = unpack_many(message)
        except Refused as refused:
            return self._garbage(str(refused))
        wait_ms = 0
        on_frame, peer = self._sink.on_frame, self.peer
        for frame in frames:
            if self._over is not None:
                break
            fault = self._fault(frame)
            if fault is not None:
                wait_ms = max(wait_ms, self._garbage(fault))
                continue
            wait_ms = max(wait_ms, self._budget.spend(_CHANNEL_OF[frame[0]], 1, len(frame), now_ms))
            on_frame(peer, frame)
        return wait_ms

    def _fault(self, frame: bytes) -> str | None:
        """Check a received frame's channel and size, and return an error message, or None if it is
        valid.

        Only valid frames are delivered to the node's core. If the frame is a refusal from the peer,
        the connection is closed with the peer's message.
        """
        number = frame[0]
        if number >= len(_CHANNEL_OF):
            return f"channel {number} does not exist"
        channel = _CHANNEL_OF[number]
        if len(frame) - 1 > payload_bytes_max(channel):
            return f"a frame of {len(frame)} bytes exceeds the limit of channel {channel.name}"
        if channel in self._channels:
            return None
        if channel is Channel.SESSION:
            try:
                said = session_message(frame)
            except Refused as refused:
                return str(refused)
            if isinstance(said, Refusal):
                self.end(f"the peer refused the connection: {said.sentence}")
            return "received a second hello"
        return f"channel {channel.name} is not allowed for this peer's role"

    def _garbage(self, what: str) -> int:
        """Count an invalid message, and close the connection if the peer has sent too many."""
        _log.warning("garbage", peer=self.peer, what=what)
        if self._budget.garbage(self._clock()):
            self.end("too many invalid messages")
        return 0

    def blame(self, what: str) -> None:
        """Count an invalid message against this peer, after the node's protocol logic rejected its
        frame.
        """
        self._garbage(what)


async def exchange_hellos(socket: Socket, mine: Hello, authenticated: NodeId) -> None:
    """Send this node's hello and validate the peer's.

    Raises `HelloRefused` if the nodes are incompatible, after sending the reason to the peer.
    """
    await socket.send_bytes(pack_many((hello_frame(mine),)))
    try:
        async with asyncio.timeout(HELLO_SECONDS_MAX):
            message = await socket.receive()
    except TimeoutError:
        raise HelloRefused(
            f"peer handshake timed out: no hello received within {HELLO_SECONDS_MAX:g} s"
        ) from None
    if message.type is not WSMsgType.BINARY:
        raise HelloRefused(_closing(message.type, socket))
    why = _check_hello_message(message.data, mine, authenticated)
    if why is not None:
        await _best_effort(socket.send_bytes(pack_many((refusal_frame(why),))))
        raise HelloRefused(why)


def _check_hello_message(message: bytes, mine: Hello, authenticated: NodeId) -> str | None:
    try:
        said = session_message(unpack_many(message)[0])
    except Refused as refused:
        return f"cannot decode the hello: {refused}"
    if isinstance(said, Refusal):
        return f"the peer refused the connection: {said.sentence}"
    if said is None:
        return "received another frame before the hello"
    return hello_error(mine, said, authenticated)


async def shut(socket: Socket, why: str) -> None:
    """Close a WebSocket with a reason, waiting only briefly for the peer."""
    await _best_effort(socket.close(code=1000, message=why.encode()[:120]))


async def _best_effort(sending: Awaitable[object]) -> None:
    try:
        async with asyncio.timeout(CLOSE_SECONDS_MAX):
            await sending
    except (TimeoutError, ConnectionError, RuntimeError) as error:
        _log.debug("could not notify the peer", error=str(error))


def _closing(kind: WSMsgType, socket: Socket) -> str:
    if kind is WSMsgType.ERROR:
        return f"the connection failed: {socket.exception()}"
    return f"the peer closed the connection (code {socket.close_code})"
