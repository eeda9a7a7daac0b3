"""An in-memory cluster of PBFT engines in which the test controls the clock, the disks and the
network.

A block consists of three values and a hash. Each message stays in `wire` until the test delivers or
drops it. A crash loses in-memory state. Writes are durable immediately, so a test that needs a
crash before a write must handle the effects itself.
"""

from collections.abc import Callable
from dataclasses import dataclass, field
from hashlib import blake2b, sha256
from typing import TypeVar

from msgspec import msgpack

from tallystick.common.errors import invariant
from tallystick.consensus import engine_api
from tallystick.consensus.accountability.rollback_detection import (
    SignedStatementsReply,
    SignedStatementsRequest,
)
from tallystick.consensus.engine_api import (
    Block,
    BlockValidated,
    RestoredState,
    SendMessage,
    Setup,
    Timing,
    ValidateBlock,
    ValidationResult,
)
from tallystick.consensus.pbft import Pbft
from tallystick.consensus.pbft.messages import (
    MESSAGE,
    Complaint,
    Message,
    NewView,
    Proposal,
    ViewChange,
    Vote,
)
from tallystick.network.proofs.quorum_certificates import Certificate
from tallystick.network.wire.ids import Epoch, Height, Link, NodeId, View
from tallystick.network.wire.vote_signing import Phase, vote_message
from tests.unit.consensus.pbft.invariants import find_violations

CHAIN = 7
GENESIS = Link(b"\x99" * 32)
FIRST = Height(0)
TIMING = Timing(view_timeout_ms=100, view_timeout_ms_max=800, idle_block_ms=50)

M = TypeVar("M")

DeliveryFilter = Callable[[NodeId, NodeId, Message], bool]
"""A delivery filter: takes (sender, receiver, message) and returns True to deliver the message."""


def make_block(height: int, parent: Link, name: str) -> Block:
    data = msgpack.encode((height, parent, name))
    return Block(Height(height), Link(sha256(data).digest()), parent, data)


def decode_block(data: bytes) -> Block | None:
    try:
        height, parent, name = msgpack.decode(data, type=tuple[int, bytes, str])
    except msgpack_errors:
        return None
    return make_block(height, Link(parent), name)


msgpack_errors = (ValueError, TypeError)


@dataclass(frozen=True, slots=True)
class Keys:
    """Fake signing keys. A signature is a hash keyed with the validator's id."""

    me: NodeId

    def sign(self, message: bytes) -> bytes:
        return blake2b(message, key=bytes([self.me]) * 32).digest()

    def verify(self, key: bytes, message: bytes, signature: bytes) -> bool:
        return blake2b(message, key=key).digest() == signature


def build_vote_keys(members: int) -> dict[NodeId, bytes]:
    return {NodeId(node): bytes([node]) * 32 for node in range(members)}


@dataclass(slots=True)
class Disk:
    record: bytes | None = None
    guard: bytes | None = None
    final: Certificate | None = None
    height: Height = FIRST
    link: Link = GENESIS
    blocks: dict[Link, Block] = field(default_factory=dict)


@dataclass(slots=True)
class FakeValidator:
    """One validator in the test cluster."""

    node: NodeId
    engine: Pbft | None
    disk: Disk = field(default_factory=Disk)
    chain: list[Link] = field(default_factory=list)
    """Hashes of the final blocks, starting at height 1."""
    behind: list[Certificate] = field(default_factory=list)
    judged: list[ValidateBlock] = field(default_factory=list)
    alerts: list[str] = field(default_factory=list)
    traces: list[str] = field(default_factory=list)


