"""`Wallet.level` never invents a level when the nodes report no status."""

import pytest

from tallystick.network.proofs.validator_set import MemberSet
from tallystick.wallet.errors import Unreachable
from tallystick.wallet.reads.node_reader import NodeStatus
from tests.unit.wallet.fake_cluster import LONG_TIMEOUTS, fake_cluster
from tests.unit.wallet.fake_node import settle_all

__all__ = ["fake_cluster"]  # pytest fixture


@pytest.fixture
async def wallet(fake_cluster, monkeypatch):
    """A wallet that can read the validator set, although its first status requests fail."""
    wallet = await fake_cluster.start(settle_all, timeouts=LONG_TIMEOUTS)

    async def fetch_validators():
        return MemberSet.from_genesis(wallet.network.genesis)

    async def fail_status():
        return [NodeStatus("node-0", "", None, Unreachable("timed out"), None)]

    monkeypatch.setattr(wallet, "_fetch_current_validators", fetch_validators)
    monkeypatch.setattr(wallet, "status", fail_status)
    return wallet


async def test_level_comes_from_any_endpoint_that_responds(wallet, fake_cluster):
    fake_cluster.nodes[0].says = {"level": 8}
    assert (await wallet.level()).level == 8


async def test_level_raises_if_no_node_responds(wallet, fake_cluster):
    await fake_cluster.nodes[0].stop()
    with pytest.raises(Unreachable, match="No node responded"):
        await wallet.level()
