"""Makes sure that the leader has the pending transactions, and reports it if they keep waiting.

A malicious validator can send a transaction to the followers only. Nothing may therefore count
against a leader before this node has sent it the transaction. `censorship_detection` and
`waiting_time` do the counting.
"""

from typing import Final

from tallystick.consensus.engine_api import CensorshipDetected, Engine, EngineStatus
from tallystick.network.wire.ids import NodeId
from tallystick.node.core.effect_collector import Step
from tallystick.node.core.ledger.speculative_state import Layer
from tallystick.node.core.mempool.batch_forwarder import RESEND_COUNT, RESEND_MS
from tallystick.node.core.mempool.intake import Intake
from tallystick.node.core.mempool.resending import (
    ResendCoverage,
    announce_backlog,
    forward_transactions,
    read_backlog,
    select_for_resend,
)
from tallystick.node.core.mempool.tx_origins import NO_ENTRY_NODE
from tallystick.node.core.peers import Peers
from tallystick.node.core.proposals.censorship_detection import CensorshipDetector
from tallystick.node.core.proposals.verification_time import VerificationMeter
from tallystick.node.core.proposals.waiting_time import Queues, RoundTiming, WaitingTimeMonitor
from tallystick.node.core.round_trip import RoundTripMeter

REMINDERS_PER_TIMEOUT: Final = 5
"""The leader is reminded after a fifth of the view timeout, which leaves time for its block."""

VOTE_TIMES_PER_ROUND: Final = 6
"""A round's load is up to three blocks, which the leader and then its followers execute."""

VERIFICATION_FACTOR: Final = 3
"""The leader is allowed this multiple of our verification time. The entry node verifies before the
others do, and may be half as fast as this one.
"""


