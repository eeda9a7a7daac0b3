"""What the HTTP API needs of the node: to submit transactions, and to read the certified ledger and the node's status.

`node.composition` connects these ports to `node.runtime.event_loop` and `node.core`; tests connect them to fakes. Attributes
are read-only here, whatever the object behind the port allows.
"""

from collections.abc import Callable, Sequence
from typing import Protocol

from tallystick.consensus.stall_status import Waiting
from tallystick.contracts.aml.rolling_window import Window
from tallystick.network.proofs.checkpoints import CheckpointDocument
from tallystick.network.proofs.equivocation_file import EvidenceFile
from tallystick.network.proofs.non_inclusion import AbsenceProof
from tallystick.network.proofs.quorum_certificates import Certificate
from tallystick.network.proofs.receipts import Receipt
from tallystick.network.proofs.signed_notes import Note
from tallystick.network.proofs.state_records import ProvenRecord
from tallystick.network.wire.blocks import Header, Result
from tallystick.network.wire.ids import AccountId, NodeId, ParticipantId
from tallystick.network.wire.transactions import Ready
from tallystick.node.core.effects import Answer
from tallystick.node.core.events import Wait


class AccountView(Protocol):
    """One account's record, read-only. Amounts are in minor units."""

    @property
    def participant(self) -> int: ...
    @property
    def serial(self) -> int: ...
    @property
    def tier(self) -> int: ...
    @property
    def threshold(self) -> int: ...
    @property
    def keys(self) -> Sequence[bytes]: ...
    @property
    def balances(self) -> Sequence[tuple[str, int]]:
        """(asset code, minor units), by code."""
        ...

    def window(self, code: str, /) -> Window | None:
        """Return what the account has sent of an asset, or None."""
        ...


class LocationView(Protocol):
    """The place of a transaction on the ledger."""

    @property
    def height(self) -> int: ...
    @property
    def index(self) -> int: ...
    @property
    def digest(self) -> bytes: ...


class BlockView(Protocol):
    """One certified block; `certificate` None when a later block certifies it."""

    @property
    def header(self) -> Header: ...
    @property
    def result(self) -> Result: ...
    @property
    def certificate(self) -> Certificate | None: ...
    @property
    def body_ids(self) -> Sequence[bytes]: ...
    @property
    def bodies(self) -> Sequence[bytes]:
        """The transactions; empty ones if this node has them no more."""
        ...


class Ledger(Protocol):
    """The certified ledger, without blocks that are not final yet."""

    @property
    def height(self) -> int: ...
    @property
    def time_ms(self) -> int: ...
    @property
    def link(self) -> bytes: ...
    @property
    def state_root(self) -> bytes: ...
    @property
    def level(self) -> int:
        """By which rules the next block is executed."""
        ...

    def account(self, account: AccountId, /) -> AccountView | None: ...
    def proven(self, key: bytes, /) -> ProvenRecord:
        """Return the record at this key of the state, with a proof from the block whose state it is."""
        ...

    def absence(
        self, account: bytes, payment_id: bytes, digest: bytes, valid_until_ms: int, /
    ) -> Callable[[], AbsenceProof]:
        """Return a function that gives the proof that this digest was never ordered. Raises `Refused(NOT_FOUND)`
        while its window is open. The returned function is slow, and raises `Refused(ALREADY_ORDERED)` if the digest
        was ordered."""
        ...

    def locate(self, account: bytes, payment_id: bytes, /) -> LocationView | None:
        """Return the place of the authorised transaction that took (account, id), or None."""
        ...

    def check_known(self, valid_until_ms: int | None, /) -> None:
        """Call this for a transaction that was not found. Raises `Refused(BELOW_SNAPSHOT)` if one with this deadline
        may be in a block that this node no longer has."""
        ...

    def locate_body(self, body_id: bytes, /) -> LocationView | None: ...
    def at_hand(self, height: int, /) -> bool:
        """Return whether the block's trees are in memory, so that a receipt costs microseconds."""
        ...

    def receipt(self, height: int, index: int, /) -> Receipt: ...
    def bundle(self, height: int, indexes: Sequence[int], /) -> bytes:
        """Return the encoded `Bundle` of these transactions' receipts."""
        ...

    def block(self, height: int, /) -> BlockView | None: ...
    def run(self, first: int, /) -> bytes:
        """Return the encoded `node.core.sync.block_ranges.GivenRun` of the blocks from `first` on. May raise
        `Refused(BELOW_SNAPSHOT)`."""
        ...

    def checkpoint(self, height: int | None, /) -> tuple[CheckpointDocument, Note]:
        """Return the checkpoint at this height, or the newest if None. May raise `Refused(NOT_FOUND)`."""
        ...

    def consistency(self, first: int, second: int, /) -> tuple[bytes, bytes, Sequence[bytes]]:
        """Return (first root, second root, proof) for the histories up to two heights. May raise
        `Refused(NOT_FOUND)`."""
        ...

    def links(self, first: int, count: int, /) -> bytes:
        """Return at most `count` links from a height on, joined. May raise `Refused(NOT_FOUND)`."""
        ...

    def evidence(self) -> Sequence[EvidenceFile]:
        """Return the evidence against members that signed two contradictory statements. The order never changes."""
        ...


