"""The node's main loop. It passes each event to the I/O-free node logic (`Replica.handle`), writes
the resulting changes to disk, and then sends the messages that depend on them.

A message that commits the node is never sent before the state it depends on is durable. A step's
`after_persist` messages wait for its own batch or, if it has none, for all earlier batches. Any
failure in a step (a broken invariant, a disk error or an unexpected exception) halts the node: it
disables the signer, writes the diagnostic bundle and exits.

`node.core` decides what to send, `network.transport` owns the sockets, and `disk_writer` and
`signature_workers` own the threads.
"""

import asyncio
from collections import deque
from collections.abc import Sequence
from dataclasses import dataclass, field, replace
from itertools import count
from pathlib import Path
from typing import Any, ClassVar, Generic, Protocol, TypeVar, assert_never

import structlog

from tallystick.common.errors import InvariantError, OperationalError, invariant
from tallystick.network.wire.errors import Refused
from tallystick.network.wire.ids import BodyId, NodeId, ParticipantId
from tallystick.network.wire.reason_codes import RejectReason
from tallystick.node.core.effects import (
    Answer,
    CheckBodies,
    DiskBatch,
    Effects,
    Halt,
    Outgoing,
    Readable,
    Reply,
    SendAfterSync,
    SendNow,
    TraceEvent,
)
from tallystick.node.core.events import (
    ClockSet,
    Event,
    PeerDown,
    PeerFrame,
    PeerUp,
    Persisted,
    PruneRows,
    Tick,
    Wait,
)
from tallystick.node.core.ports import Pairs
from tallystick.node.runtime.check_queue import CheckQueue
from tallystick.node.runtime.clock import Clock
from tallystick.node.runtime.crash_report import (
    TRACE_EVENTS_MAX,
    write_diagnosis,
    write_with_timeout,
)
from tallystick.node.runtime.disk_writer import BatchWriter, GroupCommit
from tallystick.node.runtime.frame_credit import WRITE_CREDIT_BYTES, compute_useful_fraction
from tallystick.node.runtime.leadership import Leadership
from tallystick.node.runtime.peer_requests import HistoryRequests, is_history_request
from tallystick.node.runtime.scheduler import Scheduler
from tallystick.node.runtime.signature_workers import Verifiers
from tallystick.node.runtime.submissions import Submissions
from tallystick.node.runtime.telemetry import Telemetry
from tallystick.node.runtime.timer import DeadlineTimer
from tallystick.node.runtime.token_vote_signer import VoteKeyUnavailable


class FinalBlockNotifier:
    """Notifies waiters of the next final block through one shared future. It has no cost when there
    are no waiters. Call all methods on the event loop thread.
    """

    def __init__(self) -> None:
        self._next: asyncio.Future[None] | None = None
        """Resolved at the next final block, or None if there are no waiters."""

    async def next(self) -> None:
        """Wait until the next block becomes final."""
        if self._next is None:
            self._next = asyncio.get_running_loop().create_future()
        await asyncio.shield(self._next)

    def notify(self) -> None:
        """Wake all callers of `next` because a block has become final."""
        if self._next is not None:
            self._next.set_result(None)
            self._next = None


_log = structlog.get_logger("driver")


class Status(Protocol):
    """The fields of the node's status that the event loop needs."""

    __dataclass_fields__: ClassVar[dict[str, Any]]

    @property
    def halted(self) -> str | None: ...

    @property
    def clock_ahead_ms(self) -> int: ...


ReaderT_co = TypeVar("ReaderT_co", covariant=True)
StatusT_co = TypeVar("StatusT_co", bound=Status, covariant=True)


class ReplicaPort(Protocol[ReaderT_co, StatusT_co]):
    """The interface of `Replica`, the I/O-free node logic, that the driver uses."""

    @property
    def reader(self) -> ReaderT_co: ...

    @property
    def has_capacity(self) -> bool:
        """Whether the core can currently accept new transactions."""
        ...

    @property
    def is_leader(self) -> bool:
        """True while this validator is the leader, and False once it follows another."""
        ...

    def handle(self, event: Event, now_ms: int, /) -> Effects: ...

    def status(self) -> StatusT_co: ...


