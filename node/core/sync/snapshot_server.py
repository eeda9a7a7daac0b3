"""Serves snapshots to joining nodes. A snapshot consists of the ledger state at one final block,
sent in small chunks, and the chain's blocks without most of their transactions.

Rows come from the store's iterators, which keep a consistent view of one height while the ledger
advances, so nothing is copied or precomputed. Settlement has priority: all joining nodes share one
rate limit, and a node that exceeds it is told when to retry. At most one state is held open per
peer and only a few in total, and each is released when its peer stops requesting chunks.

`node.core.sync.block_outlines` and `node.maintenance.join.snapshot_import` verify a snapshot.
"""

from collections.abc import Iterator
from dataclasses import dataclass, field
from itertools import chain
from typing import Final

from tallystick.network.wire import bounds
from tallystick.network.wire.errors import OperationalError
from tallystick.network.wire.ids import Height, NodeId
from tallystick.node.core.ledger import schema
from tallystick.node.core.ledger.ledger import Ledger
from tallystick.node.core.messages import (
    CatchUpMessage,
    HorizonRequest,
    HorizonResponse,
    OutlinesRequest,
    RetryLater,
    StateChunk,
    StateGone,
    StateRequest,
)
from tallystick.node.core.sync.block_outlines import outlines_from

READ_BYTES_PER_MS = 1024
"""The read budget shared by all joining nodes: 1 MB/s of accounts. Accounts are read at 34 MB/s, so
this is 3% of the core's time.
"""

ROW_BYTES = 80
"""The fixed cost of a row against the budget. An encrypted row takes 3 µs, the same as reading this
many bytes of accounts.
"""

BYTES_CHEAPER = 4
"""Divisor for a row's size-dependent cost. Large rows, such as blocks and window entries, cost
little more than the time to send them.
"""

STATE_TABLES: Final = (schema.ACCOUNT, schema.RECORD, schema.CONSUMED)
"""The tables that make up a state snapshot. `node.maintenance.join.snapshot_import` verifies every
row against the certified state root. Expiry windows are sent in full, including closed ones, so
that the new node can serve non-inclusion proofs.
"""

ACTIVE_MS = 1_000
"""Peers that have sent a request within this interval share the budget."""

EARLY_MAX = 64
"""Maximum number of premature requests from a peer that still get a response. An honest peer sends
one or two, and a flood must not consume our time.
"""

STATES_MAX = 4
"""Maximum number of states held open at a time. Each forces the database to retain rows that have
since been overwritten.
"""

IDLE_MS = 30_000
"""A state is released after its peer has been idle this long, which is three times a joining node's
response timeout.
"""


@dataclass(slots=True)
class _State:
    """An open state snapshot at one height, and one peer's progress through it."""

    height: Height
    rows: Iterator[tuple[bytes, bytes]]
    next_number: int
    newest: StateChunk
    """The last chunk sent, kept in case the peer requests it again."""
    used_ms: int