class PbftCluster:
    """A test cluster of `members` PBFT engines. Validator v mod n leads view v."""

    def __init__(self, members: int = 4, pipeline: int = 2, block_max: int = 10) -> None:
        self.members = members
        self.pipeline = pipeline
        self.block_max = block_max
        self.now_ms = 0
        self.wire: list[tuple[NodeId, NodeId, bytes]] = []
        self.answer_queries_immediately = True
        """If True, a starting validator's query for its past signatures is answered immediately.
        Tests of that query set this to False to route it through `wire`.
        """
        self.pending_queries: list[tuple[NodeId, NodeId, bytes]] = []
        self.get_validation_result: Callable[[NodeId, ValidateBlock], ValidationResult | None] = (
            lambda _, __: ValidationResult.AGREE
        )
        """Returns a node's validation result for a block, or None to leave the validation
        pending.
        """
        self.auto_fetch = True
        """If True, a lagging validator receives missing blocks immediately. Otherwise the test
        calls `catch_up`.
        """
        self.blocks: dict[Link, Block] = {}
        self.blocks_built = 0
        self.validators = {
            NodeId(node): FakeValidator(NodeId(node), None) for node in range(members)
        }
        for node in self.validators:
            self.start(node)
        for node in self.validators:
            self.connect(node)

    # -- starting and stopping --

    def setup(self, node: NodeId) -> Setup:
        return Setup(
            node,
            build_vote_keys(self.members),
            CHAIN,
            0,
            Epoch(0),
            GENESIS,
            self.pipeline,
            self.block_max,
            TIMING,
            decode_block,
        )

    def start(self, node: int) -> None:
        validator = self.validators[NodeId(node)]
        disk = validator.disk
        restored = RestoredState(
            disk.record, disk.guard, disk.final, disk.height, disk.link, tuple(disk.blocks.values())
        )
        validator.engine = Pbft(
            self.setup(validator.node), Keys(validator.node), restored, self.now_ms
        )

    def connect(self, node: int) -> None:
        for other in self.validators:
            if other != node and self.validators[other].engine is not None:
                self.handle_event(node, engine_api.PeerUp(other))

    def crash(self, node: int) -> None:
        self.validators[NodeId(node)].engine = None

    def restart(self, node: int) -> None:
        self.start(node)
        self.connect(node)
        for other in self.validators:
            if other != node and self.validators[other].engine is not None:
                self.handle_event(other, engine_api.PeerUp(NodeId(node)))

    # -- event handling --

    def handle_event(self, node: int, event: engine_api.Event) -> list[engine_api.Effect]:
        """Pass one event to an engine, apply its effects immediately and queue its messages in
        `wire`.
        """
        effects = self._run_engine(node, event)
        while self.pending_queries:
            sender, to, message = self.pending_queries.pop(0)
            self._run_engine(to, engine_api.MessageReceived(sender, message))
        return effects

    def _run_engine(self, node: int, event: engine_api.Event) -> list[engine_api.Effect]:
        validator = self.validators[NodeId(node)]
        all_effects: list[engine_api.Effect] = []
        events = [event]
        while events and validator.engine is not None:
            effects = validator.engine.handle(events.pop(0), self.now_ms)
            assert find_violations(validator.engine._state) == []
            for effect in effects:
                all_effects.append(effect)
                follow_up = self._apply_effect(validator, effect)
                if follow_up is not None:
                    events.append(follow_up)
        return all_effects

    def _apply_effect(
        self, validator: FakeValidator, effect: engine_api.Effect
    ) -> engine_api.Event | None:
        disk = validator.disk
        match effect:
            case SendMessage():
                self._queue_message(validator.node, effect)
            case engine_api.PersistRecord(record):
                disk.record = record
            case engine_api.PersistGuard(record):
                disk.guard = record
            case engine_api.PersistBlock(block):
                disk.blocks[block.link] = self.blocks[block.link] = block
            case engine_api.MakeBlock(height, parent, _):
                self.blocks_built += 1
                block = make_block(height, parent, f"b{self.blocks_built}")
                return engine_api.BlockMade(parent, block, 1)
            case ValidateBlock():
                validator.judged.append(effect)
                result = self.get_validation_result(validator.node, effect)
                if result is not None:
                    return BlockValidated(effect.view, effect.block.link, result, effect.block.link)
            case engine_api.Final(block, certificate):
                self._finalize_block(validator, block, certificate)
            case engine_api.Behind(certificate):
                return self._on_behind(validator, certificate)
            case engine_api.Anomaly(message, _):
                validator.alerts.append(message)
            case engine_api.Trace(name, _):
                validator.traces.append(name)
            case _:
                pass
        return None

    def _queue_message(self, sender: NodeId, effect: SendMessage) -> None:
        if effect.to is not None:
            targets = [effect.to]
        else:
            targets = [node for node in self.validators if node != sender]
        if self.answer_queries_immediately and isinstance(
            MESSAGE.decode(effect.message), SignedStatementsRequest | SignedStatementsReply
        ):
            self.pending_queries.extend((sender, to, effect.message) for to in targets)
            return
        self.wire.extend((sender, to, effect.message) for to in targets)
        if effect.after_sync:
            self.wire.append((sender, sender, effect.message))

    def _finalize_block(
        self, validator: FakeValidator, block: Block, certificate: Certificate
    ) -> None:
        disk = validator.disk
        invariant(block.parent_link == disk.link, "final block on another parent")
        disk.height, disk.link, disk.final = block.height, block.link, certificate
        validator.chain.append(block.link)

    def _on_behind(
        self, validator: FakeValidator, certificate: Certificate
    ) -> engine_api.Event | None:
        """Fetch the certified blocks, if fetching is enabled and another validator has stored
        them.
        """
        if not self.auto_fetch:
            validator.behind.append(certificate)
            return None
        path: list[Block] = []
        link = certificate.link
        while link != validator.disk.link:
            block = self.blocks.get(link)
            if block is None:
                validator.behind.append(certificate)
                return None
            path.append(block)
            link = block.parent_link
        for block in reversed(path):
            self._finalize_block(validator, block, certificate)
        return engine_api.CaughtUp(certificate)

    def catch_up(self, node: int) -> None:
        """Give a lagging validator all blocks up to the certificate that revealed the gap."""
        validator = self.validators[NodeId(node)]
        self.auto_fetch = True
        event = self._on_behind(validator, validator.behind.pop())
        if event is not None:
            self.handle_event(node, event)

    # -- message delivery --

    def deliver(self, rule: DeliveryFilter = lambda _, __, ___: True, rounds: int = 1_000) -> None:
        """Deliver queued messages and their responses until the queue is empty. Drop messages that
        `rule` rejects.
        """
        while self.wire and rounds:
            rounds -= 1
            sender, to, message = self.wire.pop(0)
            if sender == to or rule(sender, to, MESSAGE.decode(message)):
                self.handle_event(to, engine_api.MessageReceived(sender, message))

    def queued_messages(self, kind: type[M], sender: int | None = None) -> list[M]:
        """Return the distinct queued messages of type `kind`."""
        messages: dict[bytes, M] = {}
        for source, _, message in self.wire:
            decoded = MESSAGE.decode(message)
            if isinstance(decoded, kind) and sender in (None, source):
                messages[message] = decoded
        return list(messages.values())

    def drop_messages(self) -> None:
        """Drop all queued messages."""
        self.wire.clear()

    def tick(self, after_ms: int, *nodes: int) -> None:
        """Advance the clock and send a tick to `nodes`, or to all validators by default."""
        self.now_ms += after_ms
        for node in nodes or tuple(self.validators):
            self.handle_event(node, engine_api.Tick())

    def leave_view(self, *nodes: int) -> None:
        """Make validators leave their views, by complaints that the others never hear of."""
        for node in nodes:
            state = self.engine(node)._state
            complaint = Complaint(state.setup.epoch, state.view)
            for peer in state.members:
                self.handle_event(node, message_event(peer, complaint))

    def run(self, for_ms: int, rule: DeliveryFilter = lambda _, __, ___: True) -> None:
        """Alternate message delivery and ticks in steps of 10 ms."""
        for _ in range(for_ms // 10):
            self.deliver(rule)
            self.tick(10)

    def announce_work(self, ready: int = 1) -> None:
        """Notify every validator that its mempool has transactions to order."""
        for node in self.validators:
            self.handle_event(node, engine_api.WorkWaiting(ready, ready, ready))

    # -- inspection --

    def engine(self, node: int) -> Pbft:
        engine = self.validators[NodeId(node)].engine
        if engine is None:
            raise AssertionError(f"member {node} is down")
        return engine

    def heights(self) -> list[int]:
        return [len(validator.chain) for validator in self.validators.values()]

    def chains_agree(self) -> bool:
        """Return True if no two validators have different blocks at the same height."""
        longest = max((validator.chain for validator in self.validators.values()), key=len)
        return all(
            longest[: len(validator.chain)] == validator.chain
            for validator in self.validators.values()
        )


def build_signed_vote(
    signer: int, phase: Phase, view: int, height: int, link: Link, parent: Link
) -> Vote:
    """Return a validly signed vote with arbitrary content, as a malicious validator could
    create.
    """
    message = vote_message(CHAIN, 0, Epoch(0), View(view), Height(height), phase, link, parent)
    signature = Keys(NodeId(signer)).sign(message)
    return Vote(phase, Epoch(0), View(view), Height(height), link, parent, signature)


def message_event(sender: int, message: Message) -> engine_api.MessageReceived:
    return engine_api.MessageReceived(NodeId(sender), MESSAGE.encode(message))


def only_types(*kinds: type) -> DeliveryFilter:
    """Return a filter that delivers only messages of the given types."""
    return lambda _, __, message: isinstance(message, kinds)


def excluding_nodes(*nodes: int) -> DeliveryFilter:
    """Return a filter that drops all messages from or to the given validators."""
    return lambda sender, to, _: sender not in nodes and to not in nodes


def is_commit(message: Message) -> bool:
    return isinstance(message, Vote) and message.phase == Phase.COMMIT


__all__ = [
    "CHAIN",
    "GENESIS",
    "TIMING",
    "FakeValidator",
    "Keys",
    "NewView",
    "PbftCluster",
    "Proposal",
    "ViewChange",
    "Vote",
    "build_signed_vote",
    "build_vote_keys",
    "decode_block",
    "excluding_nodes",
    "is_commit",
    "make_block",
    "message_event",
    "only_types",
]
