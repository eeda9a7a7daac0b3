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

from tallystick.consensus import engine_api
from tallystick.consensus.accountability.rollback_detection import (
    SignedStatementsReply,
    SignedStatementsRequest,
)
from tallystick.consensus.engine_api import (
    Block,
    BlockValidated,
    Restored,
    SendMessage,
    Setup,
    Timing,
    ValidateBlock,
    ValidationResult,
)
from tallystick.consensus.pbft import Pbft
from tallystick.consensus.pbft.messages import (
    MESSAGE,
    Message,
    NewView,
    Proposal,
    ViewChange,
    Vote,
)
from tallystick.network.proofs.quorum_certificates import Certificate
from tallystick.network.wire.errors import invariant
from tallystick.network.wire.ids import Epoch, Height, Link, NodeId, View
from tallystick.network.wire.vote_signing import Phase, vote_message
from tests.unit.consensus.pbft.invariants import broken_in

CHAIN = 7
GENESIS = Link(b"\x99" * 32)
FIRST = Height(0)
TIMING = Timing(view_timeout_ms=100, view_timeout_ms_max=800, idle_block_ms=50)

M = TypeVar("M")

Rule = Callable[[NodeId, NodeId, Message], bool]
"""A delivery filter: takes (sender, receiver, message) and returns True to deliver the message."""


def make_block(height: int, parent: Link, name: str) -> Block:
    data = msgpack.encode((height, parent, name))
    return Block(Height(height), Link(sha256(data).digest()), parent, data)


def describe(data: bytes) -> Block | None:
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


def keys_of(members: int) -> dict[NodeId, bytes]:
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
class Seat:
    """One validator in the test cluster."""

    node: NodeId
    engine: Pbft | None
    disk: Disk = field(default_factory=Disk)
    chain: list[Link] = field(default_factory=list)
    """Hashes of the final blocks, starting at height 1."""
    behind: list[Certificate] = field(default_factory=list)
    judged: list[ValidateBlock] = field(default_factory=list)
    alarms: list[str] = field(default_factory=list)
    notes: list[str] = field(default_factory=list)


