"""The interfaces through which the HTTP API submits transactions and reads the certified ledger and
node status.

`node.composition` connects them to `node.runtime.event_loop` and `node.core`, and tests connect
them to fakes. All attributes are read-only, even if the underlying object is mutable.
"""

from collections.abc import Callable, Mapping, Sequence
from typing import Protocol

from tallystick.consensus.stall_status import WaitStatus
from tallystick.contracts.aml.rolling_window import Window
from tallystick.network.proofs.checkpoints import CheckpointDocument
from tallystick.network.proofs.cosignatures import Cosignature
from tallystick.network.proofs.epoch_steps import EpochPage
from tallystick.network.proofs.equivocation_file import EvidenceFile
from tallystick.network.proofs.id_statements import IdQuery, IdStatement, SignedResponse
from tallystick.network.proofs.non_inclusion import AbsenceProof
from tallystick.network.proofs.pending_records import PendingRecord
from tallystick.network.proofs.quorum_certificates import Certificate
from tallystick.network.proofs.receipts import BlockProof, EpochStep, Receipt
from tallystick.network.proofs.signed_notes import SignedNote
from tallystick.network.proofs.state_records import ProvenRecord
from tallystick.network.wire.blocks import Header, Result
from tallystick.network.wire.ids import NodeId, ParticipantId
from tallystick.network.wire.transactions import Ready
from tallystick.node.core.effects import Answer
from tallystick.node.core.events import Wait
from tallystick.node.core.sync.feed_builder import FeedBuilder


class AccountView(Protocol):
    """A read-only view of an account record. Amounts are in minor units."""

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
        """The balances as (asset code, minor units), sorted by code."""
        ...

    @property
    def seed(self) -> bytes:
        """The secret that blinds the account's records. Customers must not be shown it."""
        ...

    def balance(self, code: str, /) -> int: ...
    def window(self, code: str, /) -> Window | None:
        """Return the rolling window of the account's outgoing payments in an asset, or None if it
        has none.
        """
        ...


class LocationView(Protocol):
    """A transaction's position on the ledger."""

    @property
    def height(self) -> int: ...
    @property
    def index(self) -> int: ...
    @property
    def digest(self) -> bytes: ...


class BlockView(Protocol):
    """A read-only view of a final block.

    `certificate` is None if the block has no quorum certificate of its own and is covered by that
    of a later block.
    """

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
        """The encoded transactions. An entry is empty if this node no longer stores it."""
        ...


class StateAtHeight(Protocol):
    """The certified state after one recent block. It is valid until the handler next awaits.

    A read raises `Refused(NOT_FOUND)` if the record has since changed and its old value is unknown.
    """

    @property
    def height(self) -> int: ...
    @property
    def link(self) -> bytes: ...
    def read_value(self, key: bytes, /) -> bytes | None: ...
    def read_seed(self, account: bytes, /) -> bytes | None: ...


