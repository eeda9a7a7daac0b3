"""The interface through which the Ethereum JSON-RPC layer reads the ledger.

The implementation is responsible for access control.
"""

from collections.abc import Sequence
from dataclasses import dataclass
from typing import Protocol

from tallystick.network.ethereum.addresses import Directory, Holder
from tallystick.network.wire.reason_codes import RejectReason

LOGS_MAX = 10_000
"""The maximum number of logs in one response, unless they are all in one block."""
LEG_STRIDE = 65_536
"""The difference in log index between consecutive legs. It exceeds every index in a block."""


@dataclass(frozen=True, slots=True)
class Block:
    """The hash, parent hash and timestamp of a final block."""

    height: int
    link: bytes
    """The block hash, which is also used as the Ethereum block hash."""
    parent_link: bytes
    time_ms: int


@dataclass(frozen=True, slots=True)
class EthereumPayment:
    """One leg of a payment, issuance, seizure or redemption that has a final outcome.

    `payer` and `payee` are Ethereum addresses. The payee of a redemption is the zero address.
    """

    digest: bytes
    """The transaction digest, which is used as the Ethereum transaction hash."""
    height: int
    index: int
    link: bytes
    """The hash of the block that contains the payment."""
    time_ms: int
    payer: bytes
    payee: bytes
    asset: str
    amount_minor: int
    settled: bool
    issued: bool = False
    """True for an issuance, which appears as a transfer from the zero address."""
    leg: int = 0
    """The index among the legs of an instruction."""
    reason: int = 0
    """The number of the reason why it did not settle, or 0."""
    further_legs: tuple["EthereumPayment", ...] = ()
    """Where this stands for a whole transaction, its other legs that the caller may see."""

    @property
    def log_index(self) -> int:
        """The index of this leg's event. It is unique in the block and the same for all callers."""
        return self.index + self.leg * LEG_STRIDE


@dataclass(frozen=True, slots=True)
class LogQuery:
    """A query for the ERC-20 `Transfer` logs in a block range, filtered by asset, payer and payee.

    A filter that is None matches any value. An empty set matches nothing.
    """

    first: int
    last: int
    assets: frozenset[str] | None = None
    payers: frozenset[bytes] | None = None
    """The payers' addresses. The zero address matches issuances."""
    payees: frozenset[bytes] | None = None
    """The payees' addresses. The zero address matches redemptions."""


class LedgerReader(Directory, Protocol):
    """A consistent, read-only snapshot of the ledger."""

    @property
    def height(self) -> int:
        """The height of the latest block."""
        ...

    def block(self, which: int | bytes) -> Block | None:
        """Return the block with the given height or hash, or None."""
        ...

    def list_payments_in_block(self, height: int) -> Sequence[EthereumPayment]:
        """Return the payments of a block that the caller may see, in block order."""
        ...

    def payment(self, digest: bytes) -> EthereumPayment | None:
        """Return the payment with this digest, or None if it has no final outcome."""
        ...

    def find_opening_position(self, account: bytes) -> tuple[int, int] | None:
        """Return the height and index of the transaction that opened an account.

        Returns None if there is no such transaction, as for accounts created at genesis.
        """
        ...

    def proofs(self, places: Sequence[tuple[int, int]], heights: Sequence[int]) -> bytes:
        """Return encoded proofs (`PaymentProofs`) for the requested payments and blocks.

        `places` identifies each payment by block height and index. Payments whose receipts the
        caller may not see are omitted.
        """
        ...

    def transfers(self, query: LogQuery) -> Sequence[EthereumPayment]:
        """Return the settled legs that match a query, ordered by block and log index.

        Raises `RpcError(LIMIT_EXCEEDED)` if more than `LOGS_MAX` match or too many must be scanned.
        """
        ...

    def last_scannable_height(self, first: int, last: int) -> int:
        """Return the last block that one log query can cover without scanning too many payments.

        The query (`transfers`) starts at block `first`. The result is at most `last`.
        """
        ...

    def balance_minor(self, holder: Holder, asset: str, height: int) -> int:
        """Return an account's balance after block `height`, in minor units."""
        ...

    def supply_minor(self, asset: str, height: int) -> int:
        """Return the total issued less the total redeemed up to block `height`, in minor units."""
        ...

    def find_rejection_reason(
        self, payer: Holder | None, payee: Holder, asset: str, amount_minor: int
    ) -> RejectReason | None:
        """Return the reason why the ledger would reject this payment now.

        Returns None if there is no such reason, or if the caller is not authorized to see it.
        """
        ...
