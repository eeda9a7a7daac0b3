"""The web3 provider never reports an unproven payment when nodes are down, or a held payment as
failed.
"""

from typing import Any

import pytest

from tallystick.network.ethereum.erc20 import Assets
from tallystick.network.proofs.receipt_batches import PAYMENT_PROOFS, proofs_of
from tallystick.network.proofs.receipts import Receipt
from tallystick.wallet.client import Wallet
from tallystick.wallet.errors import Unreachable, Untrusted
from tallystick.wallet.web3.address_owners import AddressVerifier
from tallystick.wallet.web3.verified_reads import ProvenReads
from tests.unit.wallet.fake_node import queueing, settling
from tests.unit.wallet.test_client import World, world
from tests.unit.wallet.test_used_ids import CALM

__all__ = ["world"]  # pytest fixture


class Books:
    """A fake books service that reports a payment as final, with or without proof."""

    def __init__(self, receipt: Receipt, payee: bytes, proves: bool) -> None:
        outcome = receipt.outcome
        self.hash = "0x" + outcome.digest.hex()
        told = {
            "transactionHash": self.hash,
            "blockNumber": hex(outcome.height),
            "transactionIndex": hex(outcome.index),
            "from": "0x" + outcome.account.hex(),
            "logs": [{"topics": [None, None, "0x" + payee.rjust(32, b"\0").hex()]}],
        }
        proofs = PAYMENT_PROOFS.encode(proofs_of([receipt] if proves else []))
        self.says = {"eth_getTransactionReceipt": told, "tallystick_proofs": "0x" + proofs.hex()}

    async def ask(self, method: str, params: Any, **_: Any) -> Any:
        return self.says[method]


async def receipt_told(world: World, wallet: Wallet, proves: bool) -> Any:
    (receipt,) = world.ledger.receipts.values()
    books: Any = Books(receipt, world.creditor, proves)
    reads = ProvenReads(
        wallet, books, AddressVerifier(wallet, books), Assets(world.network.genesis)
    )
    return await reads.receipt([books.hash])


async def test_while_nodes_are_away_only_a_proven_payment_is_told(world: World) -> None:
    wallet = await world.start(settling, patience=CALM)
    await wallet.pay(world.creditor, "4.00", "USD")
    await world.nodes[0].stop()
    assert (await receipt_told(world, wallet, proves=True))["status"] == "0x1"
    with pytest.raises(Unreachable):
        await receipt_told(world, wallet, proves=False)


async def test_a_payment_that_waits_is_not_told_as_failed(world: World) -> None:
    wallet = await world.start(queueing, patience=CALM)
    await wallet.pay(world.creditor, "4.00", "USD", wait="accepted")
    with pytest.raises(Untrusted, match="held payment as final"):
        await receipt_told(world, wallet, proves=True)