class StatusView(Protocol):
    """The node's status. `halted` is the reason why it has halted, or None."""

    @property
    def node(self) -> int: ...
    @property
    def engine(self) -> str: ...
    @property
    def epoch(self) -> int: ...
    @property
    def view(self) -> int: ...
    @property
    def leader(self) -> int: ...
    @property
    def height(self) -> int: ...
    @property
    def first(self) -> int:
        """Height of the first block that is here."""
        ...

    @property
    def link(self) -> bytes: ...
    @property
    def state_root(self) -> bytes: ...
    @property
    def block_time_ms(self) -> int: ...
    @property
    def pool_size(self) -> int: ...
    @property
    def peers_up(self) -> Sequence[NodeId]: ...
    @property
    def in_flight(self) -> int: ...
    @property
    def waiting_for(self) -> str: ...
    @property
    def waiting(self) -> Waiting: ...
    @property
    def peers_down(self) -> Sequence[tuple[NodeId, int]]:
        """Other members that are not connected, each with the time since when, in milliseconds."""
        ...

    @property
    def catch_up_to(self) -> int | None: ...
    @property
    def final_since_start(self) -> bool:
        """True once a block has become final since the process started."""
        ...

    @property
    def alarm(self) -> str | None: ...
    @property
    def halted(self) -> str | None: ...


class Node(Protocol):
    """A node to read from: a member or an observer."""

    @property
    def reader(self) -> Ledger: ...
    def status(self) -> StatusView: ...


class Submitter(Protocol):
    """Takes transactions: the driver of a member."""

    @property
    def has_room(self) -> bool:
        """False while the node takes nothing new; large requests are then refused unread."""
        ...

    async def submit(
        self,
        bodies: Sequence[bytes],
        wait: Wait,
        participant: ParticipantId | None,
        timeout_s: float,
    ) -> tuple[Answer, ...]:
        """Submit transactions, and return one answer for each, in order; after a time-out, the state reached so far.
        May raise `Refused`."""
        ...


class Leading(Protocol):
    """What only a member can do: confirm that nothing final is missing here, let another member lead, and sign that it knows a level."""

    async def read_at_quorum(self) -> None:
        """Return once the certified ledger here holds everything that was final anywhere when this was called.
        Raises `Refused` with NOT_CONFIRMED if no quorum says so in time."""
        ...

    async def hand_over(self, to: NodeId | None) -> bool:
        """Ask another member to lead; returns True once one does, False if none took over in time. Raises `Refused`
        with NOT_LEADER if this member does not lead."""
        ...

    async def ready_for(self, level: int) -> Ready:
        """Return this member's word that it is ready for a level, good for an hour. `Refused` with WRONG_LEVEL or NOT_READY."""
        ...


class Arrivals(Protocol):
    """Lets callers wait for the next final block."""

    async def next(self) -> None:
        """Return once a block has become final."""
        ...


class AuditView(Protocol):
    """What an observer found by executing every block itself."""

    @property
    def lag_ms(self) -> int:
        """Age of the newest block executed here, by this process's clock."""
        ...

    @property
    def blocks_executed(self) -> int: ...
    @property
    def divergence(self) -> str | None:
        """How the members' certified result differs from ours; None if it never did."""
        ...
