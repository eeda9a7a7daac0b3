"""The Raft engine's entry point, which dispatches each event to its handler.

The protocol rules are in `consensus.raft.elections`, `consensus.raft.replication`,
`consensus.raft.follower`, `consensus.raft.countersignatures` and
`consensus.raft.read_index_and_transfer`. After each event the engine commits and countersigns what
it can, forms certificates, requests validation of the next block, proposes a block if one is due,
and replicates missing entries. On a tick it also checks its timers.
"""

from collections.abc import Iterator
from dataclasses import replace
from functools import partial
from typing import assert_never

from tallystick.consensus.accountability import rollback_detection
from tallystick.consensus.accountability.double_sign_guard import (
    DoubleSignGuard,
    generation_for_view,
)
from tallystick.consensus.accountability.rollback_detection import (
    SignedStatementsReply,
    SignedStatementsRequest,
)
from tallystick.consensus.block_batching import BlockBatcher
from tallystick.consensus.engine_api import (
    BlockMade,
    BlockValidated,
    CaughtUp,
    Crypto,
    DelayMeasured,
    Effect,
    EngineStatus,
    EpochAhead,
    Event,
    HandOver,
    MessageReceived,
    PeerDown,
    PeerUp,
    ReadIndex,
    RestoredState,
    Setup,
    Tick,
    TransactionDelayed,
    UpgradeOverdue,
    WorkWaiting,
)
from tallystick.consensus.raft import (
    countersignatures,
    elections,
    follower,
    read_index_and_transfer,
    replication,
)
from tallystick.consensus.raft.election_timer import ElectionTimer
from tallystick.consensus.raft.membership import Configuration
from tallystick.consensus.raft.messages import (
    MESSAGE,
    TERMS_AHEAD_MAX,
    AppendAck,
    AppendEntries,
    AppendReject,
    Countersignature,
    Decided,
    Declined,
    ReadIndexReply,
    ReadIndexRequest,
    RequestVote,
    RequestVoteReply,
    TimeoutNow,
    get_message_epoch,
)
from tallystick.consensus.raft.stall_status import describe_wait
from tallystick.consensus.raft.state import DEFAULT_TUNING, RECORD, RaftState, Tuning, restore_log
from tallystick.network.proofs.quorum_certificates import Certificate
from tallystick.network.wire.errors import Refused
from tallystick.network.wire.ids import NodeId

_NEEDS_DURABLE_REPLY = (AppendEntries, RequestVote, TimeoutNow)
"""Messages whose replies depend on durable state, and which are therefore deferred until the
rollback check completes. Only the latest is kept; the senders retransmit the others.
"""

_WITHOUT_TERM = (Decided, ReadIndexReply, SignedStatementsRequest, SignedStatementsReply)
"""Messages that carry no term."""


