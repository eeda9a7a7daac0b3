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
from tests.unit.node.core import lab as bench
from tests.unit.node.core.lab import ReplicaNetwork

BLOCKS = 3 * FINAL_BLOCKS_RETAINED


@pytest.fixture
def lab() -> ReplicaNetwork:
    with patch.object(
        bench, "build_genesis", lambda *args: replace(build_genesis(*args), engine="raft")
    ):
        lab = ReplicaNetwork()
    lab.advance_time(3_000)
    return lab


def settle_blocks(lab: ReplicaNetwork, node: int, blocks: int) -> None:
    target_height = lab.get_replica(node).ledger.height + blocks
    while lab.get_replica(node).ledger.height < target_height:
        lab.submit(node, lab.issue(amount_minor=1))
        lab.advance_time(20)


def test_log_stays_bounded_as_ledger_grows(lab: ReplicaNetwork) -> None:
    settle_blocks(lab, 0, BLOCKS)
    for node in range(4):
        box, engine = lab.get_node(node), lab.get_replica(node)._engine
        assert isinstance(engine, Raft)
        log, final_height = engine._state.log, engine._state.final_height
        in_flight = log.last_height - final_height
        assert len(log.entries) <= FINAL_BLOCKS_RETAINED + in_flight
        rows = RECORD.decode(box.store.get(schema.ENGINE) or b"").rows
        assert len(rows) == in_flight <= 2
        pending = list(box.store.scan(schema.PENDING))
        assert len(pending) <= in_flight


def test_node_behind_compacted_log_catches_up_from_ledger(lab: ReplicaNetwork) -> None:
    """The node catches up twice in a row. It re-executes every block instead of trusting a peer's
    state.
    """
    for _ in range(2):
        missed_from = lab.get_replica(3).ledger.height
        lab.crash(3)
        settle_blocks(lab, 0, BLOCKS)
        engine = lab.get_replica(0)._engine
        assert isinstance(engine, Raft)
        assert engine._state.log.base_height > missed_from + 1
        lab.start(3)
        lab.advance_time(3_000)
        assert lab.get_replica(3).ledger.height == lab.get_replica(0).ledger.height
        assert lab.get_replica(3).ledger.state.root == lab.get_replica(0).ledger.state.root
    lab.crash(0)
    lab.advance_time(3_000)
    settle_blocks(lab, 1, 2)
    assert lab.get_replica(3).ledger.height == lab.get_replica(1).ledger.height, (
        "a majority needs it, and has it"
    )


def test_block_stays_in_log_until_finality_is_durable(lab: ReplicaNetwork) -> None:
    """Otherwise two validators' logs would start after a block that their ledgers lack and that the
    third never received (fabric PR 3584).
    """
    leader = next(node for node in range(4) if lab.get_replica(node).is_leader)
    first, second, absent = (node for node in range(4) if node != leader)
    cut_links = {pair for node in range(4) for pair in ((absent, node), (node, absent))}
    lab.cut = cut_links | {(first, second), (second, first)}
    lab.submit(leader, lab.issue())
    leader_ledger = lab.get_replica(leader).ledger
    assert lab.heights().count(leader_ledger.height) == 1, (
        "only the leader has heard all signatures"
    )
    for node in (first, second):
        lab.get_node(node).held = []
    lab.cut = cut_links
    lab.advance_time(100)
    assert lab.heights().count(leader_ledger.height) == 3
    for node in (leader, first, second):
        lab.crash(node)
        lab.get_node(node).held = None
    lab.cut = set()
    for node in (first, second):
        lab.start(node)
    lab.advance_time(5_000)
    assert lab.get_replica(absent).ledger.height > leader_ledger.height
    stored_hash = lab.get_replica(absent).ledger.store.get(
        schema.height_key(schema.LINK, leader_ledger.height)
    )
    assert stored_hash == leader_ledger.link