class Network(Protocol):
    """The interface for sending to peer nodes."""

    def send(self, to: NodeId | None, frame: bytes, *, promise: bool) -> None:
        """Queue a message for one peer, or for all other validators if `to` is None.

        If `promise` is True, the message is never dropped silently.
        """
        ...

    def blame(self, peer: NodeId) -> None:
        """Penalize a peer for sending a message that no honest node would send."""
        ...


class DisableableSigner(Protocol):
    """A signer that can be permanently disabled by calling `seal`."""

    def seal(self) -> None: ...


@dataclass(slots=True)
class _PendingBatch:
    """A batch that is being written, and the messages to send once it is durable."""

    token: int
    held_messages: list[Outgoing] = field(default_factory=list)


class Driver(Generic[ReaderT_co, StatusT_co]):
    """Connects a replica to the disk, network and clock, and executes its effects. Call all methods
    on the event loop thread.
    """

    def __init__(
        self,
        replica: ReplicaPort[ReaderT_co, StatusT_co],
        *,
        clock: Clock,
        writer: BatchWriter,
        network: Network,
        verifiers: Verifiers,
        telemetry: Telemetry,
        diagnosis_folder: Path,
        signer: DisableableSigner | None = None,
    ) -> None:
        """Create the driver. `signer` is None for a node that does not sign."""
        self._replica = replica
        self._clock = clock
        self._ahead_ms = 0
        """The value of `clock.ahead_ms` last reported to the replica."""
        self._writer = writer
        self._network = network
        self._verifiers = verifiers
        self._telemetry = telemetry
        self._diagnosis_folder = diagnosis_folder
        self._signer = signer
        self.may_restart = False
        """Whether the cause of a halt lies outside the node, so that a restart is safe."""
        self._pending: deque[_PendingBatch] = deque()
        self._useful_bytes = 0
        """The size of the writes and verifications that the latest frame has led to."""
        self._tokens = count(1)
        self._submissions = Submissions(self._handle_event, self._tokens)
        self.leadership = Leadership(
            self._handle_event, lambda: replica.is_leader, self._tokens, self._not_running_reason
        )
        self.final_blocks = FinalBlockNotifier()
        self.rebind_logger()
        self.scheduler = Scheduler()
        self._history_requests = HistoryRequests(self.scheduler, self._handle_event)
        self._checks = CheckQueue()
        self._checkers: list[asyncio.Task[None]] = []
        self._trace: deque[tuple[int, TraceEvent]] = deque(maxlen=TRACE_EVENTS_MAX)
        self._tick_timer = DeadlineTimer(clock.monotonic_ms, lambda: self._handle_event(Tick()))
        telemetry.watch(
            "clock_ahead_seconds",
            "Local clock minus ledger time, in seconds.",
            lambda: replica.status().clock_ahead_ms / 1_000,
        )
        self._running = False
        self._halt_reason: str | None = None
        self._halt_signal = asyncio.Event()

    # Public interface

    async def start(self) -> None:
        """Start the disk writer and the signature checks, and deliver the first timer tick to the
        replica. The replica schedules the later ticks itself.
        """
        self._running = True
        self._writer.start(self._on_written, self._halt_on_error)
        for index in range(self._verifiers.parallel):
            self._checkers.append(
                asyncio.create_task(self._process_signature_checks(), name=f"checks-{index}")
            )
        self._handle_event(Tick())

    async def stop(self) -> None:
        """Stop handling events, flush queued batches, and notify waiting clients that their outcome
        is unknown.
        """
        self._running = False
        self._tick_timer.cancel()
        for task in self._checkers:
            task.cancel()
        await asyncio.gather(*self._checkers, return_exceptions=True)
        self._fail_waiters("the node is stopping")
        await self._history_requests.stop()
        await self._writer.stop()

    def on_peer_up(self, peer: NodeId) -> None:
        self._handle_event(PeerUp(peer))

    def on_peer_down(self, peer: NodeId) -> None:
        self._handle_event(PeerDown(peer))

    def on_frame(self, peer: NodeId, frame: bytes) -> float:
        """Handle a message from a peer immediately, unless it is a request that takes turns. Return
        the fraction of it that led to a write or to a verification of transactions.
        """
        if is_history_request(frame):
            self._history_requests.put(peer, frame)
            return 0
        self._useful_bytes = 0
        self._handle_event(PeerFrame(peer, frame))
        return compute_useful_fraction(frame, self._useful_bytes)

    async def submit(
        self,
        bodies: Sequence[bytes],
        wait: Wait,
        participant: ParticipantId | None = None,
        timeout_s: float = 10.0,
        attached_count: int = 0,
    ) -> tuple[Answer, ...]:
        """Submit transactions and return one result for each, once they reach the stage given by
        `wait` or `timeout_s` expires.

        On timeout, the results show the stage reached so far. Raises `Refused` with NOT_READY or
        OVERLOADED if nothing was accepted. Raises `OperationalError` if the outcome is unknown, in
        which case the caller should query by (account, id). Cancelling the call does not cancel the
        transactions. `attached_count` is as in `events.Submit`.
        """
        if not self._running:
            raise Refused(RejectReason.NOT_READY, self._halt_reason or "")
        return await self._submissions.submit(bodies, wait, participant, timeout_s, attached_count)

    def prune_rows(self, deletions: Pairs, read_height: int) -> None:
        """Ask the replica to prune old ledger rows as part of its next database write.

        See `events.PruneRows` for the arguments.
        """
        self._handle_event(PruneRows(deletions, read_height))

    @property
    def has_capacity(self) -> bool:
        """Whether the core can currently accept new transactions."""
        return self._replica.has_capacity

    @property
    def reader(self) -> ReaderT_co:
        """Read-only access to the certified ledger. Reading starts any delayed write."""
        self._writer.expedite()
        return self._replica.reader

    @property
    def halted(self) -> str | None:
        """The reason why the node halted, or None if it has not."""
        return self._halt_reason

    def status(self) -> StatusT_co:
        """Return the replica's status, with `halted` also set for failures outside the replica."""
        self._writer.expedite()
        status = self._replica.status()
        if self._halt_reason is not None and status.halted is None:
            return replace(status, halted=self._halt_reason)
        return status

    def rebind_logger(self) -> None:
        """Refresh the cached trace logger after the log level has changed.

        The logger is cached because a lazy logger would be rebuilt for every trace event.
        """
        self._trace_log = _log.bind()

    def _not_running_reason(self) -> str | None:
        return None if self._running else self._halt_reason or "the node is not running"

    async def wait_halted(self) -> str:
        """Wait until the node has halted, and return the reason."""
        await self._halt_signal.wait()
        return self._halt_reason or ""

    @property
    def pending_batch_count(self) -> int:
        """Number of database write batches that are not yet durable."""
        return len(self._pending)

    # Event handling

    def _handle_event(self, event: Event) -> None:
        if not self._running:
            return None
        now_ms = self._clock.monotonic_ms()
        ahead_ms = self._clock.ahead_ms
        if ahead_ms != self._ahead_ms:
            self._ahead_ms = ahead_ms
            self._handle_event(ClockSet(ahead_ms))
            return self._handle_event(event)
        try:
            self._apply_effects(self._replica.handle(event, now_ms), now_ms)
        except Exception as error:  # noqa: BLE001  # a half-done step must not be followed by another
            self._halt_on_error(error)

    def _apply_effects(self, effects: Effects, now_ms: int) -> None:
        """Carry out a step's effects, delaying those that must wait for a disk write."""
        for event in effects.trace:
            self._record_trace(now_ms, event)
        for immediate in effects.immediate:
            self._dispatch(immediate)
        if not self._running:
            return
        if effects.persist is not None:
            self._enqueue_batch(effects.persist, effects.after_persist)
        elif self._pending:
            self._pending[-1].held_messages.extend(effects.after_persist)
        else:
            for outgoing in effects.after_persist:
                self._dispatch(outgoing)
        if effects.deadline_ms is not None:
            self._tick_timer.set(effects.deadline_ms, now_ms)

    def _enqueue_batch(self, batch: DiskBatch, held_messages: Sequence[Outgoing]) -> None:
        self._pending.append(_PendingBatch(batch.token, list(held_messages)))
        self._useful_bytes += WRITE_CREDIT_BYTES
        self._writer.enqueue(batch)

    def _on_written(self, commit: GroupCommit) -> None:
        """Handle a completed disk write: send the messages that were waiting for it, in order, and
        notify the replica.
        """
        self._telemetry.on_written(commit)
        for token in commit.tokens:
            if not self._running:
                return
            try:
                pending = self._pending.popleft()
                invariant(
                    pending.token == token, "batches became durable out of order", token=token
                )
                for outgoing in pending.held_messages:
                    self._dispatch(outgoing)
            except Exception as error:  # noqa: BLE001  # as in `_handle_event`
                self._halt_on_error(error)
                return
            self._handle_event(Persisted(token))

    def _dispatch(self, outgoing: Outgoing) -> None:
        if not self._running:
            return  # halted in the middle of this step
        match outgoing:
            case SendAfterSync(to, frame):
                self._network.send(to, frame, promise=True)
            case SendNow(to, frame):
                self._network.send(to, frame, promise=False)
            case CheckBodies():
                self._useful_bytes += sum(map(len, outgoing.bodies))
                self._checks.put(outgoing)
            case Reply(token, answers):
                self._submissions.reply(token, answers)
            case Readable(token):
                self.leadership.on_read_confirmed(token)
            case Halt(reason):
                self._halt(reason, None)
            case _:
                assert_never(outgoing)

    def _record_trace(self, now_ms: int, event: TraceEvent) -> None:
        self._trace.append((now_ms, event))
        self._telemetry.on_trace(event)
        if event.name == "block-final":
            self.final_blocks.notify()
        if event.name in ("alarm", "poison-block"):
            _log.warning(event.name, **event.facts)
        if event.name == "peer-garbage":
            peer = event.facts["peer"]
            invariant(
                isinstance(peer, int),
                "peer-garbage event does not identify the peer",
                facts=dict(event.facts),
            )
            self._network.blame(NodeId(int(str(peer))))
        self._trace_log.debug("trace", name=event.name, facts=event.facts)

    # Signature checks

    async def _process_signature_checks(self) -> None:
        """Process queued signature checks and pass the results to the core, until cancelled."""
        try:
            while True:
                parts = await self._checks.take_slice()
                bodies: list[bytes] = []
                ids: list[BodyId] = []
                for part in parts:
                    bodies += part.job.request.bodies[part.span]
                    ids += part.job.request.ids[part.span]
                results = await self._verifiers.check(bodies, ids)
                start = 0
                for part in parts:
                    end = start + part.span.stop - part.span.start
                    if (event := part.complete(results[start:end])) is not None:
                        self._handle_event(event)
                    start = end
                if not self._checks.is_empty:  # the queue would not yield to the loop
                    # Yield twice: once to read the sockets, and once to deliver their frames.
                    await asyncio.sleep(0)
                    await asyncio.sleep(0)
        except Exception as error:  # noqa: BLE001  # a lost check is a lost transaction
            self._halt_on_error(error)

    # Halting ------------------------------------------------------------------------------------

    def _halt_on_error(self, error: Exception) -> None:
        labels = {
            InvariantError: "internal invariant violated",
            OperationalError: "operational error",
            VoteKeyUnavailable: "cannot sign",
        }
        if self._halt_reason is None:
            self.may_restart = isinstance(error, VoteKeyUnavailable)
        self._halt(f"{labels.get(type(error), 'a step failed')}: {error}", error)

    def _halt(self, reason: str, error: Exception | None) -> None:
        """Halt the node permanently. Disable the signer first, then write the diagnostic bundle."""
        if self._halt_reason is not None:
            return
        self._running = False
        self._halt_reason = reason
        if self._signer is not None:
            self._signer.seal()
        self._tick_timer.cancel()
        self._fail_waiters(reason)
        try:
            folder = self._diagnosis_folder
            now_ms = self._clock()
            status = self._read_status_safely()
            path = write_with_timeout(
                lambda: write_diagnosis(folder, now_ms, reason, error, status, self._trace)
            )
            _log.critical("halted", sentence=reason, diagnosis=str(path))
        except Exception as diagnosis_error:  # noqa: BLE001  # halt even without a diagnosis
            _log.critical("halted", sentence=reason, no_diagnosis=str(diagnosis_error))
        self._halt_signal.set()

    def _read_status_safely(self) -> object:
        try:
            return self._replica.status()
        except Exception as error:  # noqa: BLE001  # a broken replica may not even know itself
            return {"unknown": str(error)}

    def _fail_waiters(self, reason: str) -> None:
        self._submissions.fail_all(reason)
        self.leadership.fail_all(reason)