class Raft:
    """One validator's Raft consensus engine for one epoch.

    An engine serves one lane, which is a consensus group with its own ledger.
    """

    def __init__(
        self,
        setup: Setup,
        crypto: Crypto,
        restored: RestoredState,
        jitter: Iterator[int],
        now_ms: int,
        tuning: Tuning = DEFAULT_TUNING,
    ) -> None:
        """Restore the engine from its persisted state.

        `jitter` supplies random numbers for the election timer. Raises `OperationalError` if a
        block in the log is missing from disk.
        """
        record = RECORD.decode(restored.record) if restored.record is not None else None
        if restored.final is not None and restored.final.epoch != setup.epoch:
            # The certificate is from the previous epoch, whose terms are unrelated.
            restored = replace(restored, final=None)
        guard = DoubleSignGuard(setup.epoch, restored.guard)
        state = RaftState(
            setup,
            crypto,
            guard,
            ElectionTimer(setup.timing, jitter),
            BlockBatcher(setup.block_transactions_max, setup.pipeline, setup.timing),
            Configuration.from_voters(setup.vote_keys),
            tuning,
            restore_log(restored, record),
            restored.final_height,
            restored.final_link,
            restored.final,
            guard.min_view,
            commit_index=restored.final_height,
            verified_height=restored.final_height,
        )
        # The record and the guard are written together. If the record is nevertheless older, use
        # the guard's floor as our term.
        if record is not None and record.term >= guard.min_view:
            state.term = record.term
            state.voted_for = record.voted_for
        if record is not None and record.final_height > restored.final_height:
            state.pending_restore = restored
        rollback_detection.start_check(state, state.majority, restored.guard, now_ms)
        rollback_detection.load_peer_statements(state, restored.peer_statements)
        state.next_heartbeat_ms = now_ms + state.election_timer.heartbeat_ms
        state.election_timer.restart(now_ms)
        state.last_final_ms = state.work_since_ms = now_ms
        self._state = state

    # -- Events ------------------------------------------------------------------------------------

    def handle(self, event: Event, now_ms: int) -> list[Effect]:
        """Process one event and return the effects that the replica must perform, in order."""
        state = self._state
        state.effects = []
        if not state.halted:
            self._dispatch(event, now_ms)
            self._run_protocol_steps(now_ms)
            if isinstance(event, Tick):
                self._on_tick(now_ms)
        state.flush()
        return state.effects

    def _run_protocol_steps(self, now_ms: int) -> None:
        """Run every protocol step that the last event may have enabled."""
        state = self._state
        if state.halted:
            return
        replication.advance_commit_index(state)
        countersignatures.sign_committed_entries(state, now_ms)
        countersignatures.tally_signatures(state, now_ms)
        follower.validate_next_entry(state)
        read_index_and_transfer.confirm_reads(state)
        read_index_and_transfer.maybe_send_timeout_now(state)
        replication.maybe_propose(state, now_ms)
        replication.replicate(state, now_ms)

    def _dispatch(self, event: Event, now_ms: int) -> None:
        state = self._state
        match event:
            case MessageReceived(sender, message):
                self._dispatch_message(sender, message, now_ms)
            case BlockValidated():
                follower.on_validated(state, event)
            case BlockMade():
                replication.on_block_made(state, event, now_ms)
            case WorkWaiting(ready_count, _, arrived_total):
                if ready_count and not state.batcher.pending_count and not state.blocks_in_flight:
                    state.work_since_ms = now_ms
                state.batcher.record_load(ready_count, arrived_total, now_ms)
            case CaughtUp(certificate):
                if certificate.height > state.final_height:
                    self._on_caught_up(event, now_ms)
            case PeerUp(peer):
                self._on_peer_up(peer, now_ms)
            case PeerDown(peer):
                state.connected.discard(peer)
                if peer in state.progress:
                    state.progress[peer].become_probing()
                if peer == state.leader:
                    state.election_timer.on_leader_disconnected(now_ms)
            case ReadIndex(read_round):
                read_index_and_transfer.start_read(state, read_round, now_ms)
            case HandOver(new_leader):
                read_index_and_transfer.start_leadership_transfer(state, new_leader, now_ms)
            case UpgradeOverdue(term, is_leader_unable=True):
                read_index_and_transfer.force_election(state, term, now_ms)
            case DelayMeasured(block_time_ms):
                state.election_timer.on_delay_measured(block_time_ms, now_ms)
            case TransactionDelayed() | UpgradeOverdue() | Tick():
                pass  # Raft assumes crash faults only, so leaders do not censor
            case _:
                assert_never(event)

    def _dispatch_message(self, sender: NodeId, payload: bytes, now_ms: int) -> None:
        """Decode a validator's message, check its epoch and term, and pass it to its handler."""
        state = self._state
        if sender not in state.setup.vote_keys:
            return state.trace("stranger", sender=sender)
        try:
            message = MESSAGE.decode(payload)
        except Refused as error:
            return state.trace("garbage", sender=sender, reason=error.reason.code)
        epoch = get_message_epoch(message)
        if epoch != state.setup.epoch:
            if epoch > state.setup.epoch:
                state.effects.append(EpochAhead(sender))
            return None
        if not state.may_vote and isinstance(message, _NEEDS_DURABLE_REPLY):
            state.deferred_message = MessageReceived(sender, payload)
            if state.pending_restore is not None:
                # The sender may have the blocks that we are missing.
                state.effects.append(EpochAhead(sender))
            return None
        term = 0 if isinstance(message, _WITHOUT_TERM) else message.term
        if generation_for_view(term) > state.guard.generation:
            # The sender's blocks may prove that we missed a recovery.
            state.effects.append(EpochAhead(sender))
            return state.trace("later-generation", sender=sender, term=term)
        if term > state.term + TERMS_AHEAD_MAX:
            return state.trace("garbage", sender=sender, reason=f"term {term} is out of reach")
        match message:
            case AppendEntries():
                follower.on_append_entries(state, sender, message, now_ms)
            case AppendAck():
                replication.on_append_ack(state, sender, message, now_ms)
            case Countersignature():
                countersignatures.on_countersignature(state, sender, message)
            case AppendReject():
                replication.on_append_reject(state, sender, message, now_ms)
            case Declined():
                replication.on_block_declined(state, sender, message, now_ms)
            case RequestVote():
                elections.on_request_vote(state, sender, message, now_ms)
            case RequestVoteReply():
                elections.on_request_vote_reply(state, sender, message, now_ms)
            case Decided(certificate):
                is_newer = certificate.height > max(state.final_height, state.catch_up_height)
                if is_newer and countersignatures.is_valid_certificate(state, certificate):
                    countersignatures.on_certificate(state, certificate, now_ms)
            case TimeoutNow():
                read_index_and_transfer.on_timeout_now(state, sender, message, now_ms)
            case ReadIndexRequest():
                read_index_and_transfer.on_read_index_request(state, sender, message, now_ms)
            case ReadIndexReply():
                read_index_and_transfer.on_read_index_reply(state, message)
            case SignedStatementsRequest():
                countersignatures.on_rollback_check_request(state, sender, message)
            case SignedStatementsReply():
                if rollback_detection.on_rollback_check_reply(state, sender, message):
                    self._dispatch_deferred(now_ms)
            case _:
                assert_never(message)
        return None

    def _on_caught_up(self, event: CaughtUp, now_ms: int) -> None:
        """Update the Raft term and log after the node has caught up by fetching final blocks from
        its peers.
        """
        state = self._state
        certificate = event.certificate
        if rollback_detection.halt_if_superseded(state, certificate.view):
            return
        if certificate.view > state.term:
            elections.advance_term(state, certificate.view, now_ms)
        elif state.is_leader and state.log.block_hash_at(certificate.height) != certificate.link:
            elections.step_down(state, "our log is not the certified one", now_ms)
        countersignatures.on_finalized(state, certificate, now_ms)
        if state.pending_restore is not None:
            self._reload_log(state.pending_restore, certificate, now_ms)

    def _reload_log(self, restored: RestoredState, certificate: Certificate, now_ms: int) -> None:
        """Reload the saved Raft log once the node has fetched the final blocks that its ledger was
        missing at startup. The node may then vote and acknowledge entries again.
        """
        state = self._state
        record = None if restored.record is None else RECORD.decode(restored.record)
        if record is None or certificate.height >= record.final_height:
            height, link = certificate.height, certificate.link
            updated = replace(restored, final=certificate, final_height=height, final_link=link)
            state.log, state.pending_restore = restore_log(updated, record), None
            self._dispatch_deferred(now_ms)

    def _dispatch_deferred(self, now_ms: int) -> None:
        """Retry the message that arrived while this node was not yet allowed to vote or acknowledge
        entries. If that is still the case, the message is deferred again.
        """
        deferred, self._state.deferred_message = self._state.deferred_message, None
        if deferred is not None:
            self._dispatch_message(deferred.sender, deferred.message, now_ms)

    def _on_peer_up(self, peer: NodeId, now_ms: int) -> None:
        state = self._state
        had_quorum = state.has_quorum_connected
        state.connected.add(peer)
        rollback_detection.send_request(state, peer)
        if not had_quorum and state.has_quorum_connected and state.leader is None:
            state.election_timer.failed_elections = 0
            state.election_timer.restart(now_ms)
        if state.is_leader and peer in state.progress:
            replication.probe_follower(state, peer, now_ms)

    # -- Timers ------------------------------------------------------------------------------------

    def _on_tick(self, now_ms: int) -> None:
        state = self._state
        if state.is_leader:
            replication.check_quorum(state, now_ms)
        elif state.election_timer.check_timeout(now_ms):
            elections.campaign(state, now_ms)
        if now_ms >= state.next_heartbeat_ms:
            state.next_heartbeat_ms = now_ms + state.election_timer.heartbeat_ms
            rollback_detection.resend_requests(state)
            replication.send_heartbeats(state, now_ms)
            countersignatures.retransmit_signatures(state)

    @property
    def deadline_ms(self) -> int:
        """The time at which the next `Tick` is due."""
        state = self._state
        if not state.is_leader:
            election_deadline_ms = state.election_timer.deadline_ms
            must_retransmit = state.own_signatures or state.pending_rollback_check is not None
            if must_retransmit:
                return min(election_deadline_ms, state.next_heartbeat_ms)
            return election_deadline_ms
        deadlines = [state.next_heartbeat_ms]
        if state.has_opening_block and state.building_on is None and state.transfer_to is None:
            due_ms = replication.next_proposal_ms(state)
            if due_ms is not None:
                deadlines.append(due_ms)
        return min(deadlines)

    def collect_peer_statements(self) -> bytes | None:
        get_statements = partial(countersignatures.get_latest_statements, self._state)
        return rollback_detection.collect_peer_statements(self._state, get_statements)

    def status(self) -> EngineStatus:
        state = self._state
        return EngineStatus(
            state.term,
            state.leader is not None,
            state.leader if state.leader is not None else state.me,
            state.final_height,
            state.blocks_in_flight,
            describe_wait(state),
            state.alarm,
        )