@dataclass(slots=True)
class Snapshots:
    """Serves state snapshots from one validator, within a shared rate limit."""

    _free_ms: int = 0
    """The time at which the shared budget allows the next response."""
    _asked_ms: dict[NodeId, int] = field(default_factory=dict)
    """When each peer last sent a request."""
    _turn_ms: dict[NodeId, int] = field(default_factory=dict)
    """The time at which each peer may be served again. Concurrent peers get equal shares, however
    often they send requests.
    """
    _early: dict[NodeId, int] = field(default_factory=dict)
    """Number of premature requests from each peer since it was last served."""
    _states: dict[NodeId, _State] = field(default_factory=dict)

    def answer(
        self,
        asked: HorizonRequest | OutlinesRequest | StateRequest,
        peer: NodeId,
        ledger: Ledger,
        now_ms: int,
        run_bytes_max: int,
    ) -> CatchUpMessage | None:
        """Respond to a peer's request for part of a snapshot. If the rate limit is exceeded, tell
        the peer how long to wait, or return None if it keeps retrying too early.
        """
        self._asked_ms[peer] = now_ms
        wait_ms = max(self._free_ms, self._turn_ms.get(peer, 0)) - now_ms
        if wait_ms > 0:
            early = self._early[peer] = self._early.get(peer, 0) + 1
            return RetryLater(min(wait_ms, 60_000)) if early <= EARLY_MAX else None
        self._early[peer] = 0
        if isinstance(asked, HorizonRequest):
            return _horizon(ledger)
        if isinstance(asked, OutlinesRequest):
            run, read = outlines_from(ledger, asked, run_bytes_max)
            self._spend(read // BYTES_CHEAPER, peer, now_ms)
            return run
        try:
            return self._state(asked, peer, ledger, now_ms)
        except OperationalError:
            # Rows encrypted under a key that has since been rotated can no longer be decrypted. Any
            # other damage would show up in our own reads.
            self._states.pop(peer, None)
            return StateGone(asked.height)

    def sweep(self, now_ms: int) -> None:
        """Close the snapshots that are held open for peers that have stopped requesting chunks."""
        for peer in [
            each for each, state in self._states.items() if now_ms > state.used_ms + IDLE_MS
        ]:
            del self._states[peer]

    def _spend(self, read: int, peer: NodeId, now_ms: int) -> None:
        cost_ms = max(1, read // READ_BYTES_PER_MS)
        active = sum(1 for at_ms in self._asked_ms.values() if at_ms > now_ms - ACTIVE_MS)
        self._free_ms = now_ms + cost_ms
        self._turn_ms[peer] = now_ms + cost_ms * active

    def _state(
        self, asked: StateRequest, peer: NodeId, ledger: Ledger, now_ms: int
    ) -> CatchUpMessage:
        if (asked.height, asked.number) == (0, 0):
            return self._begin(peer, ledger, now_ms)
        state = self._states.get(peer)
        if state is None or state.height != asked.height:
            return StateGone(asked.height)
        state.used_ms = now_ms
        if asked.number == state.newest.number:
            self._spend(bounds.STATE_CHUNK_BYTES, peer, now_ms)
            return state.newest
        if asked.number != state.next_number:
            return StateGone(asked.height)
        return self._next(state, peer, now_ms)

    def _begin(self, peer: NodeId, ledger: Ledger, now_ms: int) -> CatchUpMessage:
        """Open a snapshot of the state at the last final block for `peer`, and return its first
        chunk.

        The snapshot must reflect a complete step, so there must be no unsaved rows.
        """
        certificate = ledger.blocks.certificate
        if certificate is None or certificate.height != ledger.height or ledger.rows.unsaved:
            return RetryLater(100)
        self._states.pop(peer, None)
        self.sweep(now_ms)
        if len(self._states) >= STATES_MAX:
            return RetryLater(1_000)
        # Use a list so that all scans start now, at the same height.
        rows = chain.from_iterable([ledger.store.scan(table) for table in STATE_TABLES])
        self._spend(bounds.STATE_CHUNK_BYTES, peer, now_ms)
        gone = ledger.store.get(schema.WINDOWS_FROM)
        windows = () if gone is None else ((schema.WINDOWS_FROM, gone),)
        first = StateChunk(ledger.height, 0, certificate, windows, last=False)
        self._states[peer] = _State(ledger.height, rows, 1, first, now_ms)
        return first

    def _next(self, state: _State, peer: NodeId, now_ms: int) -> StateChunk:
        rows: list[tuple[bytes, bytes]] = []
        size = 0
        for key, value in state.rows:
            rows.append((key, value))
            size += len(key) + len(value)
            if size >= bounds.STATE_CHUNK_BYTES or len(rows) == bounds.STATE_ROWS_MAX:
                break
        last = size < bounds.STATE_CHUNK_BYTES and len(rows) < bounds.STATE_ROWS_MAX
        number, state.next_number = state.next_number, state.next_number + 1
        state.newest = StateChunk(state.height, number, None, tuple(rows), last)
        self._spend(ROW_BYTES * len(rows) + size // BYTES_CHEAPER, peer, now_ms)
        return state.newest


def _horizon(ledger: Ledger) -> HorizonResponse:
    horizon = ledger.blocks.horizon
    epochs = 0 if horizon is None else horizon.epoch
    return HorizonResponse(horizon, tuple([ledger.step_to(epoch + 1) for epoch in range(epochs)]))
