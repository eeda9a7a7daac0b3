"""The core of an observer: a read-only node that fetches certified blocks, re-executes them and
compares the results.

An observer has no vote key and sends only requests on the catch-up channel. If a certified result
differs from its own, it halts and reports the difference. It never serves unverified data.
"""

from dataclasses import replace

from tallystick.common.errors import InvariantError
from tallystick.consensus.stall_status import Phase, WaitStatus, format_members
from tallystick.network.wire.errors import Refused
from tallystick.network.wire.frames import Channel, unpack
from tallystick.network.wire.genesis import Genesis
from tallystick.network.wire.ids import NodeId
from tallystick.network.wire.keys import verify_vote
from tallystick.network.wire.transactions.codec import body_ids
from tallystick.node.core.block_time import WallClockTracker, describe_clock_skew
from tallystick.node.core.effect_collector import Step
from tallystick.node.core.effects import Effects
from tallystick.node.core.events import (
    BodiesChecked,
    ClockSet,
    Event,
    PeerDown,
    PeerFrame,
    PeerUp,
    Persisted,
    PruneRows,
    Tick,
)
from tallystick.node.core.ledger.ledger import Ledger
from tallystick.node.core.messages import CATCH_UP_MESSAGE, BelowSnapshot, Blocks
from tallystick.node.core.outage_timers import StallTimes
from tallystick.node.core.ports import HistoryIndex, Store, VerifyVote
from tallystick.node.core.stall_diagnosis import refine_stall_report
from tallystick.node.core.status import NodeStatus
from tallystick.node.core.sync.catch_up import CatchUp
from tallystick.node.core.sync.ledger_reader import LedgerReader

POLL_MS = 200
"""How long to wait before polling again after a response with no new blocks."""

TICK_MS_MIN = 20
"""Minimum interval between ticks. Faster ticks are useless while there are no peers or blocks are
being verified.
"""


