"""Requests blocks and snapshots from validators over the node-to-node transport (mutual TLS with
pinned keys), using only the catch-up channel.

Other messages, such as votes and payments, are ignored. `rebuild` and `snapshot_download` verify
the responses.
"""

import asyncio
from collections.abc import Callable
from typing import Protocol

from tallystick.network.handshake import Role, role_of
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

GATHER_SECONDS = 1.0
"""How long to wait for more validators after the first connects, because some callers compare
several responses.
"""


class PeerLinks(Protocol):
    """The subset of `network.transport.peer_connections.Links` that this module uses."""

    def attach(self, sink: PeerSink) -> None: ...
    async def start(self) -> None: ...
    async def stop(self) -> None: ...
    def send(self, to: NodeId | None, frame: bytes, *, promise: bool) -> None: ...


def answers(question: CatchUpMessage, message: CatchUpMessage) -> bool:
    """Return whether `message` is the response to `question` and not a late response to an earlier
    request.
    """
    match question:
        case BlocksRequest(height):
            return isinstance(message, Blocks | BelowSnapshot) and message.height == height
        case HorizonRequest():
            return isinstance(message, HorizonResponse | RetryLater)
        case OutlinesRequest(height, _):
            same = isinstance(message, Outlines | BelowSnapshot) and message.height == height
            return same or isinstance(message, RetryLater)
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
    """Implementation of `snapshot_download.SnapshotSources` over peer connections, which are opened
    on the first call to `members`.
    """

    def __init__(self, open_links: Callable[[], PeerLinks]) -> None:
        self._open = open_links
        self._links: PeerLinks | None = None
        self._up: set[NodeId] = set()
        self._somebody = asyncio.Event()
        self._answer: asyncio.Future[CatchUpMessage] | None = None
        self._asked: tuple[NodeId, CatchUpMessage] | None = None

    async def members(self) -> list[NodeId]:
        """Return the sorted ids of the connected validators, or an empty list if none connects
        within `PEER_TIMEOUT_SECONDS`.
        """
        if self._links is None:
            self._links = self._open()
            self._links.attach(self)
            await self._links.start()
            await self._gather()
        try:
            await asyncio.wait_for(self._somebody.wait(), PEER_TIMEOUT_SECONDS)
        except TimeoutError:
            return []
        return sorted(self._up)

    async def _gather(self) -> None:
        try:
            await asyncio.wait_for(self._somebody.wait(), PEER_TIMEOUT_SECONDS)
        except TimeoutError:
            return
        await asyncio.sleep(GATHER_SECONDS)

    async def ask(self, peer: NodeId, question: CatchUpMessage) -> CatchUpMessage | None:
        """Send a request to a validator and return its response, or None on timeout."""
        if self._links is None:
            return None
        self._asked = peer, question
        self._answer = asyncio.get_running_loop().create_future()
        frame = pack(Channel.CATCH_UP, CATCH_UP_MESSAGE.encode(question))
        self._links.send(peer, frame, promise=False)
        try:
            return await asyncio.wait_for(self._answer, PEER_TIMEOUT_SECONDS)
        except TimeoutError:
            return None

    async def close(self) -> None:
        if self._links is not None:
            await self._links.stop()

    # Transport callbacks

    def on_peer_up(self, peer: NodeId) -> None:
        if role_of(peer) is Role.MEMBER:
            self._up.add(peer)
            self._somebody.set()

    def on_peer_down(self, peer: NodeId) -> None:
        self._up.discard(peer)
        if not self._up:
            self._somebody.clear()

    def on_frame(self, peer: NodeId, frame: bytes) -> None:
        answer, asked = self._answer, self._asked
        if asked is None or peer != asked[0] or answer is None or answer.done():
            return
        try:
            channel, payload = unpack(frame)
            message = CATCH_UP_MESSAGE.decode(payload) if channel is Channel.CATCH_UP else None
        except Refused:
            return
        if message is not None and answers(asked[1], message):
            answer.set_result(message)


class PeerBlocks:
    """Requests blocks from the validators in rotation, for rebuilding a damaged ledger.

    Its `ask` method implements `rebuild.AskPeers`.
    """

    def __init__(self, open_links: Callable[[], PeerLinks]) -> None:
        self.answers = CatchUpClient(open_links)
        self._turn = 0

    async def ask(self, height: int) -> Blocks | None:
        """Request blocks from the next validator, starting at `height`. Return None if no validator
        is connected, the request times out, or the validator lacks the full blocks.
        """
        members = await self.answers.members()
        if not members:
            return None
        self._turn += 1
        answer = await self.answers.ask(members[self._turn % len(members)], BlocksRequest(height))
        return answer if isinstance(answer, Blocks) else None

    async def close(self) -> None:
        await self.answers.close()
