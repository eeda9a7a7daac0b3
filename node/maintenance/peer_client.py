"""Requests blocks and snapshots from validators over the node-to-node transport (mutual TLS with
pinned keys), using only the catch-up channel.

Other messages, such as votes and payments, are ignored. `rebuild` and `snapshot_download` verify
the responses.
"""

import asyncio
from collections.abc import Callable
from typing import Protocol

from tallystick.network.handshake import Role, get_role
from tallystick.network.transport.connection import PeerSink
from tallystick.network.wire.errors import Refused
from tallystick.network.wire.frames import Channel, pack, unpack
from tallystick.network.wire.ids import NodeId
from tallystick.node.core.messages import (
    CATCH_UP_MESSAGE,
    BelowSnapshot,
    Blocks,
    BlocksRequest,
    CatchUpMessage,
    EpochsRequest,
    EpochsResponse,
    HorizonRequest,
    HorizonResponse,
    Outlines,
    OutlinesRequest,
    RetryLater,
    StateChunk,
    StateGone,
    StateRequest,
)

PEER_TIMEOUT_SECONDS = 5.0
"""Timeout for a response and for the first connection. Validators send 16 MB/s and reconnect every
few seconds.
"""

CONNECT_GRACE_SECONDS = 1.0
"""How long to wait for more validators after the first connects, because some callers compare
several responses.
"""


class PeerLinks(Protocol):
    """The subset of `network.transport.peer_connections.PeerConnections` that this module uses."""

    def attach(self, sink: PeerSink) -> None: ...
    async def start(self) -> None: ...
    async def stop(self) -> None: ...
    def send(self, to: NodeId | None, frame: bytes, *, promise: bool) -> None: ...


def is_response_to(request: CatchUpMessage, message: CatchUpMessage) -> bool:
    """Return whether `message` is the response to `request`, and not to an earlier request."""
    match request:
        case BlocksRequest(height):
            return isinstance(message, Blocks | BelowSnapshot) and message.height == height
        case EpochsRequest(first_epoch):
            return isinstance(message, RetryLater) or (
                isinstance(message, EpochsResponse)
                and all(step.members.epoch == first_epoch for step in message.epochs[:1])
            )
        case HorizonRequest():
            return isinstance(message, HorizonResponse | RetryLater)
        case OutlinesRequest(height, _):
            is_same_height = (
                isinstance(message, Outlines | BelowSnapshot) and message.height == height
            )
            return is_same_height or isinstance(message, RetryLater)
        case StateRequest(0, 0):
            return isinstance(message, RetryLater) or (
                isinstance(message, StateChunk) and message.number == 0
            )
        case StateRequest(height, number):
            if isinstance(message, StateChunk):
                return (message.height, message.number) == (height, number)
            return isinstance(message, RetryLater | StateGone)
    return False


class CatchUpClient:
    """Implementation of `ports.SnapshotSources` over peer connections, which are opened
    on the first call to `list_validators`.
    """

    def __init__(self, open_links: Callable[[], PeerLinks]) -> None:
        self._open_links = open_links
        self._links: PeerLinks | None = None
        self._connected_peers: set[NodeId] = set()
        self._any_connected = asyncio.Event()
        self._response_future: asyncio.Future[CatchUpMessage] | None = None
        self._pending_request: tuple[NodeId, CatchUpMessage] | None = None

    async def list_validators(self) -> list[NodeId]:
        """Return the sorted ids of the connected validators, or an empty list if none connects
        within `PEER_TIMEOUT_SECONDS`.
        """
        if self._links is None:
            self._links = self._open_links()
            self._links.attach(self)
            await self._links.start()
            if await self._wait_for_connection():
                await asyncio.sleep(CONNECT_GRACE_SECONDS)
        return sorted(self._connected_peers) if await self._wait_for_connection() else []

    async def _wait_for_connection(self) -> bool:
        try:
            return await asyncio.wait_for(self._any_connected.wait(), PEER_TIMEOUT_SECONDS)
        except TimeoutError:
            return False

    async def ask(self, peer: NodeId, request: CatchUpMessage) -> CatchUpMessage | None:
        """Send a request to a validator and return its response, or None on timeout."""
        if self._links is None:
            return None
        self._pending_request = peer, request
        self._response_future = asyncio.get_running_loop().create_future()
        frame = pack(Channel.CATCH_UP, CATCH_UP_MESSAGE.encode(request))
        self._links.send(peer, frame, promise=False)
        try:
            return await asyncio.wait_for(self._response_future, PEER_TIMEOUT_SECONDS)
        except TimeoutError:
            return None

    async def close(self) -> None:
        if self._links is not None:
            await self._links.stop()

    # Transport callbacks

    def on_peer_up(self, peer: NodeId) -> None:
        if get_role(peer) is Role.MEMBER:
            self._connected_peers.add(peer)
            self._any_connected.set()

    def on_peer_down(self, peer: NodeId) -> None:
        self._connected_peers.discard(peer)
        if not self._connected_peers:
            self._any_connected.clear()

    def on_frame(self, peer: NodeId, frame: bytes) -> bool:
        future, pending = self._response_future, self._pending_request
        if pending is None or peer != pending[0] or future is None or future.done():
            return False
        try:
            channel, payload = unpack(frame)
            message = CATCH_UP_MESSAGE.decode(payload) if channel is Channel.CATCH_UP else None
        except Refused:
            return False
        if message is not None and is_response_to(pending[1], message):
            future.set_result(message)
        return future.done()


class PeerBlockFetcher:
    """Requests blocks from the validators in rotation, for rebuilding a damaged ledger.

    Its `request_blocks` method implements `rebuild.FetchPeerBlocks`.
    """

    def __init__(self, open_links: Callable[[], PeerLinks]) -> None:
        self.client = CatchUpClient(open_links)
        self._request_count = 0

    async def request_blocks(self, height: int) -> Blocks | None:
        """Request blocks from the next validator, starting at `height`. Return None if no validator
        is connected, the request times out, or the validator lacks the full blocks.
        """
        validators = await self.client.list_validators()
        if not validators:
            return None
        self._request_count += 1
        response = await self.client.ask(
            validators[self._request_count % len(validators)], BlocksRequest(height)
        )
        return response if isinstance(response, Blocks) else None

    async def close(self) -> None:
        await self.client.close()