class ObserverReplica:
    """The state machine of an observer, with the same interface as `Replica`."""

    def __init__(
        self,
        me: NodeId,
        genesis: Genesis,
        store: Store,
        now_ms: int,
        verify: VerifyVote = verify_vote,
        history_index: HistoryIndex | None = None,
    ) -> None:
        self.node_id = me
        self.ledger = Ledger(genesis, store, history_index)
        self.reader = LedgerReader(self.ledger)
        self.catch_up = CatchUp(self.ledger, verify)
        self.peers_up: set[NodeId] = set()
        self.halted: str | None = None
        self.blocks_executed = 0
        self._store = store
        self._token = 0
        self._check_token = 0
        self._clock = WallClockTracker(final_ms=now_ms)
        self._next_poll_ms = now_ms
        self._last_progress_ms = now_ms
        self._stall_times = StallTimes.from_members(
            me, self.ledger.members.ids, self.ledger.height, now_ms
        )

    def handle(self, event: Event, now_ms: int) -> Effects:
        """Process one event and return its effects. A mismatch with a certified result is reported
        as `Halt`.
        """
        step = Step()
        if self.halted is not None:
            return Effects()
        try:
            self._dispatch(event, now_ms, step)
            self._request_blocks(now_ms, step)
        except InvariantError as error:
            self.halted = str(error)
            halt_step = Step()
            halt_step.halt(self.halted)
            return halt_step.to_effects(None, now_ms)
        step.pairs.update(self.ledger.rows.drain())
        token = None
        if step.must_persist:
            self._token += 1
            token = self._token
            self._store.stage(step.pairs)
        deadline_ms = max(self.catch_up.deadline_ms or self._next_poll_ms, now_ms + TICK_MS_MIN)
        return step.to_effects(token, deadline_ms)

    def _dispatch(self, event: Event, now_ms: int, step: Step) -> None:
        match event:
            case PeerFrame(peer, frame):
                self._on_frame(peer, frame, now_ms, step)
            case BodiesChecked(_, results):
                for layer in self.catch_up.on_checked(results):
                    self._last_progress_ms = now_ms
                    self.blocks_executed += 1
                    self.reader.cache_block(layer)
                    step.trace("block-final", height=layer.header.height, **layer.count_outcomes())
                self._next_poll_ms = now_ms
            case PeerUp(peer):
                self.peers_up.add(peer)
                self._stall_times.on_peer_up(peer)
            case PeerDown(peer):
                self.peers_up.discard(peer)
                self._stall_times.on_peer_down(peer, now_ms)
            case PruneRows(deletions, read_height):
                self.ledger.prune_rows(deletions, read_height)
            case ClockSet(ahead_ms):
                self._clock.ahead_ms = ahead_ms
            case Tick():
                self._clock.update_skew(now_ms, self.ledger.time_ms)
            case Persisted():
                pass
            case _:
                step.trace("not-for-an-observer", event=type(event).__name__)

    def _on_frame(self, peer: NodeId, frame: bytes, now_ms: int, step: Step) -> None:
        try:
            channel, payload = unpack(frame)
            message = CATCH_UP_MESSAGE.decode(payload) if channel is Channel.CATCH_UP else None
        except Refused as error:
            step.trace("peer-garbage", peer=peer, reason=error.reason.code)
            return
        if isinstance(message, Blocks | BelowSnapshot) and self.catch_up.take_pending_request(peer):
            bodies = self.catch_up.on_blocks(message)
            if bodies is None:
                self._next_poll_ms = now_ms + POLL_MS
            else:
                self._check_token += 1
                step.request_transaction_check(self._check_token, bodies, body_ids(bodies))

    def _request_blocks(self, now_ms: int, step: Step) -> None:
        if now_ms < self._next_poll_ms:
            return
        request = self.catch_up.next_request(
            now_ms, sorted(self.peers_up & set(self.ledger.members.ids))
        )
        if request is not None:
            step.send(Channel.CATCH_UP, CATCH_UP_MESSAGE.encode(request[1]), request[0])

    @property
    def is_leader(self) -> bool:
        """Always False, because an observer is never the leader."""
        return False

    @property
    def has_capacity(self) -> bool:
        """Always False, because an observer does not accept transactions."""
        return False

    def status(self) -> NodeStatus:
        ledger = self.ledger
        clock = self._clock
        header = ledger.blocks.header
        certificate = ledger.blocks.certificate
        wait_status = self._current_wait_status()
        peers_down = sorted(
            (peer, clock.to_wall_ms(since_ms))
            for peer, since_ms in self._stall_times.down_since_ms.items()
        )
        return NodeStatus(
            node=self.node_id,
            engine=ledger.genesis.engine,
            epoch=ledger.members.epoch,
            view=certificate.view if certificate is not None else 0,
            leader=NodeId(header.proposer if header is not None else 0),
            height=ledger.height,
            link=ledger.link,
            state_root=ledger.state.root,
            block_time_ms=ledger.time_ms,
            pool_size=0,
            peers_up=tuple(sorted(self.peers_up)),
            in_flight=0,
            waiting=replace(wait_status, since_ms=clock.to_wall_ms(wait_status.since_ms)),
            alarm=None,
            halted=self.halted,
            blocks_executed=self.blocks_executed,
            peers_down=tuple(peers_down),
            final_since_start=self.blocks_executed > 0,
            first=ledger.first,
            clock_ahead_ms=clock.off_ms,
            clock_alarm=describe_clock_skew(
                clock.off_ms, ledger.time_ms, ledger.genesis.parameters
            ),
        )

    def _current_wait_status(self) -> WaitStatus:
        connected_ids = tuple(sorted(self.peers_up & set(self.ledger.members.ids)))
        disconnected_ids = tuple(sorted(self._stall_times.down_since_ms))
        if connected_ids:
            phase = Phase.CATCH_UP
            description = "the next certified block"
        else:
            phase = Phase.CONNECTIONS
            description = f"a connection to one of {format_members(disconnected_ids)}"
        since_ms = self._last_progress_ms + self.ledger.genesis.parameters.idle_block_ms
        wait_status = WaitStatus(
            phase,
            awaited=connected_ids or disconnected_ids,
            needed=1,
            since_ms=since_ms,
            height=self.ledger.height + 1,
            unblocks=description,
        )
        return refine_stall_report(
            wait_status, self._stall_times, None, self.catch_up, list(connected_ids), self.halted
        )
