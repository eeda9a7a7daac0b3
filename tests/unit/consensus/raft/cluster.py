"""An in-memory Raft cluster with real engines, encoded messages, disks that lose unsynced writes,
and invariant checks after every step.

A test drives it step by step (`deliver`, `sync`, `tick`, `crash`) or runs it without faults
(`settle`). Each engine has a small fake ledger from the `fake_replica` module.
"""

from collections.abc import Collection, Iterator
from hashlib import blake2b, sha256
from itertools import count

from tallystick.consensus.accountability.rollback_detection import (
    SignedStatementsReply,
    SignedStatementsRequest,
)
from tallystick.consensus.engine_api import (
    Anomaly,
    Behind,
    Block,
    BlockMade,
    BlockValidated,
    CacheBlock,
    CaughtUp,
    Effect,
    EpochAhead,
    Event,
    Final,
    MakeBlock,
    MessageReceived,
    PeerDown,
    PeerUp,
    PersistBlock,
    PersistGuard,
    PersistRecord,
    ReadIndex,
    ReadIndexResult,
    RestoredState,
    SendMessage,
    Setup,
    Tick,
    Timing,
    Trace,
    ValidateBlock,
    ValidationResult,
    ViewEntered,
    WorkWaiting,
)
from tallystick.consensus.raft.election_timer import generate_jitter
from tallystick.consensus.raft.engine import Raft
from tallystick.consensus.raft.messages import MESSAGE
from tallystick.consensus.raft.state import Tuning
from tallystick.network.proofs.quorum_certificates import Certificate
from tallystick.network.wire.ids import Epoch, Height, Link, NodeId
from tests.unit.consensus.raft.checks import Checks
from tests.unit.consensus.raft.fake_replica import (
    CLOSING,
    GENESIS,
    KEYS,
    TIMING,
    Disk,
    FakeCrypto,
    InFlightMessage,
    InvariantViolation,
    Member,
    Step,
    ValidateCallback,
    describe_block,
    epoch_after,
    first_epoch_blocks,
    make_block,
    require,
)

_TRACE_NAMES = {
    "MessageReceived": "Heard",
    "BlockValidated": "Judged",
    "UpgradeOverdue": "Unfair",
}
"""Fixed labels for events in the trace digest, so that digests are comparable across releases."""


