"""Schedules the requests of peers that the next block does not depend on."""

import asyncio
from collections import Counter, defaultdict
from collections.abc import Awaitable, Callable
from contextlib import suppress
from typing import Final

from tallystick.common.background_tasks import start_background_task
from tallystick.common.turn_queue import Caller
from tallystick.network.wire.errors import Refused
from tallystick.network.wire.frames import Channel
from tallystick.network.wire.ids import NodeId
from tallystick.node.core import messages
from tallystick.node.core.events import PeerFrame
from tallystick.node.runtime.scheduler import Scheduler

HISTORY_REQUESTS: Final = (
    messages.BlocksRequest,
    messages.EpochsRequest,
    messages.HorizonRequest,
    messages.OutlinesRequest,
    messages.StateRequest,
)
REQUEST_BYTES_MAX: Final = 32
"""No frame with one of those is larger, so responses need not be decoded twice."""
PENDING_REQUESTS_MAX: Final = 16
"""One peer's waiting requests. An honest peer sends one at a time, and repeats a lost one."""
PENDING_MESSAGES_MAX: Final = 64
"""One sender's messages of one kind that may be in progress on the peer port."""


def is_history_request(frame: bytes) -> bool:
    """Return whether a frame asks for final blocks or for part of a snapshot."""
    if 0 < len(frame) <= REQUEST_BYTES_MAX and frame[0] == Channel.CATCH_UP:
        with suppress(Refused):
            return isinstance(messages.CATCH_UP_MESSAGE.decode(frame[1:]), HISTORY_REQUESTS)
    return False


class HistoryRequests:
    """Delivers each request to the core in its sender's turn. Later votes overtake it."""

    def __init__(self, scheduler: Scheduler, handle_event: Callable[[PeerFrame], None]) -> None:
        self._scheduler = scheduler
        self._handle_event = handle_event
        self._tasks: defaultdict[NodeId, set[asyncio.Task[None]]] = defaultdict(set)

    def put(self, peer: NodeId, frame: bytes) -> None:
        """Queue a request, or drop it if too many of the peer's requests wait."""
        tasks = self._tasks[peer]
        if len(tasks) < PENDING_REQUESTS_MAX:
            task = start_background_task(self._serve_request(peer, frame), "history request")
            tasks.add(task)
            task.add_done_callback(tasks.discard)

    async def stop(self) -> None:
        tasks = [task for peer_tasks in self._tasks.values() for task in peer_tasks]
        for task in tasks:
            task.cancel()
        await asyncio.gather(*tasks, return_exceptions=True)

    async def _serve_request(self, peer: NodeId, frame: bytes) -> None:
        async def deliver_frame() -> None:
            self._handle_event(PeerFrame(peer, frame))

        await self._scheduler.run(Caller(("peer", peer), "history"), deliver_frame())


class ScheduledHandler:
    """Answers one kind of message to the peer port. All anonymous senders count as one peer."""

    def __init__(
        self, scheduler: Scheduler, handler: Callable[[bytes, NodeId | None], Awaitable[bytes]]
    ) -> None:
        self._scheduler = scheduler
        self._handler = handler
        self._pending_counts: Counter[NodeId | None] = Counter()

    async def __call__(self, message: bytes, sender: NodeId | None) -> bytes:
        """Return the response, which is empty if too many of the sender's messages wait."""

        async def answer_message() -> bytes:
            return await self._handler(message, sender)

        if self._pending_counts[sender] >= PENDING_MESSAGES_MAX:
            return b""
        self._pending_counts[sender] += 1
        try:
            return await self._scheduler.run(Caller(("peer", sender), self), answer_message())
        finally:
            self._pending_counts[sender] -= 1
