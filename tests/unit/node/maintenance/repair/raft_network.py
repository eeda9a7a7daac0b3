"""A Raft test network for repair tests."""

from unittest.mock import patch

from msgspec.structs import replace

from tallystick.network.wire.genesis import Genesis
from tests.sim.crypto import VoteKeys
from tests.sim.plan import Plan
from tests.sim.workload import build_genesis
from tests.unit.node.core import epoch_network
from tests.unit.node.core.epoch_network import SPARE, EpochNetwork


def make_raft_network() -> EpochNetwork:
    def raft_genesis(plan: Plan, keys: VoteKeys) -> Genesis:
        return replace(build_genesis(plan, keys), engine="raft")

    with patch.object(epoch_network, "build_genesis", raft_genesis):
        network = EpochNetwork(running=(0, 1, 2, 3, SPARE))
    network.advance_time(3_000)
    return network
