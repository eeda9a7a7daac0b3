"""The state machine of a validator node: it takes events and returns effects, with no I/O.

It routes events to components, translates the consensus engine's effects, and stops signing after
any invariant is violated. It enforces "persist before send": votes and acknowledgements are sent
only once the step's write batch is durable, and the engine receives its own votes only then.
"""

from typing import assert_never

from tallystick.consensus import engine_api
from tallystick.network.proofs.quorum_certificates import Certificate
from tallystick.network.wire.errors import InvariantError, Refused
from tallystick.network.wire.frames import Channel, unpack
from tallystick.network.wire.genesis import Genesis
from tallystick.network.wire.ids import Link, NodeId
from tallystick.network.wire.keys import verify_vote
from tallystick.node.core import recovery
from tallystick.node.core.block_time import TimeOfDay
from tallystick.node.core.effect_collector import Durable, Step
from tallystick.node.core.effects import Effects, Halt, TraceEvent
from tallystick.node.core.engine_factory import MISBEHAVIOR_EVENTS, engine_of
from tallystick.node.core.epoch_change import NON_VOTER_POLL_MS, forget_epoch, refuse_all
from tallystick.node.core.events import (
    BodiesChecked,
    BodyVerdict,
    CheckedBody,
    ClientGone,
    ClockSet,
    Event,
    Forget,
    HandOver,
    PeerDown,
    PeerFrame,
    PeerUp,
    Persisted,
    ReadAtQuorum,
    Submit,
    SubmitMany,
    Tick,
)
from tallystick.node.core.ledger import schema
from tallystick.node.core.ledger.block_data import content_of
from tallystick.node.core.ledger.ledger import Ledger
from tallystick.node.core.ledger.speculative_state import Layer
from tallystick.node.core.mempool.batch_forwarder import SEND_ON_COUNT, SEND_ON_MS
from tallystick.node.core.mempool.intake import Intake
from tallystick.node.core.mempool.prechecks import pool_of
from tallystick.node.core.messages import (
    CATCH_UP_MESSAGE,
    BelowSnapshot,
    BlockDataResponse,
    Blocks,
    BlocksRequest,
)
from tallystick.node.core.outage_timers import StallTimes
from tallystick.node.core.peers import Peers
from tallystick.node.core.ports import GuardRecord, Store, VerifyVote, VoteSigner
from tallystick.node.core.proposals.block_builder import BlockBuilder
from tallystick.node.core.proposals.censorship_detection import Fairness
from tallystick.node.core.proposals.validation import ProposalValidator
from tallystick.node.core.status import NodeStatus
from tallystick.node.core.status_report import report_clock_skew, status_of
from tallystick.node.core.sync.block_server import CatchUpServer
from tallystick.node.core.sync.catch_up import CatchUp, looked_up
from tallystick.node.core.sync.checkpoints import Checkpoints
from tallystick.node.core.sync.evidence_store import EvidenceStore
from tallystick.node.core.sync.fetcher import ask_for_missing
from tallystick.node.core.sync.ledger_reader import LedgerReader
from tallystick.node.core.sync.quorum_reads import QuorumReads


