"""Tests that maintenance operations work on a ledger joined from a snapshot, and that it reports
which data it never had.
"""

import asyncio
from pathlib import Path

import pytest
from msgspec.structs import replace

from tallystick.common.errors import OperationalError
from tallystick.network.wire.ids import NodeId
from tallystick.node.core.ledger import schema
from tallystick.node.core.ledger.block_record import BLOCK_RECORD
from tallystick.node.core.ledger.ledger import _encode
from tallystick.node.maintenance.repair.procedure import RepairTarget, repair
from tallystick.node.maintenance.verify.findings import Depth
from tallystick.node.maintenance.verify.ledger_diff import StoredLedger, compare
from tallystick.node.storage.memory_store import MemoryStore
from tests.unit.node.core.epoch_network import SPARE, EpochNetwork, settle_transaction
from tests.unit.node.core.replica_network import ReplicaNetwork
from tests.unit.node.maintenance.backup.backups import verify_backup, write_backup
from tests.unit.node.maintenance.disk import read_rows, write_database
from tests.unit.node.maintenance.join.joiners import (
    IDENTICAL_TABLES,
    FakeSnapshotSources,
    assert_matches_executed_ledger,
    run_join,
    select_table,
)
from tests.unit.node.maintenance.repair.raft_network import make_raft_network
from tests.unit.node.maintenance.sample_ledgers import (
    FakePeer,
    build_populated_cluster,
    flip_byte,
    read_stored_rows,
    verify_rows,
)


@pytest.fixture(scope="module")
def replicas() -> ReplicaNetwork:
    return build_populated_cluster()


@pytest.fixture(scope="module")
def rows(replicas: ReplicaNetwork) -> dict[bytes, bytes]:
    return run_join(replicas, FakeSnapshotSources(replicas))[0].snapshot()


def test_joined_backup_verifies_only_with_snapshot_marker(
    replicas: ReplicaNetwork, rows: dict[bytes, bytes], tmp_path: Path
) -> None:
    verify_backup(replicas, write_backup(replicas, tmp_path / "backup", rows))
    incomplete_rows = {key: value for key, value in rows.items() if key != schema.COMPLETE_FROM}
    with pytest.raises(OperationalError, match="some of its transactions are missing"):
        verify_backup(replicas, write_backup(replicas, tmp_path / "without", incomplete_rows))


def test_missing_transactions_are_not_attributed_to_snapshot_join(
    replicas: ReplicaNetwork, rows: dict[bytes, bytes]
) -> None:
    """A row records the height from which blocks are complete. Below it, only transactions that
    used no id must be present.
    """
    stripped_rows = {
        **read_stored_rows(replicas),
        **{key: rows[key] for key in select_table(rows, schema.BLOCK)},
    }
    findings = verify_rows(replicas, stripped_rows, Depth.MERKLE).findings
    assert {finding.message for finding in findings} == {"some of its transactions are missing"}
    for key, value in select_table(rows, schema.BLOCK).items():
        record = BLOCK_RECORD.decode(value)
        if any(record.bodies):
            blank = replace(record, bodies=(b"",) * len(record.bodies))
            findings = verify_rows(replicas, {**rows, key: _encode(blank)}, Depth.MERKLE).findings
            assert [finding.message for finding in findings] == [
                "a transaction that used no id is missing"
            ]
            break
    else:
        pytest.fail("nothing was consumed by its body alone")


@pytest.mark.parametrize("name", [*IDENTICAL_TABLES, schema.BLOCK], ids=lambda name: name.decode())
def test_changed_row_in_any_table_is_detected(
    replicas: ReplicaNetwork, rows: dict[bytes, bytes], name: bytes
) -> None:
    for key, value in select_table(rows, name).items():
        offset = len(value) - 1 - (8 if name == schema.REJECTED else 0)
        report = verify_rows(replicas, {**rows, key: flip_byte(value, offset)}, Depth.MERKLE)
        assert report.findings, key.hex()


