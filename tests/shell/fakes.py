"""Fakes for testing the driver: a scripted replica, a manually synced disk and a network that
records messages.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from dataclasses import dataclass, field
from pathlib import Path
from typing import TypeVar

from tallystick.network.wire.ids import BodyId, NodeId
from tallystick.network.wire.reason_codes import RejectReason
from tallystick.node.core.effects import DiskBatch, Effects
from tallystick.node.core.events import BodyVerdict, Event, InvalidBody, Tick
from tallystick.node.runtime.disk_writer import GroupCommit
from tallystick.node.runtime.event_loop import Driver
from tallystick.node.runtime.signature_workers import CheckCounters
from tallystick.node.runtime.telemetry import Telemetry
from tests.shell.virtual_time import VirtualLoop

Script = Callable[[Event, int], Effects]
T = TypeVar("T")


@dataclass(frozen=True, slots=True)
class FakeStatus:
    height: int = 0
    halted: str | None = None
    clock_ahead_ms: int = 0


class ScriptedReplica:
    """A fake replica that responds to events according to a script and records each event with its
    time.
    """

    def __init__(self, script: Script) -> None:
        self.script = script
        self.events: list[tuple[int, Event]] = []
        self.reader = "the certified ledger"
        self.has_capacity = True
        self.leads = False

    def handle(self, event: Event, now_ms: int, /) -> Effects:
        self.events.append((now_ms, event))
        return self.script(event, now_ms)

    def status(self) -> FakeStatus:
        return FakeStatus(height=7)

    def events_of_type(self, event_type: type[T]) -> list[T]:
        return [event for _, event in self.events if isinstance(event, event_type)]


@dataclass
class ManualSyncDisk:
    """A fake disk that syncs only when the test calls `sync`."""

    waiting: list[DiskBatch] = field(default_factory=list)
    log: list[str] = field(default_factory=list)
    stopped: bool = False

    def start(
        self, on_written: Callable[[GroupCommit], None], on_error: Callable[[Exception], None]
    ) -> None:
        self._on_written, self._on_error = on_written, on_error

    def enqueue(self, batch: DiskBatch) -> None:
        self.waiting.append(batch)

    def expedite(self) -> None:
        self.log += [f"expedited {batch.token}" for batch in self.waiting if not batch.awaited]

    def sync(self, count: int = 1) -> None:
        """Complete the oldest `count` batches as one group commit."""
        synced, self.waiting = self.waiting[:count], self.waiting[count:]
        self.log.append("synced " + ",".join(str(batch.token) for batch in synced))
        self._on_written(GroupCommit(tuple(batch.token for batch in synced), 0.001))

    def fail(self, error: Exception) -> None:
        self._on_error(error)

    async def stop(self) -> None:
        self.stopped = True


@dataclass
class RecordingNetwork:
    """A fake network that records outgoing messages in the same log as the disk."""

    log: list[str]
    blamed: list[NodeId] = field(default_factory=list)

    def send(self, to: NodeId | None, frame: bytes, *, promise: bool) -> None:
        kind = "promise" if promise else "hearsay"
        self.log.append(f"{kind} {frame.decode()} to {'all' if to is None else to}")

    def blame(self, peer: NodeId) -> None:
        self.blamed.append(peer)


class RejectingVerifiers:
    """Fake verifiers that reject every transaction and record which were checked together."""

    parallel = 1

    def __init__(self) -> None:
        self.counters = CheckCounters()
        self.rounds: list[tuple[bytes, ...]] = []

    async def check(
        self, bodies: Sequence[bytes], ids: Sequence[BodyId], /
    ) -> tuple[BodyVerdict, ...]:
        self.rounds.append(tuple(bodies))
        return tuple(InvalidBody(body_id, RejectReason.MALFORMED) for body_id in ids)

    async def close(self) -> None:
        """Do nothing, because there are no workers to stop."""


class FakeSigner:
    sealed = False

    def seal(self) -> None:
        self.sealed = True


class LoopClock:
    """A clock that combines the event loop's time with a wall clock that the test controls."""

    def __init__(self, loop: VirtualLoop) -> None:
        self.ahead_ms = 0
        self.monotonic_ms = loop.now_ms

    def __call__(self) -> int:
        return self.monotonic_ms() + self.ahead_ms


class DriverHarness:
    """A driver with all its fakes, running on a virtual-time event loop."""

    def __init__(self, folder: Path, script: Script) -> None:
        self.loop = VirtualLoop()
        self.replica = ScriptedReplica(script)
        self.disk = ManualSyncDisk()
        self.log = self.disk.log
        self.network = RecordingNetwork(self.log)
        self.verifiers = RejectingVerifiers()
        self.telemetry = Telemetry()
        self.signer = FakeSigner()
        self.folder = folder
        self.clock = LoopClock(self.loop)
        self.driver = Driver(
            self.replica,
            clock=self.clock,
            writer=self.disk,
            network=self.network,
            verifiers=self.verifiers,
            telemetry=self.telemetry,
            diagnosis_folder=folder,
            signer=self.signer,
        )


def no_effects(event: Event, now_ms: int) -> Effects:
    """Return no effects for any event."""
    return Effects()


def make_frame_script(effects_by_frame: dict[bytes, Effects]) -> Script:
    """Return a script that looks up the effects for peer frames in `effects_by_frame` and ignores
    all other events.
    """

    def script(event: Event, now_ms: int) -> Effects:
        frame = getattr(event, "frame", None)
        return effects_by_frame.get(frame, Effects()) if frame is not None else Effects()

    return script


def make_tick_script(deadlines: list[int]) -> Script:
    """Return a script that requests the next of `deadlines` on each tick."""

    def script(event: Event, now_ms: int) -> Effects:
        if isinstance(event, Tick) and deadlines:
            return Effects(deadline_ms=deadlines.pop(0))
        return Effects()

    return script


A, B = NodeId(1), NodeId(2)
