"""Accumulates the effects of one step and returns them as an immutable `Effects`.

Work that depends on the step being durable is tracked by token. The engine receives its own votes,
and client transactions count as received, only when `Persisted(token)` arrives.
"""

from msgspec import Struct, field

from tallystick.network.wire.frames import Channel, pack
from tallystick.network.wire.ids import BodyId, NodeId
from tallystick.node.core.effects import (
    CheckBodies,
    CheckSource,
    DiskBatch,
    Effects,
    Halt,
    Immediate,
    Outgoing,
    Readable,
    SendAfterSync,
    SendNow,
    TraceEvent,
)


class AfterSyncWork(Struct):
    """The work to do once a step's writes are durable."""

    own: list[bytes] = []
    """The engine's own `after_sync` messages, to be delivered back to it."""
    received: list[tuple[BodyId, ...]] = []
    """Batches of our clients' transactions that the step makes durable."""


class Step(Struct):
    """The effects accumulated while handling one event.

    One is created for every event, so this is a struct. msgspec copies the mutable defaults for
    each instance.
    """

    pairs: dict[bytes, bytes | None] = {}
    later: dict[bytes, bytes | None] = {}
    """Rows that no outgoing message depends on yet. They are carried across steps until one has to
    be persisted anyway.
    """
    guard: bytes | None = None
    after: list[Outgoing] = []
    now: list[Immediate] = []
    trace_events: list[TraceEvent] = []
    durable: AfterSyncWork = field(default_factory=AfterSyncWork)

    def send_after_sync(self, channel: Channel, payload: bytes, to: NodeId | None = None) -> None:
        """Queue a frame to be sent once this step's writes are durable."""
        self.after.append(SendAfterSync(to, pack(channel, payload)))

    def send(self, channel: Channel, payload: bytes, to: NodeId | None = None) -> None:
        """Queue a frame to be sent immediately. It must not depend on this step's writes."""
        self.now.append(SendNow(to, pack(channel, payload)))

    def request_transaction_check(
        self,
        token: int,
        bodies: tuple[bytes, ...],
        ids: tuple[BodyId, ...],
        source: CheckSource = None,
    ) -> None:
        self.now.append(CheckBodies(token, bodies, ids, source))

    def signal_read_confirmed(self, token: int) -> None:
        self.now.append(Readable(token))

    def halt(self, message: str) -> None:
        self.now.append(Halt(message))

    def trace(self, name: str, **facts: object) -> None:
        self.trace_events.append(TraceEvent(name, facts))

    def merge_postponed_writes(self) -> None:
        """Add the postponed database writes to the current write batch. If both change the same
        row, the current batch's write or deletion wins.
        """
        if self.later:
            self.pairs = self.later | self.pairs
            self.later.clear()

    @property
    def must_persist(self) -> bool:
        durable = self.durable
        return bool(self.pairs or self.guard or self.after or durable.own or durable.received)

    def to_effects(self, token: int | None, deadline_ms: int, clients_wait: bool = True) -> Effects:
        """Return the step's immutable effects. `token` identifies the write batch, and is None if
        there is nothing to write.

        `clients_wait` is False if every client of this node waits for a final outcome, and none
        only for its transactions to be stored.
        """
        disk_batch = None
        if token is not None:
            client_awaits_write = clients_wait and self.durable.received
            is_awaited = bool(self.after or self.guard or self.durable.own or client_awaits_write)
            disk_batch = DiskBatch(token, self.pairs, self.guard, is_awaited)
        return Effects(
            disk_batch, tuple(self.after), tuple(self.now), deadline_ms, tuple(self.trace_events)
        )