def test_corrupt_joined_ledger_is_repaired_from_peers(
    replicas: ReplicaNetwork, rows: dict[bytes, bytes], tmp_path: Path
) -> None:
    key = max(select_table(rows, schema.BLOCK))
    folder = write_database(tmp_path, {**rows, key: flip_byte(rows[key], 40)})
    node = RepairTarget(folder, replicas.genesis, is_validator=False)
    with pytest.raises(OperationalError, match=r"BELOW_SNAPSHOT.*--from-snapshot"):
        asyncio.run(repair(node, None, check_vote=replicas.keys.verify))
    result = asyncio.run(
        repair(node, FakePeer(replicas).request_blocks, check_vote=replicas.keys.verify)
    )
    assert result.fetched_heights == set(range(1, result.height + 1))
    repaired_rows = read_rows(folder)
    assert schema.COMPLETE_FROM not in repaired_rows
    assert verify_rows(replicas, repaired_rows, Depth.EXECUTE).findings == ()


def test_joined_ledger_equals_fully_executed_ledger(
    replicas: ReplicaNetwork, rows: dict[bytes, bytes]
) -> None:
    joined_ledger, executed_ledger = (
        StoredLedger("joined", MemoryStore(rows)),
        StoredLedger("whole", MemoryStore(read_stored_rows(replicas))),
    )
    assert compare(joined_ledger, executed_ledger, replicas.genesis).kind == "same"
    key = max(select_table(rows, schema.ACCOUNT))
    corrupt_ledger = StoredLedger("joined", MemoryStore({**rows, key: flip_byte(rows[key], 30)}))
    assert compare(corrupt_ledger, executed_ledger, replicas.genesis).kind == "rows"


@pytest.mark.parametrize("engine", ["pbft", "raft"])
def test_spare_joins_with_empty_disk_and_votes(engine: str) -> None:
    """The bank joins twice: in the genesis epoch, and again after the validator set has changed."""
    network = EpochNetwork(running=(0, 1, 2, 3)) if engine == "pbft" else make_raft_network()
    network.crash(SPARE)
    settle_transaction(network, 0, network.issue())
    for node in (0, 2, 3):
        settle_transaction(network, node, network.pay())
    store, _ = run_join(network, FakeSnapshotSources(network))
    network.get_node(SPARE).store = MemoryStore(store.snapshot())
    network.start(SPARE)
    network.run_until_idle()
    settle_transaction(network, 2, network.build_spare_activation())
    network.advance_time(3_000)
    assert network.get_replica(SPARE).is_voter
    assert network.get_replica(SPARE).ledger.blocks.complete_from_height > 1
    network.crash(1)
    network.crash(3)  # all three remaining validators are needed for a quorum
    for node in (0, 2, SPARE):
        settle_transaction(network, node, network.pay())
    network.advance_time(3_000)
    assert network.is_in_sync()
    assert all(box.halted is None for box in network.nodes.values())

    store, fetcher = run_join(network, FakeSnapshotSources(network, (0, 2, SPARE)))
    assert fetcher.dropped_peers == {}
    assert_matches_executed_ledger(network, store)
    report = verify_rows(network, store.snapshot(), Depth.MERKLE)
    assert report.findings == ()
    assert select_table(store.snapshot(), schema.EPOCH) != {}


def test_source_that_sends_forged_validator_set_is_dropped() -> None:
    network = EpochNetwork(running=(0, 1, 2, 3))
    settle_transaction(network, 0, network.issue())
    network.start(SPARE)
    settle_transaction(network, 2, network.build_spare_activation())
    network.advance_time(500)
    settle_transaction(network, 0, network.pay())

    def drop_last_validator(_: object, response: object) -> object:
        membership = getattr(response, "opens", None)
        if membership is None:
            return response
        return replace(response, opens=replace(membership, members=membership.members[:-1]))  # type: ignore[type-var]

    sources = FakeSnapshotSources(network, (0, 2, 3))
    for peer in (2, 3):
        sources.tamperers[NodeId(peer)] = drop_last_validator  # type: ignore[assignment]
    store, fetcher = run_join(network, sources)
    assert_matches_executed_ledger(network, store)
    assert set(fetcher.dropped_peers) <= {NodeId(2), NodeId(3)}
    assert fetcher.dropped_peers
    assert all(
        "the validator set does not match the digest in the block" in reason
        for reason in fetcher.dropped_peers.values()
    )
