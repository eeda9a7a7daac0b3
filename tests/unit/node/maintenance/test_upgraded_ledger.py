"""Tests that verify, re-execute, join, repair and compare work on a ledger after a protocol
upgrade.
"""

import asyncio
from pathlib import Path

import pytest

from tallystick.common.errors import OperationalError
from tallystick.contracts.protocol_levels import LEVEL, LEVEL_KEY, NEWEST, LevelRecord
from tallystick.node.core.ledger import schema
from tallystick.node.core.ledger.ledger import Ledger
from tallystick.node.maintenance.repair.procedure import RepairTarget, repair
from tallystick.node.maintenance.verify.findings import Depth
from tallystick.node.maintenance.verify.procedure import verify
from tallystick.node.storage.memory_store import MemoryStore
from tests.unit.node.core.upgrade_cluster import UpgradeCluster
from tests.unit.node.maintenance.disk import read_rows, write_database
from tests.unit.node.maintenance.join.joiners import (
    FakeSnapshotSources,
    assert_matches_executed_ledger,
    run_join,
)
from tests.unit.node.maintenance.sample_ledgers import FakePeer

FUTURE_RECORD = LEVEL.encode(LevelRecord(1, NEWEST + 1))


@pytest.fixture(scope="module")
def cluster() -> UpgradeCluster:
    cluster = UpgradeCluster()
    assert cluster.measure_finality_ms(cluster.submit(0, cluster.pay())) is not None
    assert cluster.measure_finality_ms(cluster.submit(0, cluster.build_upgrade())) is not None
    for node in range(4):
        assert cluster.measure_finality_ms(cluster.submit(node, cluster.pay())) is not None
    cluster.advance_time(500)
    return cluster


def read_node_rows(cluster: UpgradeCluster, node: int = 0) -> dict[bytes, bytes]:
    return cluster.get_node(node).store.snapshot()


@pytest.mark.parametrize("level", list(Depth))
def test_upgraded_ledger_verifies_at_every_depth(cluster: UpgradeCluster, level: Depth) -> None:
    report = verify(
        MemoryStore(read_node_rows(cluster)), cluster.genesis, level, check_vote=cluster.keys.verify
    )
    assert report.findings == ()


def test_node_joined_from_snapshot_has_same_level(cluster: UpgradeCluster) -> None:
    store, _ = run_join(cluster, FakeSnapshotSources(cluster))
    assert_matches_executed_ledger(cluster, store)
    assert Ledger(cluster.genesis, store).state.record(LEVEL_KEY) is not None


@pytest.mark.parametrize(
    "record", [LEVEL.encode(LevelRecord(1, 2)) + b"x", FUTURE_RECORD], ids=["invalid", "future"]
)
def test_repair_reexecutes_protocol_upgrade(
    cluster: UpgradeCluster, tmp_path: Path, record
) -> None:
    rows = read_node_rows(cluster, 3)
    damaged_rows = {**rows, schema.RECORD + LEVEL_KEY: record}
    directory = write_database(tmp_path, damaged_rows)
    target = RepairTarget(directory, cluster.genesis, True, cluster.get_node(3).guard.read())
    asyncio.run(repair(target, FakePeer(cluster, 1).request_blocks, check_vote=cluster.keys.verify))
    assert read_rows(directory)[schema.RECORD + LEVEL_KEY] == rows[schema.RECORD + LEVEL_KEY]


def test_ledger_at_unknown_level_is_refused(cluster: UpgradeCluster, monkeypatch) -> None:
    monkeypatch.setattr("tallystick.node.core.ledger.state_loader.NEWEST", 1)
    with pytest.raises(OperationalError, match="install a newer release"):
        Ledger(cluster.genesis, MemoryStore(read_node_rows(cluster)))


def test_unknown_level_that_is_not_certified_is_damage(cluster: UpgradeCluster) -> None:
    rows = {**read_node_rows(cluster), schema.RECORD + LEVEL_KEY: FUTURE_RECORD}
    with pytest.raises(OperationalError, match="the stored ledger is damaged"):
        Ledger(cluster.genesis, MemoryStore(rows))
