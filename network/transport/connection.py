"""A single open connection to a peer: the hello exchange, one reader and one writer.

This module decides when a connection is closed. There is no task or queue per frame: the writer
sends all frames from one event loop iteration as one message, and the reader calls the sink
directly. `tallystick.network.transport.peer_connections` manages connections. The protocol logic is
in `tallystick.network.handshake`, `tallystick.network.peer_rate_limits` and
`tallystick.network.send_queue`.
"""

import asyncio
from collections.abc import Awaitable, Callable, Iterator
from contextlib import contextmanager, suppress
from typing import NoReturn, Protocol

import structlog
from aiohttp import ClientWebSocketResponse, WSMsgType, web

from tallystick.network.handshake import (
    CHANNELS,
    HELLO_SECONDS_MAX,
    KEEPALIVE_SECONDS,
    Hello,
    Refusal,
    decode_session_frame,
    encode_hello_frame,
    encode_refusal_frame,
    find_hello_error,
    find_subprotocol_error,
    get_role,
)
from tallystick.network.peer_rate_limits import PeerBudget
from tallystick.network.send_queue import Outbox
from tallystick.network.wire.errors import Refused
from tallystick.network.wire.frames import Channel, pack_frames, payload_bytes_max, unpack_frames
from tallystick.network.wire.ids import NodeId

READ_SLICE_MS = 5
"""How long a busy reader runs before yielding, so that one peer cannot block the event loop."""

CLOSE_SECONDS_MAX = 1.0
"""How long to wait for a refusal to reach the peer before the socket is closed."""

HEARTBEATS_BEFORE_HELLO_MAX = 16
"""Pings and pongs tolerated before the hello, which an honest peer sends first."""

Socket = ClientWebSocketResponse[bool] | web.WebSocketResponse
_CHANNELS_BY_NUMBER = tuple(Channel)
_log = structlog.get_logger("link")


class PeerSink(Protocol):
    """Receives peer frames and events. Called on the event loop thread, never after `stop`."""

    def on_peer_up(self, peer: NodeId) -> None: ...

    def on_peer_down(self, peer: NodeId) -> None: ...

    def on_frame(self, peer: NodeId, frame: bytes) -> float:
        """Handle a frame, and return the fraction of it that the node stores or verifies."""


class HelloRefused(Exception):
    """Raised when the hello exchange with a peer fails. The message gives the reason."""