class Ledger(Protocol):
    """Read access to the certified ledger, which excludes blocks that are not final."""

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
        """The protocol level under which the next block will be executed."""
        ...

    @property
    def netting_totals(self) -> Mapping[tuple[str, str], int]:
        """Totals since startup, by asset and "passes", "steps", "settled" or "unsettled"."""
        ...

    @property
    def may_need_assessments(self) -> bool:
        """False only if no limit row needs a score, a screening or a monitoring result."""
        ...

    def account(self, account: bytes, /) -> AccountView | None: ...
    def last_modified_height(self, account: bytes, /) -> int:
        """Return the height of the block that last changed an existing account."""
        ...

    def record(self, key: bytes, /) -> bytes | None:
        """Return the value of a state record other than an account, without a proof."""
        ...

    def pending(self, account: bytes, payment_id: bytes, /) -> PendingRecord | None:
        """Return the record of an instruction that is pending or has recently ended, or of a held
        `Payment` whose block was pruned. Return None if there is neither.

        Such a record shows that the id was used even if `locate` no longer finds the block.
        """
        ...

    def prove_record(self, key: bytes, /) -> ProvenRecord:
        """Return a record of the ledger state, with a Merkle proof against a certified block's
        state root.
        """
        ...

    def open_state(self, height: int, /) -> StateAtHeight:
        """Return the state after a block. Raises `Refused(NOT_FOUND)` unless it is recent."""
        ...

    def prove_block(self, height: int, /) -> BlockProof: ...
    def find_later_epoch_step(self, height: int, /) -> EpochStep | None:
        """Return the validator set change at or after a block, or None if there is none. Raises
        `Refused(NOT_FOUND)` if there are several.
        """
        ...

    def prepare_absence_proof(
        self, account: bytes, payment_id: bytes, digest: bytes, valid_until_ms: int, /
    ) -> Callable[[], AbsenceProof]:
        """Return a function that builds a proof that a transaction was never included in the
        ledger.

        Raises `Refused(NOT_FOUND)` while the expiry window that contains the transaction's deadline
        is still open. The returned function is slow, and raises `Refused(ALREADY_ORDERED)` if the
        transaction was ordered.
        """
        ...

    def locate(self, account: bytes, payment_id: bytes, /) -> LocationView | None:
        """Return the ledger position of the transaction that used this payment id for this account,
        or None.

        Only a transaction signed with the account's keys can use one of its ids.
        """
        ...

    def require_history(self, valid_until_ms: int | None, /) -> None:
        """Check that this node stores enough history to report a transaction as not found.

        Raises `Refused(BELOW_SNAPSHOT)` if a transaction with this deadline could be in a block
        that this node no longer stores.
        """
        ...

    def locate_rejected_transaction(self, body_id: bytes, /) -> LocationView | None: ...
    def is_block_cached(self, height: int, /) -> bool:
        """Return whether the block's Merkle trees are cached, so that building a receipt takes only
        microseconds.
        """
        ...

    def receipt(self, height: int, index: int, /) -> Receipt: ...
    def build_bundle(self, height: int, indexes: Sequence[int], /) -> bytes:
        """Return the receipts of several transactions in one block, encoded together as a
        `Bundle`.
        """
        ...

    def block(self, height: int, /) -> BlockView | None: ...
    def run(self, first: int, /) -> bytes:
        """Return an encoded range of blocks that starts at height `first`. May raise
        `Refused(BELOW_SNAPSHOT)`.
        """
        ...

    def create_feed_builder(self, bank: int, first: int, last: int | None, /) -> FeedBuilder:
        """Return a builder for a bank's feed from the final block `first`."""
        ...

    def incoming_batches(self, height: int, after: int, /) -> bytes:
        """Return the encoded findings on incoming payments of block `height`, and of the blocks
        between `after` and it, newest first. May raise `Refused(NOT_FOUND)`.
        """
        ...

    def checkpoint(self, height: int | None, /) -> tuple[CheckpointDocument, SignedNote]:
        """Return the checkpoint at `height`, or the latest if it is None. May raise
        `Refused(NOT_FOUND)`.
        """
        ...

    def read_epoch_page(self, first: int, /) -> EpochPage:
        """Return the validator set changes that opened epoch `first` and the following ones."""
        ...

    def prove_consistency(self, first: int, second: int, /) -> tuple[bytes, bytes, Sequence[bytes]]:
        """Return (first root, second root, consistency proof) for two heights. May raise
        `Refused(NOT_FOUND)`.
        """
        ...

    def read_block_hashes(self, first: int, count: int, /) -> bytes:
        """Return up to `count` concatenated block hashes, starting at height `first`. May raise
        `Refused(NOT_FOUND)`.
        """
        ...

    def list_evidence(self) -> Sequence[EvidenceFile]:
        """Return the evidence against validators that signed conflicting statements, in a stable
        order.
        """
        ...


