"""The Raft engine's entry point, which dispatches each event to its handler.

The protocol rules are in `consensus.raft.elections`, `consensus.raft.replication`,
`consensus.raft.follower`, `consensus.raft.countersignatures` and
`consensus.raft.read_index_and_transfer`. After each event the engine commits and countersigns what
it can, forms certificates, requests validation of the next block, proposes a block if one is due,
and replicates missing entries. On a tick it also checks its timers.
"""

from collections.abc import Iterator
from dataclasses import replace
from typing import assert_never

from tallystick.consensus.accountability import rollback_detection
from tallystick.consensus.accountability.double_sign_guard import Guard
from tallystick.consensus.accountability.rollback_detection import (
    SignedStatementsReply,
    SignedStatementsRequest,
)
from tallystick.consensus.block_batching import Batching
from tallystick.consensus.engine_api import (
    BlockMade,
    BlockValidated,
    CaughtUp,
    CensorshipDetected,
    Crypto,
    Effect,
    EngineStatus,
    EpochAhead,
    Event,
    HandOver,
    MessageReceived,
    PeerDown,
    PeerUp,
    ReadIndex,
    Restored,
    Setup,
    Tick,
    WorkWaiting,
)
from tallystick.consensus.raft import (
    countersignatures,
    elections,
    follower,
    read_index_and_transfer,
    replication,
)
from tallystick.consensus.raft.election_timer import ElectionClock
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
    epoch_of,
)
from tallystick.consensus.raft.stall_status import waiting_of
from tallystick.consensus.raft.state import PRODUCTION, RECORD, RaftState, Tuning, log_of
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
        restored: Restored,
        jitter: Iterator[int],
        now_ms: int,
        tuning: Tuning = PRODUCTION,
    ) -> None:
        """Restore the engine from its persisted state.

        `jitter` supplies random numbers for the election timer. Raises `OperationalError` if a
        block in the log is missing from disk.
        """
        record = RECORD.decode(restored.record) if restored.record is not None else None
        if restored.final is not None and restored.final.epoch != setup.epoch:
            restored = replace(
                restored, final=None
            )  # from the previous epoch, whose terms are unrelated
        guard = Guard(setup.epoch, restored.guard)
        state = RaftState(
            setup,
            crypto,
            guard,
            ElectionClock(setup.timing, jitter),
            Batching(setup.block_transactions_max, setup.pipeline, setup.timing),
            Configuration.of(setup.vote_keys),
            tuning,
            log_of(restored, record),
            restored.final_height,
            restored.final_link,
            restored.final,
            guard.floor,
            commit=restored.final_height,
            verified=restored.final_height,
        )
        # The record and the guard are written together. If the record is nevertheless older, use
        # the guard's floor as our term.
        if record is not None and record.term >= guard.floor:
            state.term, state.voted_for = record.term, record.voted_for
        if record is not None and record.final_height > restored.final_height:
            state.lacks = restored
        rollback_detection.begin(state, state.majority, restored.guard, now_ms)
        state.beat_at_ms = now_ms + state.clock.heartbeat_ms
        state.clock.restart(now_ms)
        state.last_final_ms = state.work_since_ms = now_ms
        self._state = state

    # -- Events ------------------------------------------------------------------------------------

    def handle(self, event: Event, now_ms: int) -> list[Effect]:
        """Process one event and return the effects that the replica must perform, in order."""
        state = self._state
        state.out = []
        if not state.halted:
            self._dispatch(event, now_ms)
            self._settle(now_ms)
            if isinstance(event, Tick):
                self._time(now_ms)
        state.flush()
        return state.out

    def _settle(self, now_ms: int) -> None:
        """Run every protocol step that the last event may have enabled."""
        state = self._state
        if state.halted:
            return
        replication.commit(state)
        countersignatures.sign(state, now_ms)
        countersignatures.count(state, now_ms)
        follower.advance(state)
        read_index_and_transfer.confirm_reads(state)
        read_index_and_transfer.hand_over(state)
        replication.propose(state, now_ms)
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
            case WorkWaiting(ready, _, arrived):
                if ready and not state.batching.waiting and not state.in_flight:
                    state.work_since_ms = now_ms
                state.batching.heard(ready, arrived, now_ms)
            case CaughtUp(certificate):
                if certificate.height > state.final_height:
                    self._caught_up(event, now_ms)
            case PeerUp(peer):
                self._peer_up(peer, now_ms)
            case PeerDown(peer):
                state.connected.discard(peer)
                if peer in state.progress:
                    state.progress[peer].cut_off()
                if peer == state.leader:
                    state.clock.lost_leader(now_ms)
            case ReadIndex(round_):
                read_index_and_transfer.read(state, round_, now_ms)
            case HandOver(to):
                read_index_and_transfer.transfer(state, to, now_ms)
            case CensorshipDetected(term, _, cannot=True):
                read_index_and_transfer.take_over(state, term, now_ms)
            case CensorshipDetected() | Tick():
                pass  # Raft assumes crash faults only, so leaders do not censor
            case _:
                assert_never(event)

    def _dispatch_message(self, sender: NodeId, message: bytes, now_ms: int) -> None:
        state = self._state
        if sender not in state.setup.vote_keys:
            return state.trace("stranger", sender=sender)
        try:
            said = MESSAGE.decode(message)
        except Refused as refused:
            return state.trace("garbage", sender=sender, reason=refused.reason.code)
        epoch = epoch_of(said)
        if epoch != state.setup.epoch:
            if epoch > state.setup.epoch:
                state.out.append(EpochAhead(sender))
            return None
        if not state.may_vote and isinstance(said, _NEEDS_DURABLE_REPLY):
            state.put_off = MessageReceived(sender, message)
            if state.lacks is not None:
                state.out.append(EpochAhead(sender))  # it may have the blocks that we are missing
            return None
        term = 0 if isinstance(said, _WITHOUT_TERM) else said.term
        if term > state.term + TERMS_AHEAD_MAX:
            return state.trace("garbage", sender=sender, reason=f"term {term} is out of reach")
        match said:
            case AppendEntries():
                follower.on_append_entries(state, sender, said, now_ms)
            case AppendAck():
                replication.on_append_ack(state, sender, said, now_ms)
            case Countersignature():
                countersignatures.on_countersignature(state, sender, said)
            case AppendReject():
                replication.on_append_reject(state, sender, said, now_ms)
            case Declined():
                replication.on_declined(state, sender, said, now_ms)
            case RequestVote():
                elections.on_request_vote(state, sender, said, now_ms)
            case RequestVoteReply():
                elections.on_request_vote_reply(state, sender, said, now_ms)
            case Decided(certificate):
                news = certificate.height > max(state.final_height, state.behind)
                if news and countersignatures.genuine_certificate(state, certificate):
                    countersignatures.on_certificate(state, certificate, now_ms)
            case TimeoutNow():
                read_index_and_transfer.on_timeout_now(state, sender, said, now_ms)
            case ReadIndexRequest():
                read_index_and_transfer.on_read_index_request(state, sender, said, now_ms)
            case ReadIndexReply():
                read_index_and_transfer.on_read_index_reply(state, said)
            case SignedStatementsRequest():
                countersignatures.on_statements_request(state, sender, said)
            case SignedStatementsReply():
                if rollback_detection.on_statements_reply(state, sender, said):
                    self._dispatch_deferred(now_ms)
            case _:
                assert_never(said)
        return None

    def _caught_up(self, event: CaughtUp, now_ms: int) -> None:
        """Update the Raft term and log after the node has caught up by fetching final blocks from
        its peers.
        """
        state, certificate = self._state, event.certificate
        if certificate.view > state.term:
            elections.advance_term(state, certificate.view, now_ms)
        elif state.leads and state.log.link_at(certificate.height) != certificate.link:
            elections.step_down(state, "our log is not the certified one", now_ms)
        countersignatures.became_final(state, certificate, now_ms)
        if state.lacks is not None:
            self._regain(state.lacks, certificate, now_ms)

    def _regain(self, found: Restored, certificate: Certificate, now_ms: int) -> None:
        """Reload the saved Raft log once the node has fetched the final blocks that its ledger was
        missing at startup. The node may then vote and acknowledge entries again.
        """
        state = self._state
        record = None if found.record is None else RECORD.decode(found.record)
        if record is None or certificate.height >= record.final_height:
            height, link = certificate.height, certificate.link
            now = replace(found, final=certificate, final_height=height, final_link=link)
            state.log, state.lacks = log_of(now, record), None
            self._dispatch_deferred(now_ms)

    def _dispatch_deferred(self, now_ms: int) -> None:
        """Retry the message that arrived while this node was not yet allowed to vote or acknowledge
        entries. If that is still the case, the message is deferred again.
        """
        heard, self._state.put_off = self._state.put_off, None
        if heard is not None:
            self._dispatch_message(heard.sender, heard.message, now_ms)

    def _peer_up(self, peer: NodeId, now_ms: int) -> None:
        state = self._state
        reached = state.reaches_quorum
        state.connected.add(peer)
        rollback_detection.ask(state, peer)
        if not reached and state.reaches_quorum and state.leader is None:
            state.clock.failed = 0
            state.clock.restart(now_ms)
        if state.leads and peer in state.progress:
            replication.probe(state, peer, now_ms)

    # -- Timers ------------------------------------------------------------------------------------

    def _time(self, now_ms: int) -> None:
        state = self._state
        if state.leads:
            replication.check_quorum(state, now_ms)
        elif state.clock.expired(now_ms):
            elections.campaign(state, now_ms)
        if now_ms >= state.beat_at_ms:
            state.beat_at_ms = now_ms + state.clock.heartbeat_ms
            rollback_detection.ask_again(state)
            replication.send_heartbeats(state, now_ms)
            countersignatures.repeat(state)

    @property
    def deadline_ms(self) -> int:
        """The time at which the next `Tick` is due."""
        state = self._state
        if not state.leads:
            waits = state.clock.deadline_ms
            says_again = state.signed or state.asking is not None
            return min(waits, state.beat_at_ms) if says_again else waits
        moments = [state.beat_at_ms]
        if state.opened and state.making is None and state.transfer_to is None:
            due_ms = replication.due_ms(state)
            if due_ms is not None:
                moments.append(due_ms)
        return min(moments)

    def status(self) -> EngineStatus:
        state = self._state
        return EngineStatus(
            state.term,
            state.leader is not None,
            state.leader if state.leader is not None else state.me,
            state.final_height,
            state.in_flight,
            waiting_of(state),
            state.alarm,
        )