class Cluster:
    """A Raft test cluster: its validators, the messages in flight and the history for invariant
    checks.
    """

    def __init__(
        self,
        members: int = 3,
        *,
        seed: int = 0,
        pipeline: int = 2,
        tuning: Tuning | None = None,
        timing: Timing = TIMING,
        closes: tuple[int, ...] = (),
    ) -> None:
        """Create the cluster. Epoch e ends with its first non-empty block at or above height
        `closes[e]`.
        """
        self.closes = closes
        self.certificates: dict[Link, Certificate] = {}
        self.ids = tuple(NodeId(node) for node in range(members))
        self.seed, self.pipeline, self.timing = seed, pipeline, timing
        self.tuning = tuning or Tuning()
        self.now_ms = 0
        self.wires: list[InFlightMessage] = []
        self.instant_rollback_check = True
        """If True, a starting validator's query for its past signatures is answered immediately.
        Tests of that query set this to False to route it through `wires`.
        """
        self.instant_wires: list[InFlightMessage] = []
        self.cut_links: set[tuple[NodeId, NodeId]] = set()
        self.validate: ValidateCallback = lambda node, judge: ValidationResult.AGREE
        self.nonces = count(1)
        self.members: dict[NodeId, Member] = {}
        self.checks = Checks(self.members)
        self.trace = blake2b(digest_size=16)
        self.start_counter: Iterator[int] = count()
        for node in self.ids:
            self.members[node] = self._start(node, Disk())
        for node in self.ids:
            self._connect(node)

    # -- starting and stopping --

    def _start(self, node: NodeId, disk: Disk) -> Member:
        final = list(disk.final)
        height, link = len(final), final[-1].link if final else GENESIS
        blocks = [block for block in disk.kept.values() if block.height > height]
        restored = RestoredState(
            disk.record, disk.guard, disk.certificate, Height(height), link, blocks
        )
        member = Member(node, self._engine(node, final, restored), disk, final, disk.certificate)
        member.held, member.epoch = {block.link: block for block in blocks}, epoch_after(final)
        return member

    def _engine(self, node: NodeId, final: list[Block], restored: RestoredState) -> Raft:
        setup = Setup(
            node,
            {member: KEYS[member] for member in self.ids},
            7,
            0,
            Epoch(epoch_after(final)),
            GENESIS,
            self.pipeline,
            10,
            self.timing,
            describe_block,
        )
        seed = b"%d %d %d" % (self.seed, node, next(self.start_counter))
        return Raft(
            setup,
            FakeCrypto(node),
            restored,
            generate_jitter(seed),
            self.now_ms,
            self.tuning,
        )

    def _connect(self, node: NodeId) -> None:
        for other in self.ids:
            if other != node and self.members[other].up and (node, other) not in self.cut_links:
                self.feed(node, PeerUp(other))

    def crash(self, node: int, synced: int = 0) -> None:
        """Simulate a power loss after `synced` more steps become durable, but before their messages
        are sent.
        """
        member = self.members[NodeId(node)]
        for step in member.steps[:synced]:
            self._write_step(member.disk, step)
        member.steps.clear()
        member.up = False
        self.wires = [wire for wire in self.wires if wire.to != node]
        for other in self.ids:
            if other != node and self.members[other].up:
                self.feed(other, PeerDown(NodeId(node)))

    def restart(self, node: int) -> None:
        dead = self.members[NodeId(node)]
        require(not dead.up, "only who is down can restart")
        self.members[dead.node] = self._start(dead.node, dead.disk)
        self._connect(dead.node)
        for other in self.ids:
            if (
                other != dead.node
                and self.members[other].up
                and (other, dead.node) not in self.cut_links
            ):
                self.feed(other, PeerUp(dead.node))

    # -- event handling --

    def feed(self, node: int, event: Event) -> None:
        """Pass one event to a node's engine and ledger, then run all invariant checks."""
        self._feed_once(node, event)
        while self.instant_wires:
            wire = self.instant_wires.pop(0)
            self._feed_once(wire.to, MessageReceived(wire.sender, wire.data))

    def _feed_once(self, node: int, event: Event) -> None:
        member = self.members[NodeId(node)]
        name = _TRACE_NAMES.get(type(event).__name__, type(event).__name__)
        self.trace.update(b"%d %d %s;" % (self.now_ms, node, name.encode()))
        step = Step()
        self._apply_effects(member, member.engine.handle(event, self.now_ms), step)
        self._finish_step(member, step)

    def read(self, node: int) -> int:
        """Request the read index from `node` and return the round number. The result is checked
        when it arrives.
        """
        round_ = self.checks.start_read()
        self.feed(node, ReadIndex(round_))
        return round_

    def _finish_step(self, member: Member, step: Step) -> None:
        self._catch_up_locally(member, step)
        epoch_ended = member.epoch != epoch_after(member.final)
        if epoch_ended:
            self._start_next_epoch(member, step)
        if not step.is_empty:
            member.steps.append(step)
        self.checks.check_step(member)
        if epoch_ended:
            self._connect(member.node)
            self.feed(member.node, Tick())

    def _start_next_epoch(self, member: Member, step: Step) -> None:
        """Start the next epoch's engine after the closing block is final. Only the double-sign
        guard carries over.
        """
        step.record, step.ends_epoch = None, True
        guards = [
            member.disk.guard,
            *(pending_step.guard for pending_step in member.steps),
            step.guard,
        ]
        guard = next((candidate for candidate in reversed(guards) if candidate is not None), None)
        restored = RestoredState(
            None, guard, member.certificate, Height(member.height), member.link, ()
        )
        member.engine = self._engine(member.node, member.final, restored)
        member.epoch, member.behind, member.hint = epoch_after(member.final), None, None
        member.executed.clear()
        member.pending_validations.clear()
        if member.pool:
            self._apply_effects(
                member,
                member.engine.handle(
                    WorkWaiting(member.pool, member.pool, member.pool), self.now_ms
                ),
                step,
            )

    def _apply_effects(self, member: Member, effects: list[Effect], step: Step) -> None:
        events: list[Event] = []
        for effect in effects:
            result = self._apply_effect(member, effect, step)
            if result is not None:
                events.append(result)
        for event in events:
            self._apply_effects(member, member.engine.handle(event, self.now_ms), step)

    def _apply_effect(self, member: Member, effect: Effect, step: Step) -> Event | None:
        match effect:
            case SendMessage(message, to, after_sync):
                if after_sync:
                    step.messages.append(effect)
                else:
                    self._send(member.node, to, message)
            case PersistRecord(record):
                step.record = record
            case PersistGuard(record):
                step.guard = record
            case PersistBlock(block):
                member.held[block.link] = block
                step.kept.append(block)
            case CacheBlock(block):
                member.held[block.link] = block
            case MakeBlock(height, parent_link, empty):
                require(
                    member.execute_up_to(parent_link),
                    f"{member.node} extends what it did not execute",
                )
                parent = member.executed.get(parent_link)
                require(parent is None or not parent.closes, "a block above the end of its epoch")
                require(
                    not empty or not member.state.has_opening_block,
                    "only a term's first block is empty",
                )
                closes = (
                    not empty
                    and height >= [*self.closes, 2**62][min(member.epoch, len(self.closes))]
                )
                require(epoch_after(member.final) == member.epoch, "an old engine makes a block")
                block = make_block(
                    height, parent_link, member.node, next(self.nonces) | CLOSING * closes
                )
                member.executed[block.link] = block
                taken = 0 if empty else member.pool
                member.pool -= taken
                return BlockMade(parent_link, block, taken)
            case ValidateBlock(_, block):
                member.held[block.link] = block
                verdict = self.validate(member.node, effect)
                if verdict is None:
                    member.pending_validations[block.link] = effect
                    return None
                return self._validation_event(member, effect, verdict)
            case Final(block, certificate):
                self._finalize_block(member, block, certificate, step)
            case Behind(certificate):
                member.behind = certificate
            case EpochAhead(sender):
                member.hint = sender
            case ReadIndexResult(round_, index):
                member.known[round_] = index
                self.checks.check_read_index(round_, index)
            case Anomaly(description):
                member.alarms.append(description)
            case ViewEntered():
                member.pending_validations.clear()
            case Trace():
                member.traces.append(effect)
                self.checks.on_trace(member, effect)
        return None

    def _validation_event(
        self, member: Member, request: ValidateBlock, verdict: ValidationResult
    ) -> BlockValidated:
        block = request.block
        if verdict is ValidationResult.AGREE:
            require(
                member.execute_up_to(block.link),
                f"{member.node} is asked to judge before the parent",
            )
            return BlockValidated(request.view, block.link, verdict, block.link)
        own_link = Link(sha256(b"other" + block.link).digest())
        return BlockValidated(request.view, block.link, verdict, own_link)

    def complete_validations(
        self, node: int, verdict: ValidationResult = ValidationResult.AGREE
    ) -> None:
        """Complete the node's pending block validations with `verdict`."""
        member = self.members[NodeId(node)]
        for link in list(member.pending_validations):
            request = member.pending_validations.pop(link)
            if verdict is not ValidationResult.AGREE or member.execute_up_to(
                request.block.parent_link
            ):
                self.feed(node, self._validation_event(member, request, verdict))

    def _finalize_block(
        self, member: Member, block: Block, certificate: Certificate, step: Step
    ) -> None:
        require(block.link in member.executed, f"final at {member.node} before it was executed")
        require(block.parent_link == member.link, f"final at {member.node} before its parent")
        require(
            len(certificate.votes) > len(self.ids) // 2, "a certificate of less than a majority"
        )
        self.checks.record_committed(block.height, block.link)
        if block.link == certificate.link:
            self.certificates[block.link] = certificate
        member.final.append(block)
        member.certificate = step.certificate = certificate
        member.executed.pop(block.link)
        step.final.append(block)

    def _catch_up_locally(self, member: Member, step: Step) -> None:
        """If the node already holds the certified blocks, execute and finalize them outside the
        engine.
        """
        target = member.behind
        if target is None or target.height <= member.height:
            member.behind = None
        elif member.execute_up_to(target.link):
            path: list[Block] = []
            link = target.link
            while link != member.link:
                path.append(member.executed[link])
                link = member.executed[link].parent_link
            self._apply_blocks(member, path[::-1], target, step)

    def _apply_blocks(
        self, member: Member, blocks: list[Block], certificate: Certificate, step: Step
    ) -> None:
        for block in blocks:
            member.executed[block.link] = block
            self._finalize_block(member, block, certificate, step)
        member.behind = None
        self._apply_effects(member, member.engine.handle(CaughtUp(certificate), self.now_ms), step)

    def catch_up(self, node: int, peer: int) -> bool:
        """Fetch final blocks from a peer, as the replica does when the engine emits `Behind`."""
        member, source = self.members[NodeId(node)], self.members[NodeId(peer)]
        needs_blocks = member.behind is not None or member.hint == peer
        if not needs_blocks or not source.up or source.height <= member.height:
            return False
        blocks, member.hint = first_epoch_blocks(source.final[member.height :]), None
        certificate = self.certificates.get(blocks[-1].link)
        if certificate is None:
            return False
        step = Step()
        self._apply_blocks(member, blocks, certificate, step)
        self._finish_step(member, step)
        return True

    # -- disk and network --

    @staticmethod
    def _write_step(disk: Disk, step: Step) -> None:
        disk.record = step.record or (None if step.ends_epoch else disk.record)
        disk.guard = step.guard or disk.guard
        disk.kept.update((block.link, block) for block in step.kept)
        disk.final.extend(step.final)
        disk.certificate = step.certificate or disk.certificate

    def sync(self, node: int, steps: int | None = None) -> None:
        """Make pending steps durable in order, then send their messages and feed them back to the
        node's own engine.
        """
        member = self.members[NodeId(node)]
        for _ in range(len(member.steps) if steps is None else steps):
            if not member.steps or not member.up:
                return
            step = member.steps.pop(0)
            self._write_step(member.disk, step)
            for send in step.messages:
                self.checks.on_durable_message(member, send.message)
                self._send(member.node, send.to, send.message)
            for send in step.messages:
                self.feed(node, MessageReceived(member.node, send.message))

    def _send(self, sender: NodeId, to: NodeId | None, data: bytes) -> None:
        is_instant = self.instant_rollback_check and isinstance(
            MESSAGE.decode(data), SignedStatementsRequest | SignedStatementsReply
        )
        for peer in self.ids if to is None else (to,):
            if peer != sender and self.members[peer].up and (sender, peer) not in self.cut_links:
                (self.instant_wires if is_instant else self.wires).append(
                    InFlightMessage(sender, peer, data)
                )

    def deliver(self, wire: InFlightMessage, keep: bool = False) -> None:
        if not keep:
            self.wires.remove(wire)
        if self.members[wire.to].up and (wire.sender, wire.to) not in self.cut_links:
            self.trace.update(wire.data)
            self.checks.on_delivery(wire)
            self.feed(wire.to, MessageReceived(wire.sender, wire.data))

    def drop_messages(self, to: int | None = None, sender: int | None = None) -> None:
        """Drop the messages in flight, optionally filtered by receiver or sender."""
        self.wires = [
            wire
            for wire in self.wires
            if (to is not None and wire.to != to) or (sender is not None and wire.sender != sender)
        ]

    def partition(self, *sides: Collection[int]) -> None:
        """Partition the network into `sides`. With no arguments, heal the partition."""
        previous_cuts = set(self.cut_links)
        self.cut_links = {
            (a, b)
            for a in self.ids
            for b in self.ids
            if a != b and sides and not any(a in side and b in side for side in sides)
        }
        self._notify_link_changes(previous_cuts)

    def cut_link(self, a: int, b: int, both: bool = True) -> None:
        previous_cuts = set(self.cut_links)
        self.cut_links = (
            previous_cuts | {(NodeId(a), NodeId(b))} | ({(NodeId(b), NodeId(a))} if both else set())
        )
        self._notify_link_changes(previous_cuts)

    def _notify_link_changes(self, previous_cuts: set[tuple[NodeId, NodeId]]) -> None:
        self.wires = [wire for wire in self.wires if (wire.sender, wire.to) not in self.cut_links]
        for a in self.ids:
            for b in self.ids:
                if a == b or not self.members[a].up or not self.members[b].up:
                    continue
                was_cut, is_cut = (
                    (a, b) in previous_cuts or (b, a) in previous_cuts,
                    (a, b) in self.cut_links or (b, a) in self.cut_links,
                )
                if is_cut and not was_cut:
                    self.feed(a, PeerDown(b))
                elif was_cut and not is_cut:
                    self.feed(a, PeerUp(b))

    # -- time --

    def tick(self, advance_ms: int = 0) -> None:
        """Advance the clock and send a tick to each validator whose deadline has passed."""
        self.now_ms += advance_ms
        for node in self.ids:
            member = self.members[node]
            if member.up and member.engine.deadline_ms <= self.now_ms:
                self.feed(node, Tick())

    def run_for(self, for_ms: int, step_ms: int = 5) -> None:
        """Run for `for_ms` without new faults, delivering, syncing and fetching everything in
        order.
        """
        until_ms = self.now_ms + for_ms
        while self.now_ms < until_ms:
            self.tick(step_ms)
            self.quiesce()

    def quiesce(self) -> None:
        """Deliver messages and sync disks until the cluster is idle."""
        for _ in range(200):
            busy = False
            for node in self.ids:
                member = self.members[node]
                if member.up and member.steps:
                    busy = True
                    self.sync(node)
                if member.up and (member.behind is not None or member.hint is not None):
                    for peer in self.ids:
                        is_reachable = peer != node and (peer, node) not in self.cut_links
                        if is_reachable and self.catch_up(node, peer):
                            busy = True
                            break
            for wire in list(self.wires):
                if wire in self.wires:
                    busy = True
                    self.deliver(wire)
            if not busy:
                return
        raise InvariantViolation("messages never end")

    def add_work(self, node: int, transactions: int = 1) -> None:
        """Add pending transactions to a node's mempool."""
        member = self.members[NodeId(node)]
        member.pool += transactions
        self.feed(node, WorkWaiting(member.pool, member.pool, member.pool))

    # -- inspection --

    @property
    def leader(self) -> NodeId | None:
        """The running leader with the highest term, or None."""
        leaders = [
            member for member in self.members.values() if member.up and member.state.is_leader
        ]
        return max(leaders, key=lambda member: member.state.term).node if leaders else None

    def elect(self, node: int) -> None:
        """Make `node` time out first and win the election."""
        member = self.members[NodeId(node)]
        for other in self.members.values():
            other.state.election_timer.clear_leader_contact()
        member.state.election_timer.no_campaign_until_ms = 0
        for _ in range(3):  # the first pre-vote may only reveal the other nodes' term
            if not member.state.is_leader:
                member.state.election_timer.deadline_ms = self.now_ms
                self.feed(node, Tick())
                self.quiesce()
        require(member.state.is_leader, f"{node} did not win: {member.traces[-3:]}")

    def heights(self) -> list[int]:
        return [self.members[node].height for node in self.ids]