class StatusView(Protocol):
    """The node's status. `halted` is the reason for a halt, or None."""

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
        """Height of the oldest block stored on this node."""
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
    def waiting(self) -> WaitStatus: ...
    @property
    def peers_down(self) -> Sequence[tuple[NodeId, int]]:
        """The disconnected validators, each with the time in milliseconds at which it
        disconnected.
        """
        ...

    @property
    def catch_up_to(self) -> int | None: ...
    @property
    def final_since_start(self) -> bool:
        """Whether any block has become final since the process started."""
        ...

    @property
    def oldest_pending_ms(self) -> int: ...
    @property
    def not_voting_ms(self) -> int: ...
    @property
    def is_view_active(self) -> bool: ...
    @property
    def alarm(self) -> str | None: ...
    @property
    def halted(self) -> str | None: ...


class Node(Protocol):
    """Read access to a validator or an observer."""

    @property
    def reader(self) -> Ledger: ...
    def status(self) -> StatusView: ...


class Submitter(Protocol):
    """Accepts transactions for ordering. Implemented by a validator's driver."""

    @property
    def has_capacity(self) -> bool:
        """Whether the node has capacity for new transactions. While it has none, bulk submissions
        are refused without being read.
        """
        ...

    async def submit(
        self,
        bodies: Sequence[bytes],
        wait: Wait,
        participant: ParticipantId | None,
        timeout_s: float,
    ) -> tuple[Answer, ...]:
        """Submit transactions and return one result for each, in order. If the wait times out, each
        result shows the state that its transaction has reached so far. May raise `Refused`.
        """
        ...


class ValidatorOperations(Protocol):
    """Operations that only a validator supports: quorum reads, leadership transfer and signing
    readiness for a protocol upgrade.
    """

    async def confirm_quorum_read(self) -> None:
        """Wait until this node has every block that was final anywhere at the time of the call.
        Raises `Refused(NOT_CONFIRMED)` if no quorum confirms that in time.
        """
        ...

    async def hand_over(self, to: NodeId | None) -> bool:
        """Transfer leadership, and return whether another validator took over in time. Raises
        `Refused(NOT_LEADER)` if this node is not the leader.
        """
        ...

    async def sign_level_readiness(self, level: int) -> Ready:
        """Sign a statement, valid for one hour, that this validator is ready for a protocol level.
        Raises `Refused` with WRONG_LEVEL or NOT_READY.
        """
        ...


class IdHistory(Protocol):
    """Looks up used ids, including those of pruned blocks."""

    def find_reservation_ends(self, keys: set[bytes]) -> dict[bytes, int]:
        """See `node.core.ports.IdHistory`."""
        ...

    async def build_statement(self, query: IdQuery) -> IdStatement: ...

    async def collect_statements(
        self, query: IdQuery, statement: IdStatement, now_ms: int, *, relays: bool
    ) -> list[SignedResponse]:
        """Sign this node's statement. If `relays`, add those of enough other validators."""
        ...


class ReturnHistory(Protocol):
    """Answers an encoded `ReturnQuery`."""

    async def collect_statements(self, query: bytes, relays: bool) -> list[SignedResponse]: ...


class StatementSigner(Protocol):
    """Signs a validator's statements about the final ledger."""

    def sign_statement(self, statement: bytes) -> Cosignature:
        """Sign in the current epoch. Raises `Refused(NOT_READY)` if this node may not sign."""
        ...


class BlockWaiter(Protocol):
    """Lets callers wait for the next final block."""

    async def next(self) -> None:
        """Wait until the next block becomes final."""
        ...


class AuditView(Protocol):
    """The results of an observer's independent execution of every block."""

    @property
    def lag_ms(self) -> int:
        """Age of the latest block that the observer has executed, by its own clock."""
        ...

    @property
    def blocks_executed(self) -> int: ...
    @property
    def divergence(self) -> str | None:
        """How the validators' certified result differs from the observer's, or None if they have
        always matched.
        """
        ...
