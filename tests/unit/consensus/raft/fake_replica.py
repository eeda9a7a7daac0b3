"""A fake replica that hosts a Raft engine in tests.

It has a small ledger that builds and executes 50-byte blocks, and a disk that keeps only synced
writes. It also checks that the engine issues its requests in the required order.
"""

from collections.abc import Callable
from dataclasses import dataclass, field
from hashlib import blake2b, sha256

from tallystick.consensus.engine_api import (
    Block,
    SendMessage,
    Timing,
    Trace,
    ValidateBlock,
    ValidationResult,
)
from tallystick.consensus.raft.engine import Raft
from tallystick.consensus.raft.messages import MESSAGE, Message
from tallystick.consensus.raft.state import RaftState
from tallystick.network.proofs.quorum_certificates import Certificate
from tallystick.network.wire.ids import Height, Link, NodeId

GENESIS = Link(sha256(b"genesis").digest())
TIMING = Timing(view_timeout_ms=400, view_timeout_ms_max=1_600, idle_block_ms=2_000)


class InvariantViolation(AssertionError):
    """Raised when an invariant is violated."""


def require(condition: bool, sentence: str) -> None:
    if not condition:
        raise InvariantViolation(sentence)


CLOSING = 1 << 56
"""The nonce bit that marks a block as the last of its epoch."""


def make_block(height: int, parent: bytes, proposer: int, nonce: int) -> Block:
    data = b"".join(
        [height.to_bytes(8, "big"), parent, proposer.to_bytes(2, "big"), nonce.to_bytes(8, "big")]
    )
    closes = bool(nonce & CLOSING)
    return Block(Height(height), Link(sha256(data).digest()), Link(parent), data, closes)


def describe_block(data: bytes) -> Block | None:
    if len(data) != 50:
        return None
    height = Height(int.from_bytes(data[:8], "big"))
    return Block(height, Link(sha256(data).digest()), Link(data[8:40]), data, data[42] == 1)


def epoch_after(final: list[Block]) -> int:
    """Return the epoch of the block that follows `final`."""
    return sum(block.closes for block in final)


def first_epoch_blocks(blocks: list[Block]) -> list[Block]:
    """Return the longest prefix of `blocks` that belongs to a single epoch."""
    ends = [index for index, block in enumerate(blocks, 1) if block.closes]
    return blocks[: ends[0]] if ends else blocks


def secret_key(node: int) -> bytes:
    return sha256(b"secret %d" % node).digest()


KEYS = {NodeId(node): sha256(secret_key(node)).digest() for node in range(9)}
_SECRETS_BY_KEY = {KEYS[NodeId(node)]: secret_key(node) for node in range(9)}


@dataclass(frozen=True, slots=True)
class FakeCrypto:
    node: int

    def sign(self, message: bytes) -> bytes:
        return blake2b(message, key=secret_key(self.node)).digest()

    def verify(self, key: bytes, message: bytes, signature: bytes) -> bool:
        return blake2b(message, key=_SECRETS_BY_KEY[key]).digest() == signature


@dataclass(slots=True)
class Disk:
    record: bytes | None = None
    guard: bytes | None = None
    kept: dict[Link, Block] = field(default_factory=dict)
    final: list[Block] = field(default_factory=list)
    certificate: Certificate | None = None


@dataclass(slots=True)
class Step:
    """The writes of one step, and the messages to send once they are durable."""

    record: bytes | None = None
    guard: bytes | None = None
    kept: list[Block] = field(default_factory=list)
    final: list[Block] = field(default_factory=list)
    certificate: Certificate | None = None
    messages: list[SendMessage] = field(default_factory=list)
    ends_epoch: bool = False
    """True if an epoch ended in this step, which deletes the engine's record."""

    @property
    def is_empty(self) -> bool:
        return not (self.record or self.guard or self.kept or self.final or self.messages)


@dataclass(frozen=True, slots=True)
class InFlightMessage:
    sender: NodeId
    to: NodeId
    data: bytes

    @property
    def message(self) -> Message:
        return MESSAGE.decode(self.data)


ValidateCallback = Callable[[NodeId, ValidateBlock], ValidationResult | None]


@dataclass(slots=True)
class Member:
    """A validator process and its ledger."""

    node: NodeId
    engine: Raft
    disk: Disk
    final: list[Block]
    certificate: Certificate | None
    executed: dict[Link, Block] = field(default_factory=dict)
    held: dict[Link, Block] = field(default_factory=dict)
    pending_validations: dict[Link, ValidateBlock] = field(default_factory=dict)
    behind: Certificate | None = None
    steps: list[Step] = field(default_factory=list)
    alarms: list[str] = field(default_factory=list)
    traces: list[Trace] = field(default_factory=list)
    known: dict[int, int] = field(default_factory=dict)
    """The read indexes that the engine returned, by round."""
    pool: int = 0
    up: bool = True
    epoch: int = 0
    hint: NodeId | None = None
    """The peer that reported a later epoch."""

    @property
    def state(self) -> RaftState:
        return self.engine._state

    @property
    def height(self) -> int:
        return len(self.final)

    @property
    def link(self) -> Link:
        return self.final[-1].link if self.final else GENESIS

    def execute_up_to(self, link: Link) -> bool:
        """Execute the block `link` and its ancestors. Return False if any of them is missing."""
        if link == self.link or link in self.executed:
            return True
        block = self.held.get(link)
        if (
            block is None
            or block.height <= self.height
            or not self.execute_up_to(block.parent_link)
        ):
            return False
        self.executed[link] = block
        return True