class PeerConnection:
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
        self._channels = CHANNELS[get_role(peer)]
        self.outbox = Outbox()
        self._writer_wakeup: asyncio.Future[None] | None = None
        """What the writer waits for while the outbox is empty."""
        self._close_reason: str | None = None
        self._busy_ms = 0
        """How long the reader has worked since it last yielded."""

    def send(self, frame: bytes, promise: bool) -> None:
        """Queue a frame. Closes the connection if a frame that must not be dropped does not fit."""
        self.outbox.put(frame, promise)
        if self.outbox.overrun:
            self.close("the peer reads too slowly and its outgoing queue is full")
        self._wake_writer()

    def close(self, reason: str) -> None:
        """Schedule the connection to close, and stop delivering its frames."""
        if self._close_reason is None:
            self._close_reason = reason
            self._wake_writer()

    def _wake_writer(self) -> None:
        if self._writer_wakeup is not None and not self._writer_wakeup.done():
            self._writer_wakeup.set_result(None)

    async def run(self) -> str:
        """Run the reader and writer until the connection ends, and return the reason."""
        writer = asyncio.create_task(self._write_loop(), name=f"writer-{self.peer}")
        reader = asyncio.create_task(self._read_loop(), name=f"reader-{self.peer}")
        try:
            done, _ = await asyncio.wait((writer, reader), return_when=asyncio.FIRST_COMPLETED)
            for task in done:
                if (error := task.exception()) is not None:
                    _log.error(
                        "unexpected error on a peer connection", peer=self.peer, exc_info=error
                    )
            return self._close_reason or "the connection was closed"
        finally:
            self._close_reason = self._close_reason or "the node is stopping"
            for task in (writer, reader):
                task.cancel()
            await asyncio.gather(writer, reader, return_exceptions=True)
            await close_socket(self._socket, self._close_reason)

    async def _write_loop(self) -> None:
        send, outbox = self._socket.send_bytes, self.outbox
        create_future = asyncio.get_running_loop().create_future
        try:
            while self._close_reason is None:
                if outbox.size:
                    await send(pack_frames(outbox.take_batch()))
                else:
                    self._writer_wakeup = create_future()
                    await self._writer_wakeup
        except (ConnectionError, RuntimeError) as error:
            # aiohttp raises RuntimeError when the socket is closing.
            self.close(f"cannot write: {error}")

    async def _read_loop(self) -> None:
        try:
            while self._close_reason is None:
                message = await self._socket.receive()
                if message.type is WSMsgType.BINARY:
                    await self._deliver_frames(message.data)
                elif await _answer_heartbeat(self._socket, message.type, message.data):
                    if wait_ms := self._budget.spend(Channel.SESSION, 1, 0, self._clock()):
                        await asyncio.sleep(wait_ms / 1_000)
                elif message.type is WSMsgType.TEXT:
                    self.record_invalid_message("received a text message instead of binary frames")
                else:
                    self.close(_describe_close(message.type, self._socket))
        except ConnectionError as error:
            # Raised when replying to a ping from a peer that has disconnected.
            self.close(f"cannot read: {error}")

    async def _deliver_frames(self, message: bytes) -> None:
        """Deliver a message's frames. It can have thousands, so the limits apply after each."""
        started_ms = self._clock()
        try:
            frames = unpack_frames(message)
        except Refused as error:
            self.record_invalid_message(str(error))
            return
        for frame in frames:
            if self._close_reason is not None:
                break
            frame_error = self._find_frame_error(frame)
            if frame_error is not None:
                self.record_invalid_message(frame_error)
                continue
            wait_ms = self._budget.spend(_CHANNELS_BY_NUMBER[frame[0]], 1, len(frame), started_ms)
            useful_fraction = self._sink.on_frame(self.peer, frame)
            now_ms = self._clock()
            if overhead_ms := (now_ms - started_ms) * (1 - useful_fraction):
                wait_ms = max(wait_ms, self._budget.charge_overhead(overhead_ms, now_ms))
            self._busy_ms += now_ms - started_ms
            started_ms = now_ms
            if wait_ms or self._busy_ms >= READ_SLICE_MS:
                await asyncio.sleep(wait_ms / 1_000)
                self._busy_ms, started_ms = 0, self._clock()

    def _find_frame_error(self, frame: bytes) -> str | None:
        """Check a received frame's channel and size, and return an error message, or None if it is
        valid.

        Only valid frames are delivered to the node's core. If the frame is a refusal from the peer,
        the connection is closed with the peer's message.
        """
        channel_number = frame[0]
        if channel_number >= len(_CHANNELS_BY_NUMBER):
            return f"channel {channel_number} does not exist"
        channel = _CHANNELS_BY_NUMBER[channel_number]
        if len(frame) - 1 > payload_bytes_max(channel):
            return f"a frame of {len(frame)} bytes exceeds the limit of channel {channel.name}"
        if channel in self._channels:
            return None
        if channel is Channel.SESSION:
            try:
                session_frame = decode_session_frame(frame)
            except Refused as error:
                return str(error)
            if isinstance(session_frame, Refusal):
                self.close(f"the peer refused the connection: {session_frame.sentence}")
            return "received a second hello"
        return f"channel {channel.name} is not allowed for this peer's role"

    def record_invalid_message(self, description: str) -> None:
        """Count an invalid message, and close the connection if the peer has sent too many."""
        _log.warning("garbage", peer=self.peer, what=description)
        if self._budget.record_invalid_message(self._clock()):
            self.close("too many invalid messages")


