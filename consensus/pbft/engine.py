"""The PBFT engine's entry point, which dispatches each event to its handler.

The protocol rules are in `consensus.pbft.normal_case`, `consensus.pbft.view_change` and
`consensus.pbft.view_timer`. After each event the engine counts votes, requests validation of the
next proposal, proposes a block if one is due, and starts a view change if the view has timed out.
It skips these steps after a vote that completes no quorum. When transactions arrive, it only
proposes.
"""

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
from tallystick.consensus.pbft import normal_case, read_index, signed_votes, view_change
from tallystick.consensus.pbft.messages import (
    MESSAGE,
    BlockRequest,
    BlockResponse,
    Decided,
    Disagree,
    NewView,
    Proposal,
    ReadIndexReply,
    ReadIndexRequest,
    StatusReport,
    ViewChange,
    Vote,
    epoch_of,
)
from tallystick.consensus.pbft.stall_status import waiting_of
from tallystick.consensus.pbft.state import RECORD, PbftState
from tallystick.consensus.pbft.view_timer import Synchronizer
from tallystick.network.wire.errors import Refused
from tallystick.network.wire.ids import NodeId, View


class Pbft:
    """One validator's PBFT engine for one epoch. After the epoch's last block is final, it only
    helps other nodes catch up.

    An engine serves one lane, which is a consensus group with its own ledger.
    """

    def __init__(self, setup: Setup, crypto: Crypto, restored: Restored, now_ms: int) -> None:
        timing, final = setup.timing, restored.final
        if final is not None and final.epoch != setup.epoch:
            final = None  # from the previous epoch: nothing is final in this one yet
        record = None if restored.record is None else RECORD.decode(restored.record)
        state = PbftState(
            setup,
            crypto,
            Guard(setup.epoch, restored.guard),
            Synchronizer(timing),
            Batching(setup.block_transactions_max, setup.pipeline, timing),
            restored.final_height,
            restored.final_link,
            final,
            View(0) if record is None else record.view,
        )
        state.blocks = {block.link: block for block in restored.blocks}
        state.high = final
        if record is not None:
            state.change = record.change
            if record.high is not None:
                state.raise_high(record.high)
        fresh = record is None and state.guard.unused
        # View 0 is active from the start. Any other view is re-entered when a peer sends its
        # NEW-VIEW message.
        state.active = state.view == 0 and state.guard.floor == 0
        state.last = state.guard.last_prepared(state.view)
        state.may_lead = fresh
        rollback_detection.begin(state, state.quorum, restored.guard, now_ms)
        state.synchronizer.entered(now_ms)
        change = state.change
        if not state.active and change is not None and change.view == state.view:
            # We were in the middle of a view change. Our own VIEW-CHANGE message still counts.
            state.changes[setup.me] = change
            state.synchronizer.left(now_ms)
        self._state = state
        self._began_in = state.view
        self._leave_first = not fresh and state.leader == setup.me
        self.deadline_ms = self._next_tick_ms()
        """The time at which the next `Tick` is due."""

    # -- Events ------------------------------------------------------------------------------------

    def handle(self, event: Event, now_ms: int) -> list[Effect]:
        """Process one event and return the effects that the replica must perform, in order."""
        state = self._state
        state.out = []
        if not self._dispatch(event, now_ms):
            return state.out
        if not state.halted:
            if not isinstance(event, WorkWaiting):  # carries no vote or proposal
                normal_case.count(state, now_ms)
                normal_case.advance(state)
            if normal_case.propose(state, now_ms):
                normal_case.advance(state)
            if isinstance(event, Tick):
                self._time(now_ms)
        self.deadline_ms = self._next_tick_ms()
        return state.out

    def _dispatch(self, event: Event, now_ms: int) -> bool:
        """Dispatch an event to its handler, and return whether the engine needs to check for
        further progress. Most votes need no such check.
        """
        state = self._state
        match event:
            case MessageReceived(sender, message):
                return self._dispatch_message(sender, message, now_ms)
            case WorkWaiting(ready, outstanding, arrived):
                state.batching.heard(ready, arrived, now_ms)
                state.outstanding = outstanding
                state.synchronizer.owes(outstanding > 0, now_ms)
            case BlockValidated():
                normal_case.on_validated(state, event)
            case BlockMade():
                normal_case.on_block_made(state, event, now_ms)
            case CaughtUp(certificate):
                if certificate.height > state.final_height:
                    normal_case.became_final(state, certificate, now_ms)
            case PeerUp(peer):
                state.connected.add(peer)
                if peer == state.leader:
                    state.synchronizer.leader_back()
                if len(state.connected) + 1 == state.quorum:
                    state.synchronizer.reconnected(now_ms)
                rollback_detection.ask(state, peer)
                view_change.send_status(state, peer)
            case PeerDown(peer):
                state.connected.discard(peer)
                if state.active and peer == state.leader:
                    state.synchronizer.suspect(now_ms)
            case ReadIndex(round_):
                read_index.read(state, round_)
            case HandOver(to):
                view_change.hand_over(state, to, now_ms)
            case CensorshipDetected(view, bank):
                if state.active and view == state.view and state.reaches_quorum:
                    state.trace("unfair", view=view, bank=bank)
                    view_change.start_view_change(state, View(view + 1), now_ms)
            case Tick():
                pass
            case _:
                assert_never(event)
        return True

    def _dispatch_message(self, sender: NodeId, message: bytes, now_ms: int) -> bool:
        """Decode a validator's message and dispatch it to its handler. Return False if no follow-up
        work is needed.
        """
        state = self._state
        if sender not in state.setup.vote_keys:
            state.trace("stranger", sender=sender)
            return False
        try:
            said = MESSAGE.decode(message)
        except Refused as refused:
            state.trace("garbage", sender=sender, reason=refused.reason.code)
            return False
        epoch = epoch_of(said)
        if epoch is not None and epoch != state.setup.epoch:
            if epoch > state.setup.epoch:
                state.out.append(EpochAhead(sender))
            return False
        match said:
            case Vote():
                return normal_case.on_vote(state, sender, said)
            case Proposal():
                normal_case.on_proposal(state, sender, said)
            case ViewChange():
                view_change.on_view_change(state, sender, said, now_ms)
            case NewView():
                view_change.on_new_view(state, sender, said, now_ms)
            case Decided(certificate):
                news = certificate.commits and certificate.height > state.final_height
                if news:
                    if not view_change.genuine_certificate(state, certificate):
                        state.trace("forged-certificate", sender=sender)
                        return False
                    normal_case.on_commit_certificate(state, certificate, now_ms)
            case StatusReport():
                view_change.on_status(state, sender, said, now_ms)
            case BlockRequest(link):
                block = state.blocks.get(link)
                if block is not None:
                    state.send(BlockResponse(block.data), sender)
            case BlockResponse(data):
                self._take_block(data)
            case Disagree():
                normal_case.on_disagree(state, sender, said)
            case ReadIndexRequest():
                read_index.on_read_index_request(state, sender, said)
            case ReadIndexReply():
                read_index.on_read_index_reply(state, sender, said, now_ms)
            case SignedStatementsRequest():
                signed_votes.on_ask(state, sender, said, now_ms)
            case SignedStatementsReply():
                if rollback_detection.on_statements_reply(state, sender, said):
                    view_change.on_rollback_check_done(state, now_ms)
            case _:
                assert_never(said)
        return True

    def _take_block(self, data: bytes) -> None:
        """Store a block received from a peer if it is the one carried over into this view by the
        view change. The engine never requests any other block.
        """
        state, block = self._state, self._state.setup.describe(data)
        if block is not None and state.tip is not None and block.link == state.tip.link:
            state.blocks.setdefault(block.link, block)

    # -- Timers ------------------------------------------------------------------------------------

    def _time(self, now_ms: int) -> None:
        """Start a view change if the view has timed out, and retransmit messages that may have been
        lost.
        """
        state = self._state
        if state.asking is not None:
            pass  # a view change needs a signature, and we may not sign yet
        elif self._leave_first:
            # A restarted leader may not remember what it proposed in this view, so it leaves the
            # view unless the others already have.
            self._leave_first = False
            gone_on = state.high is not None and state.high.view > state.view
            if state.view == self._began_in and not gone_on:
                view_change.start_view_change(state, View(state.view + 1), now_ms)
        elif state.reaches_quorum and state.synchronizer.expired(now_ms):
            state.synchronizer.failed += 1
            view_change.start_view_change(state, View(state.view + 1), now_ms)
        if now_ms >= state.resend_at_ms:
            if state.resend_at_ms:
                rollback_detection.ask_again(state)
            if state.resend_at_ms and self._stuck(now_ms):
                view_change.send_status(state)
            state.resend_at_ms = now_ms + state.synchronizer.resend_ms

    def _stuck(self, now_ms: int) -> bool:
        """Return True during a view change, or if half the view timeout has passed without a final
        block.
        """
        deadline_ms = self._state.synchronizer.deadline_ms
        return (
            deadline_ms is None or deadline_ms - now_ms < self._state.synchronizer.timeout_ms // 2
        )

    def _next_tick_ms(self) -> int:
        state = self._state
        at_ms = state.resend_at_ms
        if state.asking is not None:
            return at_ms
        if self._leave_first:
            return 0
        view_ends_ms = state.synchronizer.deadline_ms
        if view_ends_ms is not None and view_ends_ms < at_ms and state.reaches_quorum:
            at_ms = view_ends_ms
        due_ms = normal_case.due_ms(state)
        return due_ms if due_ms is not None and due_ms < at_ms else at_ms

    def status(self) -> EngineStatus:
        state = self._state
        return EngineStatus(
            state.view,
            state.active,
            state.leader,
            state.final_height,
            state.in_flight,
            waiting_of(state),
            state.alarm,
        )
