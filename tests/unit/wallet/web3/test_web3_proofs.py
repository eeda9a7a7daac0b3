"""The web3 provider never reports an unproven payment when nodes are down, or a held payment as
failed.
"""

from typing import Any

import pytest

from tallystick.network.ethereum.erc20 import AssetRegistry
from tallystick.network.proofs.receipt_batches import PAYMENT_PROOFS, pack_proofs
from tallystick.network.proofs.receipts import Receipt
from tallystick.wallet.client import Wallet
from tallystick.wallet.errors import Unreachable, Untrusted
from tallystick.wallet.web3.address_owners import AddressVerifier
from tallystick.wallet.web3.verified_reads import VerifiedReads
from tests.unit.wallet.fake_cluster import LONG_TIMEOUTS, FakeCluster, fake_cluster
from tests.unit.wallet.fake_node import queue_all, settle_all

__all__ = ["fake_cluster"]  # pytest fixture


class FakeBooks:
    """A fake books service that reports a payment as final, with or without proof."""

    def __init__(self, receipt: Receipt, payee: bytes, has_proof: bool) -> None:
        outcome = receipt.outcome
        self.hash = "0x" + outcome.digest.hex()
        document = {
            "transactionHash": self.hash,
            "blockNumber": hex(outcome.height),
            "transactionIndex": hex(outcome.index),
            "from": "0x" + outcome.account.hex(),
            "logs": [{"topics": [None, None, "0x" + payee.rjust(32, b"\0").hex()]}],
        }
        proofs = PAYMENT_PROOFS.encode(pack_proofs([receipt] if has_proof else []))
        self.says = {
            "eth_getTransactionReceipt": document,
            "tallystick_proofs": "0x" + proofs.hex(),
        }

    async def call_method(self, method: str, params: Any, **_: Any) -> Any:
        return self.says[method]


async def fetch_receipt(fake_cluster: FakeCluster, wallet: Wallet, has_proof: bool) -> Any:
    (receipt,) = fake_cluster.ledger.receipts.values()
    books: Any = FakeBooks(receipt, fake_cluster.creditor, has_proof)
    reads = VerifiedReads(
        wallet, books, AddressVerifier(wallet, books), AssetRegistry(fake_cluster.network.genesis)
    )
    return await reads.get_receipt([books.hash])


async def test_only_proven_receipt_is_returned_while_nodes_are_down(
    fake_cluster: FakeCluster,
) -> None:
    wallet = await fake_cluster.start(settle_all, timeouts=LONG_TIMEOUTS)
    await wallet.pay(fake_cluster.creditor, "4.00", "USD")
    await fake_cluster.nodes[0].stop()
    assert (await fetch_receipt(fake_cluster, wallet, has_proof=True))["status"] == "0x1"
    with pytest.raises(Unreachable):
        await fetch_receipt(fake_cluster, wallet, has_proof=False)


async def test_held_payment_is_not_reported_as_failed(fake_cluster: FakeCluster) -> None:
    wallet = await fake_cluster.start(queue_all, timeouts=LONG_TIMEOUTS)
    await wallet.pay(fake_cluster.creditor, "4.00", "USD", wait="accepted")
    with pytest.raises(Untrusted, match="held payment as final"):
        await fetch_receipt(fake_cluster, wallet, has_proof=True)
