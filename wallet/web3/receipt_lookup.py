"""Fetches and verifies proofs of payments and blocks, in batches where possible.

The proofs give each payment's digest, position, accounts, amount, asset and outcome as signed by a
quorum. `VerifiedReads` turns them into JSON-RPC results, and `AddressVerifier` verifies the
addresses.
"""

from collections.abc import Collection, Iterator, Sequence
from typing import TYPE_CHECKING, Any, TypeAlias

from tallystick.network.ethereum.errors import RpcError
from tallystick.network.ethereum.hex_encoding import parse_data
from tallystick.network.ethereum.ledger_port import Block
from tallystick.network.proofs.receipt_batches import BATCH_SIZE_MAX
from tallystick.network.wire.blocks import compute_link
from tallystick.wallet.core.outcomes import ReceiptOutcome
from tallystick.wallet.errors import Untrusted
from tallystick.wallet.reads.token_rights import can_read_ledger

if TYPE_CHECKING:
    from tallystick.wallet.client import Wallet
    from tallystick.wallet.web3.books_rpc import EthereumBooks

Place: TypeAlias = tuple[int, int]
"""A position on the ledger: (block height, index in the block)."""


class Proofs:
    """Fetches and verifies payment and block proofs from the books service, for one wallet."""

    def __init__(self, wallet: "Wallet", books: "EthereumBooks") -> None:
        self._wallet = wallet
        self._books = books
        self._reads_nodes: bool | None = None

    async def fetch_outcomes(
        self, positions: Collection[Place]
    ) -> "dict[Place, ReceiptOutcome] | None":
        """Return the verified outcome of the payment at each ledger position. Return None if the
        access token may not read receipts, as with a customer app's token.

        Raises `Untrusted` if a proof is missing.
        """
        outcomes: dict[Place, ReceiptOutcome] = {}
        unique_positions = sorted(set(positions))
        for batch in _split_into_batches(unique_positions, BATCH_SIZE_MAX):
            outcomes |= await self._fetch_batch(batch)
        if len(outcomes) == len(unique_positions):
            return outcomes
        if outcomes or await self._can_read_receipts():
            raise Untrusted("the books service reported a payment but returned no proof of it")
        return None

    async def fetch_blocks(self, heights: Collection[int]) -> dict[int, Block]:
        """Return the certified blocks that exist at these heights."""
        blocks: dict[int, Block] = {}
        checker = self._wallet.checker
        for batch in _split_into_batches(sorted(set(heights)), BATCH_SIZE_MAX):
            encoded_proofs = await self._fetch_encoded_proofs([], batch)
            for proof in await checker.run(checker.blocks, "the books service", encoded_proofs):
                header = proof.header
                block_hash = compute_link(header, proof.result)
                blocks[header.height] = Block(
                    header.height, block_hash, header.parent_link, header.time_ms
                )
        return blocks

    async def _fetch_batch(self, positions: Sequence[Place]) -> "dict[Place, ReceiptOutcome]":
        encoded_proofs = await self._fetch_encoded_proofs(positions, [])
        checker = self._wallet.checker
        outcomes = await checker.run(checker.payments, "the books service", encoded_proofs)
        return {
            _outcome_position(outcome): outcome
            for outcome in outcomes
            if _outcome_position(outcome) in positions
        }

    async def _fetch_encoded_proofs(
        self, positions: Sequence[Place], heights: Sequence[int]
    ) -> bytes:
        """Fetch the encoded proofs for the given payments and blocks from the books service."""
        result = await self._books.call_method("tallystick_proofs", [positions, heights])
        try:
            return parse_data(result, "proofs")
        except RpcError:
            raise Untrusted(
                "the books service returned proofs that are not valid hex data"
            ) from None

    async def _can_read_receipts(self) -> bool:
        """Return whether the nodes allow this access token to read the ledger. If they do, the
        books service has no valid reason to withhold receipts.

        Raise `Unreachable` if too few nodes respond.
        """
        if self._reads_nodes is None:
            self._reads_nodes = await can_read_ledger(self._wallet.endpoints, self._wallet.checker)
        return self._reads_nodes


def _outcome_position(outcome: ReceiptOutcome) -> Place:
    receipt = outcome.receipt
    return (0, 0) if receipt is None else (receipt.outcome.height, receipt.outcome.index)


def _split_into_batches(items: Sequence[Any], size: int) -> Iterator[Sequence[Any]]:
    for start in range(0, len(items), size):
        yield items[start : start + size]