class Table:
    """A test cluster of `members` PBFT engines. Validator v mod n leads view v."""

    def __init__(self, members: int = 4, pipeline: int = 2, block_max: int = 10) -> None:
        self.members = members
        self.pipeline = pipeline
        self.block_max = block_max
        self.now_ms = 0
        self.wire: list[tuple[NodeId, NodeId, bytes]] = []
        self.asks_at_once = True
        """If True, a starting validator's query for its past signatures is answered immediately.
        Tests of that query set this to False to route it through `wire`.
        """
        self.asked: list[tuple[NodeId, NodeId, bytes]] = []
        self.verdict: Callable[[NodeId, ValidateBlock], ValidationResult | None] = lambda _, __: (
            ValidationResult.AGREE
        )
        """Returns a node's validation result for a block, or None to leave the validation
        pending.
        """
        self.fetches = True
        """If True, a lagging validator receives missing blocks immediately. Otherwise the test
        calls `catch_up`.
        """
        self.known: dict[Link, Block] = {}
        self.made = 0
        self.seats = {NodeId(node): Seat(NodeId(node), None) for node in range(members)}
        for node in self.seats:
            self.start(node)
        for node in self.seats:
            self.connect(node)

    # -- starting and stopping --

    def setup(self, node: NodeId) -> Setup:
        return Setup(node, keys_of(self.members), CHAIN, 0, Epoch(0), GENESIS, self.pipeline, self.block_max, TIMING, describe)  # fmt: skip

    def start(self, node: int) -> None:
        seat = self.seats[NodeId(node)]
        disk = seat.disk
        restored = Restored(disk.record, disk.guard, disk.final, disk.height, disk.link, tuple(disk.blocks.values()))  # fmt: skip
        seat.engine = Pbft(self.setup(seat.node), Keys(seat.node), restored, self.now_ms)

    def connect(self, node: int) -> None:
        for other in self.seats:
            if other != node and self.seats[other].engine is not None:
                self.hear(node, engine_api.PeerUp(other))

    def crash(self, node: int) -> None:
        self.seats[NodeId(node)].engine = None

    def restart(self, node: int) -> None:
        self.start(node)
        self.connect(node)
        for other in self.seats:
            if other != node and self.seats[other].engine is not None:
                self.hear(other, engine_api.PeerUp(NodeId(node)))

    # -- event handling --

    def hear(self, node: int, event: engine_api.Event) -> list[engine_api.Effect]:
        """Pass one event to an engine, apply its effects immediately and queue its messages in
        `wire`.
        """
        seen = self._hear(node, event)
        while self.asked:
            sender, to, message = self.asked.pop(0)
            self._hear(to, engine_api.MessageReceived(sender, message))
        return seen

    def _hear(self, node: int, event: engine_api.Event) -> list[engine_api.Effect]:
        seat = self.seats[NodeId(node)]
        seen: list[engine_api.Effect] = []
        events = [event]
        while events and seat.engine is not None:
            effects = seat.engine.handle(events.pop(0), self.now_ms)
            assert broken_in(seat.engine._state) == []
            for effect in effects:
                seen.append(effect)
                answer = self._carry_out(seat, effect)
                if answer is not None:
                    events.append(answer)
        return seen

    def _carry_out(self, seat: Seat, effect: engine_api.Effect) -> engine_api.Event | None:
        disk = seat.disk
        match effect:
            case SendMessage():
                self._say(seat.node, effect)
            case engine_api.PersistRecord(record):
                disk.record = record
            case engine_api.PersistGuard(record):
                disk.guard = record
            case engine_api.PersistBlock(block):
                disk.blocks[block.link] = self.known[block.link] = block
            case engine_api.MakeBlock(height, parent, _):
                self.made += 1
                block = make_block(height, parent, f"b{self.made}")
                return engine_api.BlockMade(parent, block, 1)
            case ValidateBlock():
                seat.judged.append(effect)
                verdict = self.verdict(seat.node, effect)
                if verdict is not None:
                    return BlockValidated(
                        effect.view, effect.block.link, verdict, effect.block.link
                    )
            case engine_api.Final(block, certificate):
                self._final(seat, block, certificate)
            case engine_api.Behind(certificate):
                return self._behind(seat, certificate)
            case engine_api.Anomaly(sentence, _):
                seat.alarms.append(sentence)
            case engine_api.Trace(name, _):
                seat.notes.append(name)
            case _:
                pass
        return None

    def _say(self, sender: NodeId, said: SendMessage) -> None:
        if said.to is not None:
            targets = [said.to]
        else:
            targets = [node for node in self.seats if node != sender]
        if self.asks_at_once and isinstance(
            MESSAGE.decode(said.message), SignedStatementsRequest | SignedStatementsReply
        ):
            self.asked.extend((sender, to, said.message) for to in targets)
            return
        self.wire.extend((sender, to, said.message) for to in targets)
        if said.after_sync:
            self.wire.append((sender, sender, said.message))

    def _final(self, seat: Seat, block: Block, certificate: Certificate) -> None:
        disk = seat.disk
        invariant(block.parent_link == disk.link, "final block on another parent")
        disk.height, disk.link, disk.final = block.height, block.link, certificate
        seat.chain.append(block.link)

    def _behind(self, seat: Seat, certificate: Certificate) -> engine_api.Event | None:
        """Fetch the certified blocks, if fetching is enabled and another validator has stored
        them.
        """
        if not self.fetches:
            seat.behind.append(certificate)
            return None
        path: list[Block] = []
        link = certificate.link
        while link != seat.disk.link:
            block = self.known.get(link)
            if block is None:
                seat.behind.append(certificate)
                return None
            path.append(block)
            link = block.parent_link
        for block in reversed(path):
            self._final(seat, block, certificate)
        return engine_api.CaughtUp(certificate)

    def catch_up(self, node: int) -> None:
        """Give a lagging validator all blocks up to the certificate that revealed the gap."""
        seat = self.seats[NodeId(node)]
        self.fetches = True
        event = self._behind(seat, seat.behind.pop())
        if event is not None:
            self.hear(node, event)

    # -- message delivery --

    def deliver(self, rule: Rule = lambda _, __, ___: True, rounds: int = 1_000) -> None:
        """Deliver queued messages and their responses until the queue is empty. Drop messages that
        `rule` rejects.
        """
        while self.wire and rounds:
            rounds -= 1
            sender, to, message = self.wire.pop(0)
            if sender == to or rule(sender, to, MESSAGE.decode(message)):
                self.hear(to, engine_api.MessageReceived(sender, message))

    def said(self, kind: type[M], sender: int | None = None) -> list[M]:
        """Return the distinct queued messages of type `kind`."""
        found: dict[bytes, M] = {}
        for who, _, message in self.wire:
            decoded = MESSAGE.decode(message)
            if isinstance(decoded, kind) and sender in (None, who):
                found[message] = decoded
        return list(found.values())

    def lose(self) -> None:
        """Drop all queued messages."""
        self.wire.clear()

    def tick(self, after_ms: int, *nodes: int) -> None:
        """Advance the clock and send a tick to `nodes`, or to all validators by default."""
        self.now_ms += after_ms
        for node in nodes or tuple(self.seats):
            self.hear(node, engine_api.Tick())

    def run(self, for_ms: int, rule: Rule = lambda _, __, ___: True) -> None:
        """Alternate message delivery and ticks in steps of 10 ms."""
        for _ in range(for_ms // 10):
            self.deliver(rule)
            self.tick(10)

    def work(self, ready: int = 1) -> None:
        """Notify every validator that its mempool has transactions to order."""
        for node in self.seats:
            self.hear(node, engine_api.WorkWaiting(ready, ready, ready))

    # -- inspection --

    def engine(self, node: int) -> Pbft:
        engine = self.seats[NodeId(node)].engine
        if engine is None:
            raise AssertionError(f"member {node} is down")
        return engine

    def heights(self) -> list[int]:
        return [len(seat.chain) for seat in self.seats.values()]

    def chains_agree(self) -> bool:
        """Return True if no two validators have different blocks at the same height."""
        longest = max((seat.chain for seat in self.seats.values()), key=len)
        return all(longest[: len(seat.chain)] == seat.chain for seat in self.seats.values())


def signed_vote(
    signer: int, phase: Phase, view: int, height: int, link: Link, parent: Link
) -> Vote:
    """Return a validly signed vote with arbitrary content, as a malicious validator could
    create.
    """
    message = vote_message(CHAIN, 0, Epoch(0), View(view), Height(height), phase, link, parent)
    signature = Keys(NodeId(signer)).sign(message)
    return Vote(phase, Epoch(0), View(view), Height(height), link, parent, signature)


def heard(sender: int, message: Message) -> engine_api.MessageReceived:
    return engine_api.MessageReceived(NodeId(sender), MESSAGE.encode(message))


def only(*kinds: type) -> Rule:
    """Return a filter that delivers only messages of the given types."""
    return lambda _, __, message: isinstance(message, kinds)


def but(*nodes: int) -> Rule:
    """Return a filter that drops all messages from or to the given validators."""
    return lambda sender, to, _: sender not in nodes and to not in nodes


def is_commit(message: Message) -> bool:
    return isinstance(message, Vote) and message.phase == Phase.COMMIT


__all__ = [
    "CHAIN",
    "GENESIS",
    "TIMING",
    "Keys",
    "NewView",
    "Proposal",
    "Seat",
    "Table",
    "ViewChange",
    "Vote",
    "but",
    "describe",
    "heard",
    "is_commit",
    "keys_of",
    "make_block",
    "only",
    "signed_vote",
]