@contextmanager
def send_keepalives(socket: Socket) -> Iterator[None]:
    """Send unsolicited pongs (RFC 6455, section 5.5.3) while the context is open."""

    async def send_forever() -> None:
        with suppress(ConnectionError, RuntimeError):
            while True:
                await asyncio.sleep(KEEPALIVE_SECONDS)
                await socket.pong()

    task = asyncio.create_task(send_forever())
    try:
        yield
    finally:
        task.cancel()


async def _answer_heartbeat(socket: Socket, kind: WSMsgType, data: bytes) -> bool:
    """Answer a ping, and return whether the message is a ping or a pong."""
    if kind is WSMsgType.PING:
        await socket.pong(data)
    return kind in (WSMsgType.PING, WSMsgType.PONG)


async def exchange_hellos(socket: Socket, local_hello: Hello, authenticated_id: NodeId) -> None:
    """Send this node's hello and validate the peer's.

    Raises `HelloRefused` if the nodes are incompatible, after sending the reason to the peer.
    """
    # This refusal replaces the hello, so that the peer never regards the connection as open.
    subprotocol = _get_subprotocol(socket)
    if reason := find_subprotocol_error(subprotocol, local_hello.node, authenticated_id):
        await _refuse(socket, reason)
    # The hello can take a round trip. aiohttp has no public way to postpone its silence timer.
    socket._cancel_heartbeat()
    await socket.send_bytes(pack_frames((encode_hello_frame(local_hello),)))
    try:
        async with asyncio.timeout(HELLO_SECONDS_MAX):
            for _ in range(HEARTBEATS_BEFORE_HELLO_MAX):
                message = await socket.receive()
                if not await _answer_heartbeat(socket, message.type, message.data):
                    break
        socket._reset_heartbeat()
    except TimeoutError:
        raise HelloRefused(
            f"peer handshake timed out: no hello received within {HELLO_SECONDS_MAX:g} s"
        ) from None
    if message.type is not WSMsgType.BINARY:
        raise HelloRefused(_describe_close(message.type, socket))
    if reason := _check_hello_message(message.data, local_hello, authenticated_id):
        await _refuse(socket, reason)


def _get_subprotocol(socket: Socket) -> str | None:
    return socket.ws_protocol if isinstance(socket, web.WebSocketResponse) else socket.protocol


async def _refuse(socket: Socket, reason: str) -> NoReturn:
    await _send_best_effort(socket.send_bytes(pack_frames((encode_refusal_frame(reason),))))
    raise HelloRefused(reason)


def _check_hello_message(
    message: bytes, local_hello: Hello, authenticated_id: NodeId
) -> str | None:
    try:
        session_frame = decode_session_frame(unpack_frames(message)[0])
    except Refused as error:
        return f"cannot decode the hello: {error}"
    if isinstance(session_frame, Refusal):
        return f"the peer refused the connection: {session_frame.sentence}"
    if session_frame is None:
        return "received another frame before the hello"
    return find_hello_error(local_hello, session_frame, authenticated_id)


async def close_socket(socket: Socket, reason: str) -> None:
    """Close a WebSocket with a reason, waiting only briefly for the peer."""
    await _send_best_effort(socket.close(code=1000, message=reason.encode()[:120]))


async def _send_best_effort(sending: Awaitable[object]) -> None:
    try:
        async with asyncio.timeout(CLOSE_SECONDS_MAX):
            await sending
    except (TimeoutError, ConnectionError, RuntimeError) as error:
        _log.debug("could not notify the peer", error=str(error))


def _describe_close(kind: WSMsgType, socket: Socket) -> str:
    if kind is WSMsgType.ERROR:
        return f"the connection failed: {socket.exception()}"
    return f"the peer closed the connection (code {socket.close_code})"
