"""Tests that the certified ledger serves as Raft's snapshot, and that a replica's other Raft state
stays bounded in memory and on disk.
"""

from unittest.mock import patch

import pytest
from msgspec.structs import replace

from tallystick.consensus.raft import Raft
from tallystick.consensus.raft.state import FINAL_BLOCKS_RETAINED, RECORD
from tallystick.node.core.ledger import schema
from tests.sim.workload import build_genesis
from tests.unit.node.core import replica_network
from tests.unit.node.core.replica_network import ReplicaNetwork

BLOCKS = 3 * FINAL_BLOCKS_RETAINED


@pytest.fixture
def replicas() -> ReplicaNetwork:
    with patch.object(
        replica_network, "build_genesis", lambda *args: replace(build_genesis(*args), engine="raft")
    ):
        replicas = ReplicaNetwork()
    replicas.advance_time(3_000)
    return replicas


def settle_blocks(replicas: ReplicaNetwork, node: int, blocks: int) -> None:
    target_height = replicas.get_replica(node).ledger.height + blocks
    while replicas.get_replica(node).ledger.height < target_height:
        replicas.submit(node, replicas.issue(amount_minor=1))
        replicas.advance_time(20)


def test_log_stays_bounded_as_ledger_grows(replicas: ReplicaNetwork) -> None:
    settle_blocks(replicas, 0, BLOCKS)
    for node in range(4):
        box, engine = replicas.get_node(node), replicas.get_replica(node)._engine
        assert isinstance(engine, Raft)
        log, final_height = engine._state.log, engine._state.final_height
        in_flight = log.last_height - final_height
        assert len(log.entries) <= FINAL_BLOCKS_RETAINED + in_flight
        rows = RECORD.decode(box.store.get(schema.ENGINE) or b"").rows
        assert len(rows) == in_flight <= 2
        pending = list(box.store.scan(schema.PENDING))
        assert len(pending) <= in_flight


def test_node_behind_compacted_log_catches_up_from_ledger(replicas: ReplicaNetwork) -> None:
    """The node catches up twice in a row. It re-executes every block instead of trusting a peer's
    state.
    """
    for _ in range(2):
        missed_from = replicas.get_replica(3).ledger.height
        replicas.crash(3)
        settle_blocks(replicas, 0, BLOCKS)
        engine = replicas.get_replica(0)._engine
        assert isinstance(engine, Raft)
        assert engine._state.log.base_height > missed_from + 1
        replicas.start(3)
        replicas.advance_time(3_000)
        assert replicas.get_replica(3).ledger.height == replicas.get_replica(0).ledger.height
        assert (
            replicas.get_replica(3).ledger.state.root == replicas.get_replica(0).ledger.state.root
        )
    replicas.crash(0)
    replicas.advance_time(3_000)
    settle_blocks(replicas, 1, 2)
    assert replicas.get_replica(3).ledger.height == replicas.get_replica(1).ledger.height, (
        "a majority needs it, and has it"
    )


def test_block_stays_in_log_until_finality_is_durable(replicas: ReplicaNetwork) -> None:
    """Otherwise two validators' logs would start after a block that their ledgers lack and that the
    third never received (fabric PR 3584).
    """
    leader = next(node for node in range(4) if replicas.get_replica(node).is_leader)
    first, second, absent = (node for node in range(4) if node != leader)
    cut_links = {pair for node in range(4) for pair in ((absent, node), (node, absent))}
    replicas.cut = cut_links | {(first, second), (second, first)}
    replicas.submit(leader, replicas.issue())
    leader_ledger = replicas.get_replica(leader).ledger
    assert replicas.heights().count(leader_ledger.height) == 1, (
        "only the leader has heard all signatures"
    )
    for node in (first, second):
        replicas.get_node(node).held = []
    replicas.cut = cut_links
    replicas.advance_time(100)
    assert replicas.heights().count(leader_ledger.height) == 3
    for node in (leader, first, second):
        replicas.crash(node)
        replicas.get_node(node).held = None
    replicas.cut = set()
    for node in (first, second):
        replicas.start(node)
    replicas.advance_time(5_000)
    assert replicas.get_replica(absent).ledger.height > leader_ledger.height
    stored_hash = replicas.get_replica(absent).ledger.store.get(
        schema.height_key(schema.LINK, leader_ledger.height)
    )
    assert stored_hash == leader_ledger.link