class LeaderMonitor:
    """Resends transactions to the leaders of one epoch, and times the rounds that judge them."""

    def __init__(
        self, engine: Engine, intake: Intake, peers: Peers, round_trips: RoundTripMeter
    ) -> None:
        self._engine, self._intake, self._peers = engine, intake, peers
        self._round_trips = round_trips
        self._ledger = ledger = intake.batches.ledger
        self._pool = pool = intake.batches.pool
        parameters = ledger.genesis.parameters
        self._timeout_ms = parameters.view_timeout_ms
        self.censorship_detector = CensorshipDetector.from_parameters(pool, parameters)
        self.waiting_times = WaitingTimeMonitor(pool, parameters)
        self.verification = VerificationMeter()
        self.reminder_ms: int | None = None
        """When to send the leader a transaction that it has not proposed, or None."""
        self.certified_height = 0
        """The highest block that this node has had to fetch."""
        self._coverage = ResendCoverage(0)
        self._round_started_ms = self._height_due = self._vote_time_ms = 0

    def on_view_entered(self, now_ms: int) -> None:
        self.censorship_detector.on_view_entered()
        self.waiting_times.reset()
        self._intake.members.announcements.clear()
        self.restart_reminder(now_ms)

    def on_block_final(self, layer: Layer) -> None:
        """Record a block before its transactions leave the mempool."""
        self.verification.record_final(layer.bodies)
        self.waiting_times.on_block_final(layer.bodies, layer.changes.transaction_work)

    def record_vote_time(self, duration_ms: int) -> None:
        """Record how long this node took to execute a block and store its vote. The longest time
        stretches the round, so that slow machines are not taken for a slow leader.
        """
        self._vote_time_ms = max(self._vote_time_ms, duration_ms)

    def on_probe(self, peer: NodeId, step: Step) -> None:
        """As the leader, announce any backlog. Followers probe while their transactions wait."""
        has_backlog = self._ledger.genesis.engine == "pbft" and self._pool.proposable_count
        if has_backlog and self._engine.status().leader == self._pool.node_id:
            announce_backlog(self._pool, len(self._ledger.members.ids), peer, step)

    def restart_reminder(self, now_ms: int) -> None:
        self.reminder_ms = None
        self.schedule_reminder(now_ms)

    def schedule_reminder(self, now_ms: int) -> None:
        """Start the reminder if the view timer expects a block for a pending transaction."""
        if self.reminder_ms is None and (self._pool.proposable_count or self._pool.deferred):
            self.reminder_ms = now_ms + self._timeout_ms // REMINDERS_PER_TIMEOUT

    def send_reminder_if_due(self, now_ms: int, step: Step) -> None:
        """Send the leader one unproposed transaction. Pending transactions shorten our view timer,
        so the leader must learn in time that the network is not idle.
        """
        if self.reminder_ms is None or now_ms < self.reminder_ms:
            return
        self.reminder_ms = None
        leader, pending = self._engine.status().leader, self._pool.find_bank_transaction()
        if leader not in self._peers.members:
            return
        self._intake.members.resend_upgrades(leader, step)
        if pending is not None and self._pool.is_proposable(pending.body.body_id):
            forward_transactions([pending], leader, step)

    def resend_and_check(self, up_to: int, now_ms: int, step: Step) -> CensorshipDetected | None:
        """Resend the transactions up to arrival number `up_to`, and return the event that replaces
        the leader if it has had enough time. Called about once per second.
        """
        status, queues = self._engine.status(), self._pool.group_orderable_by_bank(up_to)
        self._resend(status.leader, queues, up_to, step)
        block_time_ms = self._round_trips.block_time_ms
        is_slow = max(now_ms - status.waiting.since_ms, block_time_ms) > self._timeout_ms // 2
        is_voter = self._pool.node_id in self._ledger.members
        if (is_slow or queues) and is_voter and self._peers.members:
            self._round_trips.send_probe(now_ms, step)
        # Four round trips: eight delays, of which a block takes three.
        needed_ms = 4 * block_time_ms // 3 + VOTE_TIMES_PER_ROUND * self._vote_time_ms
        shortest_ms = max(RESEND_MS, self._timeout_ms)
        round_ms = max(shortest_ms, needed_ms)
        if now_ms < self._round_started_ms + round_ms:
            return None
        # Anything beyond one tick means that this process was paused.
        elapsed_ms = min(now_ms - self._round_started_ms, round_ms + RESEND_MS)
        self._round_started_ms, self._vote_time_ms = now_ms, 0
        excused_ms = VERIFICATION_FACTOR * self.verification.end_round()
        stretch = min(200, 100 * round_ms // shortest_ms)
        timing = RoundTiming(100 * elapsed_ms // round_ms, 100 * excused_ms // round_ms, stretch)
        if (bank := self._start_round(status, queues, timing, step)) is not None:
            return CensorshipDetected(status.view, bank)
        return self._intake.upgrades.detect_censorship(self._engine, self._peers.up)

    def _resend(self, leader: NodeId, queues: Queues, up_to: int, step: Step) -> None:
        """Resend to the leader. From their second resend on, our own clients' transactions go to
        all validators, because one alone cannot replace a leader. Restored ones may be theirs too.
        """
        repeated_up_to = self._coverage.up_to
        selected, self._coverage = select_for_resend(queues, up_to)
        own = [
            pending
            for pending in selected
            if pending.entry in (self._pool.node_id, NO_ENTRY_NODE)
            and pending.number <= repeated_up_to
        ]
        for peer in self._peers.members:
            forward_transactions(selected if peer == leader else own[:RESEND_COUNT], peer, step)
        if leader in self._peers.members:
            self._intake.members.resend_upgrades(leader, step)
            self.censorship_detector.record_resend(self._coverage)

    def _start_round(
        self, status: EngineStatus, queues: Queues, timing: RoundTiming, step: Step
    ) -> int | None:
        """Return a bank that has waited too long, or None. A node that is more than a round behind
        does not know what is still pending. If more than f validators ignore probes, an honest one
        runs release 0.4.0, which neither shares by work nor lets us measure the links.
        """
        ledger = self._ledger
        is_lagging = ledger.height < self._height_due
        self._height_due = self.certified_height
        is_follower = status.active and status.leader != self._pool.node_id
        has_quorum = len(self._peers.members) + 1 >= ledger.members.quorum
        if ledger.genesis.engine != "pbft" or not is_follower or not has_quorum:
            self.waiting_times.reset()
            return None
        announcement = self._intake.members.announcements.get(status.leader, b"")
        announced_ids = read_backlog(announcement, len(ledger.members.ids))
        bank = self.waiting_times.start_round(queues, self._coverage, announced_ids, timing)
        if status.leader in self._peers.members:
            omitted = self.waiting_times.select_omitted(
                queues, status.leader, ledger.members.faults
            )
            forward_transactions(omitted, status.leader, step)
        if bank is not None and len(self._round_trips.silent_peers) > ledger.members.faults:
            self.waiting_times.reset()
            return None
        return None if is_lagging else bank