class Replica:
    """A validator node's state machine. `handle` never blocks, never reads a clock, and raises only
    `InvariantError`.
    """

    def __init__(
        self,
        genesis: Genesis,
        store: Store,
        signer: VoteSigner,
        guard: GuardRecord,
        now_ms: int,
        verify: VerifyVote = verify_vote,
    ) -> None:
        self.me = signer.node
        self.ledger = Ledger(genesis, store)
        self.reader = LedgerReader(self.ledger)
        self.pool = pool = pool_of(self.ledger, self.me)
        self.clock = clock = TimeOfDay(final_ms=now_ms)
        self.judging = judging = ProposalValidator(self.ledger, pool, clock)
        self.intake = Intake(self.ledger, pool, signer, verify, clock, judging.rests_on)
        self._batches = self.intake.batches
        self.proposing = BlockBuilder(self.me, self.ledger, pool, clock, self.intake.raises)
        self.catch_up = CatchUp(self.ledger, verify)
        self.checkpoints = Checkpoints(self.ledger, signer, verify)
        self._served = CatchUpServer()
        self._evidence = EvidenceStore(store)
        self.reads = QuorumReads(now_ms)
        self.peers = Peers()
        self.halted: str | None = None
        self._durable: dict[int, Durable] = {}
        self._later: dict[bytes, bytes | None] = {}
        self._catch_up_checks: dict[int, list[CheckedBody | None]] = {}
        self._send_on_ms = now_ms + SEND_ON_MS
        self._quiet_until_ms = 0  # no timer other than the engine's fires before this
        self._token = self._arrived = 0
        self._started = False
        self._store = store
        self._step = Step()
        self._guard_to_repeat = recovery.guard_to_repeat(self.ledger, guard)
        self._crypto = recovery.Crypto(signer, verify)
        self._begin(recovery.restored(self.ledger, self.judging, guard), now_ms)
        self._saved = recovery.SavedProposals(self.ledger)

    # -- Entry point -------------------------------------------------------------------------------

    def handle(self, event: Event, now_ms: int) -> Effects:
        """Process one event and return its effects. A violated invariant is reported as `Halt`,
        after which nothing is signed.
        """
        step = self._step = Step(later=self._later)
        if self.halted is not None:
            return Effects()
        try:
            if not self._started:
                self._start(now_ms)
            if not self._dispatch(event, now_ms) and now_ms < self._quiet_until_ms:
                return step.effects(None, min(self._engine.deadline_ms, self._quiet_until_ms))
            self._after(now_ms)
        except InvariantError as error:
            self.halted = str(error)
            return Effects(immediate=(Halt(self.halted),), deadline_ms=now_ms)
        if self.ledger.rows.unsaved:
            step.pairs.update(self.ledger.rows.drain())
        if (submissions := self._batches.submissions).replies:
            step.after.extend(submissions.drain())
        token = None
        if step.must_persist:
            step.take_along()
            token = self._token = self._token + 1
            self._store.stage(step.pairs)
            self._durable[token] = step.durable
            self.moments.handed_over(now_ms)
        self._quiet_until_ms = self._wakes_ms()
        deadline_ms = min(self._engine.deadline_ms, self._quiet_until_ms)
        return step.effects(token, deadline_ms, submissions.wait_for_storage)

    def _begin(self, restored: engine_api.Restored, now_ms: int) -> None:
        """Start the consensus engine for the ledger's current epoch."""
        ledger = self.ledger
        self._epoch, self._work = ledger.members.epoch, (0, 0, 0)
        self.moments = StallTimes.of(self.me, ledger.members.ids, ledger.height, now_ms)
        self.peers.epoch_of(ledger.members.ids)
        self.fairness = Fairness.of(self.pool, ledger.genesis.parameters)
        engine, setup = ledger.genesis.engine, recovery.setup_of(ledger, self.me)
        self._engine = engine_of(engine, setup, self._crypto, restored, now_ms)

    def _turn_epoch(self, now_ms: int) -> None:
        """Replace the consensus engine once an epoch's last block is final. The new engine starts
        with no signed statements.
        """
        step = self._step
        guard = step.pairs.get(schema.GUARD) or self._store.get(schema.GUARD)
        step.pairs[schema.ENGINE] = None
        self._begin(recovery.next_epoch(self.ledger, guard), now_ms)
        forget_epoch(self.ledger, self.judging, self.pool, self._batches.forwarding)
        step.trace("epoch", epoch=self._epoch, votes=self.votes)
        for peer in self.peers.members:
            self.moments.up(peer)
            self._drive(engine_api.PeerUp(peer), now_ms)
        self._drive(engine_api.Tick(), now_ms)

    @property
    def votes(self) -> bool:
        """True if this node is a validator in the current epoch."""
        return self.me in self.ledger.members.vote_keys

    def _start(self, now_ms: int) -> None:
        self._started = True
        self._step.guard = self._guard_to_repeat
        self.intake.disk.restart(self._step)
        self._drive(engine_api.Tick(), now_ms)

    def _dispatch(self, event: Event, now_ms: int) -> bool:
        """Dispatch an event to its handler. Return whether any state outside the engine may have
        changed, which is not the case after most votes.
        """
        match event:
            case PeerFrame(peer, frame):
                return self._on_frame(peer, frame, now_ms)
            case Persisted(token):
                return self._on_persisted(token, now_ms)
            case BodiesChecked(token, verdicts):
                known = self._catch_up_checks.pop(token, None)
                if known is not None:
                    self._caught_up(known, verdicts, now_ms)
                else:
                    self.intake.on_checked(token, verdicts, now_ms, self._step)
            case Submit():
                self._on_submit((event,), now_ms)
            case SubmitMany(submits):
                self._on_submit(submits, now_ms)
            case ClientGone(token):
                self.intake.clients.on_gone(token)
                self.reads.forget(token)
            case ReadAtQuorum(token):
                self.reads.ask(token)
            case Forget(pairs, read_at):
                self.ledger.forget(pairs, read_at)
            case HandOver(to):
                self._drive(engine_api.HandOver(to), now_ms)
            case ClockSet(ahead_ms):
                self.clock.ahead_ms = ahead_ms
                self._retry_validation(now_ms)
            case PeerUp(peer):
                self._on_peer_up(peer, now_ms)
            case PeerDown(peer):
                self.peers.left(peer)
                if peer in self.ledger.members:
                    self.moments.down(peer, now_ms)
                    self._drive(engine_api.PeerDown(peer), now_ms)
            case Tick():
                self._on_tick(now_ms)
            case _:
                assert_never(event)
        return True

    def _after(self, now_ms: int) -> None:
        """Run the follow-up work for an event: retry validations, forward transactions, serve
        readers and request missing data.
        """
        batches, judging = self._batches, self.judging
        if batches.arrived:
            judging.came(batches.arrived)
            batches.arrived.clear()
            if judging.waits or self.catch_up.behind:
                self._retry_validation(now_ms)
        target = self.catch_up.target
        if target is not None and self.catch_up.behind and target.link in self.ledger.layers:
            self._retry_validation(now_ms)  # the leader has sent the block we were about to fetch
        while (work := self.intake.raises.work(self._engine)) != self._work:
            self._work = work
            self._drive(engine_api.WorkWaiting(*work), now_ms)
        if batches.forwarding.outgoing:
            batches.flush(now_ms, self._step)
        if self.reads.waits:
            self._serve_readers(now_ms)
        if not self.votes and not self.catch_up.wants:
            self.catch_up.poll(now_ms + NON_VOTER_POLL_MS)
        if judging.lacks or self.catch_up.wants:
            on_its_way, step = self.intake.members.is_being_checked, self._step
            ask_for_missing(judging, self.catch_up, on_its_way, now_ms, self.peers, step)

    def _on_submit(self, submits: tuple[Submit, ...], now_ms: int) -> None:
        if self.votes:
            self.intake.clients.on_submit(submits, now_ms, self._step)
        else:
            for submit in submits:
                refuse_all(submit, self._batches.submissions)

    def _serve_readers(self, now_ms: int) -> None:
        if (round_ := self.reads.round_due(now_ms, self.ledger.members.epoch)) is not None:
            self._drive(engine_api.ReadIndex(round_), now_ms)
        for token in self.reads.readable(self.ledger.height):
            self._step.readable(token)

    def _on_tick(self, now_ms: int) -> None:
        if self.judging.waits or self.catch_up.behind:
            self._retry_validation(now_ms)
        self._drive(engine_api.Tick(), now_ms)
        if now_ms >= self._send_on_ms:
            self._send_on_ms = now_ms + SEND_ON_MS
            leader = self._engine.status().leader
            if leader in self.peers.up:
                members, before = self.intake.members, self._arrived
                up_to = members.send_oldest(leader, before, SEND_ON_COUNT, self._step)
                self.fairness.sent_on(up_to)
            if (unfair := self.intake.raises.overdue(self._engine, self.peers.up)) is not None:
                self._drive(unfair, now_ms)
            self._arrived = self.pool.arrived
            self._batches.submissions.sweep()
            self._served.snapshots.sweep(now_ms)
            report_clock_skew(self.clock, self.ledger, now_ms, self._step)

    def _retry_validation(self, now_ms: int) -> None:
        for judged in self.judging.retry(now_ms, self._step):
            self._drive(judged, now_ms)
        if (event := self._try_locally(now_ms)) is not None:
            self._drive(event, now_ms)

    def _on_peer_up(self, peer: NodeId, now_ms: int) -> None:
        self.peers.came(peer)
        self.moments.up(peer)
        if peer in self.ledger.members:
            self._drive(engine_api.PeerUp(peer), now_ms)
            self.intake.members.send_oldest(peer, self.pool.arrived, len(self.pool), self._step)
        self.checkpoints.peer_up(peer, self._step)

    def _on_persisted(self, token: int, now_ms: int) -> bool:
        durable = self._durable.pop(token)
        self.moments.durable(now_ms, bool(self._durable))
        for ids in durable.received:
            self._batches.on_received(ids, self._step)
        asked = [
            self._drive(engine_api.MessageReceived(self.me, message), now_ms)
            for message in durable.own
        ]
        return any(asked) or bool(durable.received) or not self.votes  # a non-voter keeps polling

    # -- Peers -------------------------------------------------------------------------------------

    def _on_frame(self, peer: NodeId, frame: bytes, now_ms: int) -> bool:
        try:
            channel, payload = unpack(frame)
            if channel is Channel.CATCH_UP:
                self._on_catch_up(peer, payload, now_ms)
            elif peer not in self.ledger.members.vote_keys:
                self._step.trace("observer-off-its-channel", peer=peer)
            elif not self.votes:
                pass  # a non-voter processes only final blocks
            elif channel is Channel.CONSENSUS:
                return self._drive(engine_api.MessageReceived(peer, payload), now_ms)
            elif channel is Channel.BODIES:
                wanted = self.judging.wanted_bodies
                self.intake.members.on_frame(peer, payload, wanted, now_ms, self._step)
            elif channel is Channel.CHECKPOINTS:
                self.checkpoints.heard(peer, payload, self._step)
        except Refused as refused:
            self._step.trace("peer-garbage", peer=peer, reason=refused.reason.code)
        return True

    def _on_catch_up(self, peer: NodeId, payload: bytes, now_ms: int) -> None:
        match CATCH_UP_MESSAGE.decode(payload):
            case Blocks() | BelowSnapshot() as blocks:
                bodies = self.catch_up.on_blocks(blocks) if self.catch_up.owes(peer) else None
                if bodies is not None:
                    self._check_for_catch_up(bodies, now_ms)
            case BlockDataResponse(encoded):
                if self.judging.given(encoded):
                    self._retry_validation(now_ms)
            case asked:
                ahead = isinstance(asked, BlocksRequest) and asked.height > self.ledger.height + 1
                if ahead and peer in self.ledger.members:
                    self.catch_up.hint(peer, now_ms)  # it has blocks that we are missing
                self._served.answer(asked, peer, self.ledger, self.judging, now_ms, self._step)

    def _check_for_catch_up(self, bodies: tuple[bytes, ...], now_ms: int) -> None:
        """Request signature verification for the transactions of fetched blocks, skipping those
        that are in the mempool and thus already verified.
        """
        known, raws, ids = looked_up(bodies, self.pool)
        if not raws:
            return self._caught_up(known, (), now_ms)
        token = self.intake.checks.begin_elsewhere()
        self._catch_up_checks[token] = known
        return self._step.check(token, raws, ids)

    def _caught_up(
        self, known: list[CheckedBody | None], fresh: tuple[BodyVerdict, ...], now_ms: int
    ) -> None:
        rest = iter(fresh)
        verdicts = [body if body is not None else next(rest) for body in known]
        applied = self.catch_up.on_checked(tuple(verdicts))
        self._became_final(applied, now_ms, voted=False)
        certificate = self.ledger.blocks.certificate
        if applied and certificate is not None:
            if not self.votes:
                self.catch_up.poll(now_ms)  # there may be more blocks
            self._drive(engine_api.CaughtUp(certificate), now_ms)

    # -- Consensus engine --------------------------------------------------------------------------

    def _drive(self, event: engine_api.Event, now_ms: int) -> bool:
        """Deliver an event to the consensus engine and perform the resulting effects. Return False
        if there were none.
        """
        events, asked = [event], False
        for each in events:  # responses are appended during iteration
            for effect in self._engine.handle(each, now_ms):
                asked = True
                if (answer := self._carry_out(effect, now_ms)) is not None:
                    events.append(answer)
            if self._epoch != self.ledger.members.epoch:
                self._turn_epoch(now_ms)
                return True
        return asked

    def _carry_out(self, effect: engine_api.Effect, now_ms: int) -> engine_api.Event | None:
        step = self._step
        match effect:
            case engine_api.Trace(name, facts):
                step.trace_events.append(TraceEvent(name, facts))
                if name in MISBEHAVIOR_EVENTS:
                    step.trace("peer-garbage", peer=facts["sender"], reason=name)
            case engine_api.SendMessage(message, to, after_sync):
                if after_sync:
                    if to != self.me:
                        step.send_after_sync(Channel.CONSENSUS, message, to)
                    step.durable.own.append(message)
                else:
                    step.send(Channel.CONSENSUS, message, to)
            case engine_api.PersistGuard(record):
                step.pairs[schema.GUARD] = step.guard = record
            case engine_api.PersistRecord(record):
                step.pairs[schema.ENGINE] = record
            case engine_api.PersistBlock(block):
                # A vote implies that we store the block's transactions too, and a client may have
                # only just submitted one of them.
                self._batches.flush(now_ms, step, force=True)
                self.judging.hold(block.link, content_of(block), needed=True)
                if block.height > self.ledger.height:
                    self._saved.save(block, step.pairs)
            case engine_api.ValidateBlock():
                return self.judging.validate(effect, now_ms, step)
            case engine_api.Final(block, certificate):
                return self._served_fairly(block.link, certificate, now_ms)
            case engine_api.CacheBlock(block):
                self.judging.hold(block.link, content_of(block), needed=False)
            case engine_api.MakeBlock():
                self._batches.flush(now_ms, step, force=True)
                return self.proposing.make(effect, now_ms, step)
            case engine_api.Behind(certificate):
                return self._behind(certificate, now_ms)
            case engine_api.IndexKnown(round_, index):
                self.reads.known(round_, index)
            case engine_api.EpochAhead(sender):
                self.catch_up.hint(sender, now_ms)
            case engine_api.ViewEntered():
                self.judging.view_entered()
                self.fairness.view_entered()
                self.intake.raises.put_back()
                self._step.trace("pool-put-back", waiting=len(self.pool))
            case engine_api.ReportEvidence(evidence):
                self._evidence.keep(evidence, step)
            case engine_api.Anomaly(sentence, halt):
                step.trace("alarm", sentence=sentence)
                if halt:
                    # the engine has stopped signing, so the replica must too
                    self.halted = sentence
                    step.halt(sentence)
            case _:
                assert_never(effect)
        return None

    def _behind(self, certificate: Certificate, now_ms: int) -> engine_api.Event | None:
        if not self.catch_up.behind:
            self.moments.behind_since_ms = now_ms
        self.catch_up.toward(certificate, now_ms)
        return self._try_locally(now_ms)

    def _try_locally(self, now_ms: int) -> engine_api.Event | None:
        """Finalize a certified block that we did not vote for, if we have it and all its ancestors.
        Return None if anything is missing.
        """
        target = self.catch_up.target
        if target is None or target.height <= self.ledger.height:
            return None
        if not self.judging.execute_with_ancestors(target.link, now_ms, self._step):
            return None
        self._became_final(self.ledger.apply_up_to(target), now_ms, voted=True)
        return engine_api.CaughtUp(target)

    def _served_fairly(
        self, link: Link, certificate: Certificate, now_ms: int
    ) -> engine_api.Event | None:
        """Apply a block that votes have finalized. Return a censorship event for the engine if the
        leader has skipped pending payments too often.
        """
        served = self.fairness.served_by(self.ledger.layers[link].bodies)
        self._became_final([self.ledger.apply(link, certificate)], now_ms, voted=True)
        return None if served is None else self.fairness.passed_over(served, self._engine)

    def _became_final(self, layers: list[Layer], now_ms: int, *, voted: bool) -> None:
        for layer in layers:
            self.clock.became_final(layer.header.time_ms, now_ms, voted=voted)
            self.intake.on_final(layer, self._step)
            self.reader.remember(layer)
            self._step.trace("block-final", height=layer.header.height, **layer.tally())
        self.checkpoints.became_final(layers, self._step)
        self.judging.forget_below(keep_wants=self.catch_up.behind)
        self._saved.delete_up_to(self.ledger.height, self._step.pairs)

    # -- Queries -----------------------------------------------------------------------------------

    def _wakes_ms(self) -> int:
        """Return the next time at which a timer other than the engine's is due.

        A timer that is omitted here fires late without any error.
        `tests/unit/node/core/test_waking.py` checks for that.
        """
        waits = (
            self._send_on_ms,
            self._batches.forwarding.deadline_ms,
            self.reads.deadline_ms if self.reads.waits else None,
            # only if there is a peer to ask
            self.judging.deadline_ms if self.peers.members else None,
            self.catch_up.deadline_ms if self.peers.sources and self.catch_up.wants else None,
        )
        return min([each for each in waits if each is not None])

    @property
    def has_room(self) -> bool:
        """True if the node currently has capacity for large client submissions."""
        return self.votes and self.intake.clients.has_room

    @property
    def leads(self) -> bool:
        """True if this node is the leader or may become it.

        False while it follows another leader, and False without a quorum, because no other
        validator could take over then.
        """
        engine = self._engine.status()
        connected = len(self.peers.members) + 1 >= self.ledger.members.quorum
        return connected and (engine.leader == self.me or not engine.active)

    def status(self) -> NodeStatus:
        around_it = (self.ledger, self.judging, self.catch_up, self.peers, self.moments, self.clock)
        return status_of(self._engine.status(), *around_it, len(self.pool), self.halted)
