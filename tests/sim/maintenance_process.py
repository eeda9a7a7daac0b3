"""Runs a maintenance command, such as `--join` or `ledger repair`, in virtual time while its node
is stopped.

The real functions behind those commands run on a separate event loop and reach peers over simulated
connections. The kernel treats the process like a core, which takes events and returns effects.
"""

import asyncio
from collections.abc import Awaitable, Callable, Mapping
from typing import Any

from structlog.testing import capture_logs

from tallystick.network.transport.connection import PeerSink
from tallystick.network.wire.ids import NodeId
from tallystick.node.core.effects import Effects, SendNow, TraceEvent
from tallystick.node.core.events import Event, PeerDown, PeerFrame, PeerUp
from tallystick.node.maintenance.peer_client import PeerLinks
from tests.sim.loop import VirtualTimeLoop

MaintenanceWork = Callable[[Callable[[], PeerLinks]], Awaitable[Any]]
"""A maintenance task. Its argument opens the connections to its peers."""


class SimLinks:
    """A simulated `node.maintenance.peer_client.PeerLinks`. Peers can connect and disconnect before
    a listener is attached.
    """

    def __init__(self) -> None:
        self.sent: list[SendNow] = []
        self._connected: dict[NodeId, None] = {}
        self._sink: PeerSink | None = None

    def attach(self, sink: PeerSink) -> None:
        self._sink = sink

    async def start(self) -> None:
        for peer in self._connected:
            self.deliver(PeerUp(peer))

    async def stop(self) -> None:
        self._sink = None

    def send(self, to: NodeId | None, frame: bytes, *, promise: bool) -> None:
        self.sent.append(SendNow(to, frame))

    def deliver(self, event: Event) -> None:
        """Deliver a network event to this process."""
        sink = self._sink
        match event:
            case PeerUp(peer):
                self._connected[peer] = None
                if sink is not None:
                    sink.on_peer_up(peer)
            case PeerDown(peer):
                self._connected.pop(peer, None)
                if sink is not None:
                    sink.on_peer_down(peer)
            case PeerFrame(peer, frame) if sink is not None:
                sink.on_frame(peer, frame)


class MaintenanceProcess:
    """One run of a maintenance command. `task` holds its result."""

    def __init__(self, name: str, work: MaintenanceWork, now_ms: int) -> None:
        self.name = name
        self._loop = VirtualTimeLoop(now_ms)
        self._links = SimLinks()
        self.task = self._loop.create_task(self._run(work))

    async def _run(self, work: MaintenanceWork) -> Any:
        return await work(lambda: self._links)

    def handle(self, event: Event, now_ms: int) -> Effects:
        """Handle one event and run the command until it blocks."""
        self._loop.now_ms = now_ms
        with capture_logs() as log_entries:
            self._links.deliver(event)
            deadline_ms = self._loop.run()
        sent, self._links.sent = self._links.sent, []
        return Effects(
            immediate=tuple(sent),
            deadline_ms=deadline_ms,
            trace=tuple(
                [
                    TraceEvent(str(entry["event"]), _extract_log_fields(entry))
                    for entry in log_entries
                ]
            ),
        )

    def kill(self) -> None:
        """Kill the process. Its cleanup code must not reach the disk."""
        if not self.task.done():
            self.task.cancel()
            self._loop.run()
        self._loop.close()


def _extract_log_fields(entry: Mapping[str, object]) -> dict[str, object]:
    return {name: value for name, value in entry.items() if name not in ("event", "log_level")}


def get_task_result(task: asyncio.Task[Any]) -> Any:
    """Return a finished task's result, or its exception if it failed."""
    error = task.exception()
    return task.result() if error is None else error
