"""Fetches and verifies proofs of payments and blocks, in batches where possible.

The proofs give each payment's digest, position, accounts, amount, asset and outcome as signed by a
quorum. `ProvenReads` turns them into JSON-RPC results, and `AddressVerifier` verifies the
addresses.
"""

import asyncio
from collections.abc import Collection, Iterator, Sequence
from typing import TYPE_CHECKING, Any, Final, TypeAlias

from tallystick.network.ethereum.errors import NO_METHOD, RpcError
from tallystick.network.ethereum.hex_encoding import data_from
from tallystick.network.ethereum.ledger_port import Block
from tallystick.network.proofs.receipt_batches import AT_ONCE_MAX
from tallystick.network.wire.blocks import link_of
from tallystick.wallet.errors import Denied, NotFound, Untrusted
from tallystick.wallet.reads.token_rights import reads_the_ledger
from tallystick.wallet.transport.responses import read_json

if TYPE_CHECKING:
    from tallystick.wallet.client import Wallet
    from tallystick.wallet.core.outcomes import ReceiptOutcome
    from tallystick.wallet.web3.books_rpc import EthereumBooks

Place: TypeAlias = tuple[int, int]
"""A position on the ledger: (block height, index in the block)."""
AT_A_TIME: Final = 16
"""Maximum number of individual receipts to fetch concurrently."""


class Proofs:
    """Fetches and verifies payment and block proofs from the books service, for one wallet."""

    def __init__(self, wallet: "Wallet", books: "EthereumBooks") -> None:
        self._wallet = wallet
        self._books = books
        self.can_prove_blocks = True
        """False if the books service is an older release that serves only individual receipts."""
        self._reads_nodes: bool | None = None

    async def payments(self, places: Collection[Place]) -> "dict[Place, ReceiptOutcome] | None":
        """Return the verified outcome of the payment at each ledger position. Return None if the
        access token may not read receipts, as with a customer app's token.

        Raises `Untrusted` if a proof is missing.
        """
        found: dict[Place, ReceiptOutcome] = {}
        wanted = sorted(set(places))
        for some in _parts(wanted, AT_ONCE_MAX):
            found |= await self._some(some)
        if len(found) == len(wanted):
            return found
        if found or await self._sees_receipts():
            raise Untrusted("the books service reported a payment but returned no proof of it")
        return None

    async def blocks(self, heights: Collection[int]) -> dict[int, Block]:
        """Return the certified blocks that exist at these heights. The result is empty if the books
        service is too old to prove blocks.
        """
        found: dict[int, Block] = {}
        for some in _parts(sorted(set(heights)), AT_ONCE_MAX):
            told = await self._told([], some)
            if told is not None:
                for each in self._wallet.checker.blocks("the books service", told):
                    header = each.header
                    link = link_of(header, each.result)
                    found[header.height] = Block(
                        header.height, link, header.parent_link, header.time_ms
                    )
        return found

    async def _some(self, places: Sequence[Place]) -> "dict[Place, ReceiptOutcome]":
        told = await self._told(places, [])
        if told is None:
            return await self._one_by_one(places)
        outcomes = self._wallet.checker.payments("the books service", told)
        return {_place(each): each for each in outcomes if _place(each) in places}

    async def _told(self, places: Sequence[Place], heights: Sequence[int]) -> bytes | None:
        """Fetch the encoded proofs for the given payments and blocks from the books service. Return
        None if the service runs an older release that cannot provide them.
        """
        if not self.can_prove_blocks:
            return None
        try:
            told = await self._books.ask("tallystick_proofs", [places, heights])
        except RpcError as error:
            if error.code != NO_METHOD:
                raise
            self.can_prove_blocks = False
            return None
        try:
            return data_from(told, "proofs")
        except RpcError:
            raise Untrusted(
                "the books service returned proofs that are not valid hex data"
            ) from None

    async def _one_by_one(self, places: Sequence[Place]) -> "dict[Place, ReceiptOutcome]":
        found: dict[Place, ReceiptOutcome] = {}
        for some in _parts(places, AT_A_TIME):
            for each in await asyncio.gather(*map(self._one, some)):
                if each is not None:
                    found[_place(each)] = each
        return found

    async def _one(self, place: Place) -> "ReceiptOutcome | None":
        try:
            answer = await self._books.get(f"/v1/receipts/{place[0]}-{place[1]}")
            document = read_json(answer, dict[str, Any])
        except (Denied, NotFound):
            return None
        outcome = self._wallet.checker.receipt_of_place(answer.node, document)
        if _place(outcome) != place:
            raise Untrusted(
                "the books service returned a receipt for another position in the ledger than the "
                "one requested"
            )
        return outcome

    async def _sees_receipts(self) -> bool:
        """Return whether the nodes allow this access token to read the ledger. If they do, the
        books service has no valid reason to withhold receipts.

        Raise `Unreachable` if too few nodes respond.
        """
        if self._reads_nodes is None:
            self._reads_nodes = await reads_the_ledger(self._wallet.endpoints, self._wallet.checker)
        return self._reads_nodes


def _place(outcome: "ReceiptOutcome") -> Place:
    receipt = outcome.receipt
    return (0, 0) if receipt is None else (receipt.outcome.height, receipt.outcome.index)


def _parts(all_: Sequence[Any], size: int) -> Iterator[Sequence[Any]]:
    for begin in range(0, len(all_), size):
        yield all_[begin : begin + size]
