"""Tests that a repaired validator rejoins consensus: it remembers what it signed, catches up and
votes on new blocks.
"""

import asyncio
from pathlib import Path

import pytest

from tallystick.consensus.stall_status import Phase
from tallystick.node.core.ledger import schema
from tallystick.node.maintenance.repair.procedure import RepairTarget, repair
from tallystick.node.storage.memory_store import MemoryStore
from tests.unit.node.core.replica_network import ReplicaNetwork
from tests.unit.node.maintenance.disk import read_rows, write_database
from tests.unit.node.maintenance.join.joiners import FakeSnapshotSources, select_table
from tests.unit.node.maintenance.pruning import SHORT_VALIDITY, prune_node
from tests.unit.node.maintenance.sample_ledgers import (
    FakePeer,
    build_populated_cluster,
    read_stored_rows,
)


@pytest.mark.parametrize("height", [1, 4, 7])
def test_repaired_validator_votes_again(tmp_path: Path, height: int) -> None:
    """Any of its blocks may be lost, including the last, while the other validators continue."""
    network: ReplicaNetwork = build_populated_cluster()
    network.crash(3)
    rows = network.get_node(3).store.snapshot()
    guard = network.get_node(3).guard.read()
    for _ in range(3):
        network.submit_one(0, network.pay())
    lost_key = schema.height_key(schema.BLOCK, height)
    folder = write_database(tmp_path, {key: rows[key] for key in rows if key != lost_key})
    target = RepairTarget(folder, network.genesis, True, guard)
    result = asyncio.run(
        repair(target, FakePeer(network).request_blocks, check_vote=network.keys.verify)
    )
    assert result.height >= 7
    assert height in result.fetched_heights
    repaired_rows = read_rows(folder)
    assert repaired_rows[schema.GUARD] == rows[schema.GUARD]
    assert repaired_rows.get(schema.ENGINE) == rows.get(schema.ENGINE)

    assert_votes_again(network, repaired_rows)


def assert_votes_again(network: ReplicaNetwork, rows: dict[bytes, bytes]) -> None:
    """Start validator 3 with `rows` and assert that payments settle with its vote."""
    network.get_node(3).store = MemoryStore(rows)
    network.start(3)
    network.run_until_idle()
    network.crash(1)  # a quorum now requires the repaired validator
    network.sent.clear()
    for _ in range(2):
        token = network.submit(0, network.pay(valid_until_ms=network.now_ms + 15_000))
        for _ in range(20):
            if token in network.replies:
                break
            network.advance_time(500)
        assert network.replies[token][0].state == "final"
    assert network.sent_consensus_messages(3)
    assert all(box.halted is None for box in network.nodes.values())
    network.advance_time(1_000)
    assert len({network.get_replica(node).ledger.state.root for node in (0, 2, 3)}) == 1


@pytest.mark.parametrize("why", ["it was away for too long", "its disk is damaged"])
def test_repair_from_snapshot_keeps_double_sign_guard(tmp_path: Path, why: str) -> None:
    network = build_populated_cluster(SHORT_VALIDITY)
    if why == "it was away for too long":
        network.crash(3)
    network.advance_time(430_000)
    assert (
        network.submit_one(0, network.pay(valid_until_ms=network.now_ms + 5_000)).state == "final"
    )
    for peer in (0, 1, 2):
        prune_node(network, peer, tmp_path)
    if why == "its disk is damaged":
        prune_node(network, 3, tmp_path)
        rows = read_stored_rows(network, 3)
        del rows[max(select_table(rows, schema.ACCOUNT))]
        network.crash(3)
    else:
        network.start(3)
        network.advance_time(10_000)
        waiting = network.get_replica(3).status().waiting
        assert (waiting.phase, "--from-snapshot" in waiting.unblocks) == (Phase.PEOPLE, True)
        rows = read_stored_rows(network, 3)
        network.crash(3)
    guard = network.get_node(3).guard.read()
    folder = write_database(tmp_path / "data", rows)
    target = RepairTarget(folder, network.genesis, True, guard)
    result = asyncio.run(
        repair(
            target,
            FakePeer(network).request_blocks,
            check_vote=network.keys.verify,
            sources=FakeSnapshotSources(network),
            snapshot=why == "it was away for too long",
        )
    )
    assert result.height == network.get_replica(0).ledger.height
    repaired_rows = read_rows(folder)
    assert repaired_rows[schema.GUARD] == rows[schema.GUARD]
    assert_votes_again(network, repaired_rows)
