"""Four fake nodes with a wallet connected to them, and timeouts for tests."""

import dataclasses
from collections.abc import AsyncIterator
from pathlib import Path
from typing import Any

import pytest

from tallystick.network.wire.ids import PaymentId
from tallystick.network.wire.reason_codes import RejectReason
from tallystick.network.wire.transactions.codec import body_id, decode
from tallystick.wallet.client import Wallet
from tallystick.wallet.transport.endpoints import Timeouts
from tallystick.wallet.transport.network_file import NetworkFile
from tests.unit.wallet.fake_node import FakeLedger, FakeNode, NodeBehavior, settle_all
from tests.unit.wallet.networks import NOW_MS, SmallNetwork, small_network

SHORT_TIMEOUTS = Timeouts(
    connect_s=1.0,
    attempt_s=0.2,
    bulk_s=0.5,
    answer_s=0.2,
    pause_s=0.01,
    pause_s_max=0.02,
    rest_s=0.05,
    rest_s_max=0.1,
    unreachable_s=0.3,
    after_deadline_s=0.5,
)


class FakeCluster:
    """Four fake nodes that share one ledger, and a wallet for bank A."""

    def __init__(self, network: SmallNetwork, folder: Path) -> None:
        self.network = network
        self.ledger = FakeLedger(network)
        self.folder = folder
        self.nodes: list[FakeNode] = []
        self.wallets: list[Wallet] = []
        self.now_ms = NOW_MS

    async def start(self, *behaviors: NodeBehavior, timeouts: Timeouts = SHORT_TIMEOUTS) -> Wallet:
        """Start one fake validator per behaviour, in genesis order, and return a wallet connected
        to them.
        """
        entries = []
        for index, behavior in enumerate(behaviors):
            node = FakeNode(f"node-{index}", self.ledger, behavior, index)
            entries.append(await node.start(self.folder))
            self.nodes.append(node)
        file = NetworkFile("small", self.network.genesis, tuple(entries))
        wallet = Wallet(
            file,
            self.network.signers[1],
            token="t0ken",
            timeouts=timeouts,
            now_ms=lambda: self.now_ms,
        )
        # The fake validators' TLS keys are generated here and are not in genesis, so pin them in
        # the checker.
        wallet.checker._member_pins = {entry.pin for entry in entries}
        self.wallets.append(wallet)
        return wallet

    async def stop(self) -> None:
        for wallet in self.wallets:
            await wallet.close()
        for node in self.nodes:
            await node.stop()

    @property
    def submitted(self) -> list[bytes]:
        return [raw for node in self.nodes for raw in node.asked]

    @property
    def creditor(self) -> Any:
        return self.network.accounts[2]


@pytest.fixture
async def fake_cluster(tmp_path: Path) -> AsyncIterator[FakeCluster]:
    fake_cluster = FakeCluster(small_network(), tmp_path)
    yield fake_cluster
    await fake_cluster.stop()


def make_transfer(wallet: Wallet, fake_cluster: FakeCluster, number: int = 0) -> Any:
    from tallystick.wallet.core import tx_builder

    return tx_builder.transfer(
        wallet.terms,
        account=wallet.account,
        creditor=fake_cluster.creditor,
        amount="4.00",
        asset="USD",
        id=PaymentId(number.to_bytes(32, "big")),
        now_ms=fake_cluster.now_ms,
        valid_for_ms=10_000,
    )


def reject_reused_ids(node: FakeNode, raws: list[bytes]) -> Any:
    """Reject a second digest under a used id, as the real ledger does."""
    for raw in raws:
        if body_id(raw) not in node.ledger.receipts:
            is_taken = any(
                receipt.outcome.id == decode(raw).id for receipt in node.ledger.receipts.values()
            )
            node.ledger.add_block([raw], RejectReason.ID_TAKEN if is_taken else None)
    return settle_all(node, raws)


LONG_TIMEOUTS = dataclasses.replace(SHORT_TIMEOUTS, answer_s=30.0)
"""Timeouts long enough that no response is missed on a busy machine."""
