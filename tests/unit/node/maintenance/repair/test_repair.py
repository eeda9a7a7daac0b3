"""Tests that corruption on a real disk is detected and repaired from certified blocks. If the
node's own consensus records are damaged, the repair is refused.
"""

import asyncio
import os
from pathlib import Path

import pytest
from msgspec.structs import replace

from tallystick.common.errors import InvariantError, OperationalError
from tallystick.consensus.accountability.double_sign_guard import GUARD_RECORD
from tallystick.contracts.protocol_levels import NEWEST
from tallystick.network.wire.transactions.codec import body_id
from tallystick.network.wire.vote_signing import batch_digest
from tallystick.node.core.ledger import schema
from tallystick.node.core.ledger.block_data import BLOCK_DATA
from tallystick.node.core.ledger.block_record import BLOCK_RECORD
from tallystick.node.core.ledger.ledger import Ledger, _encode
from tallystick.node.core.ledger.state_loader import check_network
from tallystick.node.core.messages import Blocks
from tallystick.node.maintenance import data_folder as folder_module
from tallystick.node.maintenance.atomic_swap import StagingFolder, find_unfinished_operation
from tallystick.node.maintenance.data_folder import DataFolder
from tallystick.node.maintenance.repair.procedure import RepairResult, RepairTarget, repair
from tallystick.node.maintenance.repair.rebuild import FetchPeerBlocks, LedgerRebuilder
from tallystick.node.maintenance.repair.safety_state import VoteRecordLost, recover_commitments
from tallystick.node.storage.leveldb import LevelStore
from tallystick.node.storage.memory_store import MemoryStore
from tests.unit.node.core.replica_network import ReplicaNetwork
from tests.unit.node.maintenance.disk import corrupt_value, flip_bits, read_rows, write_database
from tests.unit.node.maintenance.sample_ledgers import (
    DERIVED_TABLES,
    FakePeer,
    build_populated_cluster,
    flip_byte,
    read_stored_rows,
)


@pytest.fixture(scope="module")
def replicas() -> ReplicaNetwork:
    return build_populated_cluster()


@pytest.fixture
def rows(replicas: ReplicaNetwork) -> dict[bytes, bytes]:
    return read_stored_rows(replicas)


def run_repair(
    network: ReplicaNetwork,
    folder: Path,
    fetch_blocks: FetchPeerBlocks | None,
    rebuild: bool = False,
    give_up_held: bool = False,
) -> RepairResult:
    target = RepairTarget(folder, network.genesis, True, network.get_node(0).guard.read())
    return asyncio.run(
        repair(
            target,
            fetch_blocks,
            rebuild=rebuild,
            give_up_held=give_up_held,
            check_vote=network.keys.verify,
        )
    )


def block_key(height: int) -> bytes:
    return schema.height_key(schema.BLOCK, height)


def assert_same_ledger(network: ReplicaNetwork, folder: Path, rows: dict[bytes, bytes]) -> None:
    """Assert that the ledger matches `rows`, ignoring certificates, because a block from a peer may
    carry a later block's certificate.
    """
    assert find_unfinished_operation(folder) is None
    assert {key: strip_certificate(key, value) for key, value in read_rows(folder).items()} == {
        key: strip_certificate(key, value) for key, value in rows.items()
    }


def strip_certificate(key: bytes, value: bytes) -> object:
    if key[:1] != schema.BLOCK:
        return value
    record = BLOCK_RECORD.decode(value)
    return record.header, record.result, record.bodies, record.outcomes


def test_intact_ledger_is_not_rebuilt(
    replicas: ReplicaNetwork, rows: dict[bytes, bytes], tmp_path: Path
) -> None:
    folder = write_database(tmp_path, rows)
    result = run_repair(replicas, folder, None)
    assert (result.rebuilt, result.findings, result.old_ledger_folder) == (False, (), None)
    assert_same_ledger(replicas, folder, rows)


@pytest.mark.parametrize("table", DERIVED_TABLES, ids=lambda table: table.decode())
def test_flipped_bit_in_any_table_is_repaired(
    replicas: ReplicaNetwork, rows: dict[bytes, bytes], tmp_path: Path, table: bytes
) -> None:
    """LevelDB's checksum detects the flip. The affected LevelDB block is lost, but it contains none
    of this node's consensus records.
    """
    log_keys = {key for key in rows if key[:1] == b"m" or key[:1] > table}
    table_rows = {key: rows[key] for key in rows if key not in log_keys}
    folder = write_database(tmp_path, table_rows, block_bytes=1_024)
    ledger = LevelStore(folder)
    # these rows stay in the log, unaffected by the flip
    ledger.write([{key: rows[key] for key in log_keys}])
    ledger.close()
    corrupt_value(folder, rows[max(key for key in rows if key.startswith(table))])
    peer = FakePeer(replicas)
    result = run_repair(replicas, folder, peer.request_blocks)
    assert result.rebuilt
    assert result.findings
    assert result.state_root == replicas.get_replica(0).ledger.state.root
    assert result.old_ledger_folder is not None
    assert result.old_ledger_folder.is_dir()
    assert_same_ledger(replicas, folder, rows)


@pytest.mark.parametrize("table", [*DERIVED_TABLES, schema.FINAL], ids=lambda table: table.decode())
def test_repair_needs_peer_only_for_damaged_blocks(
    replicas: ReplicaNetwork, rows: dict[bytes, bytes], tmp_path: Path, table: bytes
) -> None:
    key = max(key for key in rows if key.startswith(table))
    folder = write_database(tmp_path, {**rows, key: flip_byte(rows[key], len(rows[key]) // 2)})
    peer = FakePeer(replicas)
    result = run_repair(replicas, folder, peer.request_blocks)
    assert result.rebuilt
    assert bool(peer.requested_heights) == (table == schema.BLOCK)
    assert_same_ledger(replicas, folder, rows)


def test_damaged_final_height_does_not_shorten_ledger(
    replicas: ReplicaNetwork, rows: dict[bytes, bytes], tmp_path: Path
) -> None:
    for height in (3, 2**60):
        folder = write_database(
            tmp_path / str(height), {**rows, schema.FINAL: height.to_bytes(8, "big") + bytes(32)}
        )
        assert run_repair(replicas, folder, None).height == 7
        assert_same_ledger(replicas, folder, rows)


def test_repair_stops_at_missing_block_and_resumes(
    replicas: ReplicaNetwork, rows: dict[bytes, bytes], tmp_path: Path
) -> None:
    folder = write_database(tmp_path, {key: rows[key] for key in rows if key != block_key(4)})
    with pytest.raises(
        OperationalError,
        match="block 4, or a later block needed for its certificate, is damaged or missing",
    ):
        run_repair(replicas, folder, None)
    assert block_key(5) in read_rows(folder)
    assert "run `tallystick ledger repair` again" in str(find_unfinished_operation(folder))
    peer = FakePeer(replicas)
    result = run_repair(replicas, folder, peer.request_blocks)
    assert peer.requested_heights == [4]  # the first attempt already rebuilt blocks 1 to 3
    assert result.fetched_heights == {4, 5, 6, 7}
    assert_same_ledger(replicas, folder, rows)


def test_peer_blocks_require_valid_certificate(
    replicas: ReplicaNetwork, rows: dict[bytes, bytes], tmp_path: Path
) -> None:
    folder = write_database(tmp_path, {key: rows[key] for key in rows if key != block_key(4)})
    peer = FakePeer(replicas)
    response_count = 0

    async def fetch_forged_first(height: int) -> Blocks | None:
        nonlocal response_count
        response_count += 1
        honest = await peer.request_blocks(height)
        assert honest is not None
        assert honest.certificate is not None
        block = honest.blocks[0]
        forged_block = replace(block, result=replace(block.result, state_root=bytes(32)))
        below_quorum = replace(honest.certificate, votes=honest.certificate.votes[:2])
        forgeries: list[Blocks | None] = [
            None,
            replace(honest, blocks=(forged_block,)),
            replace(honest, certificate=below_quorum),
            replace(honest, certificate=None),
            replace(honest, blocks=()),
        ]
        return forgeries[response_count - 1] if response_count <= len(forgeries) else honest

    run_repair(replicas, folder, fetch_forged_first)
    assert response_count == 6
    assert_same_ledger(replicas, folder, rows)


def test_execution_mismatch_aborts_repair(
    replicas: ReplicaNetwork,
    rows: dict[bytes, bytes],
    tmp_path: Path,
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    from tallystick.contracts import outcomes, state_machine

    contracts = state_machine._CONTRACTS_BY_LEVEL[NEWEST]
    kind = next(kind for kind in contracts if kind.__name__ == "Transfer")
    monkeypatch.setitem(contracts, kind, lambda *_: outcomes.NOT_PERMITTED)
    folder = write_database(tmp_path, rows)
    with pytest.raises(InvariantError, match="differs from the one that a quorum certified"):
        run_repair(replicas, folder, None, rebuild=True)
    assert read_rows(folder) == rows


# -- the node's own consensus records --


def make_pending_block_row(
    network: ReplicaNetwork, rows: dict[bytes, bytes]
) -> tuple[bytes, bytes]:
    """Return the row of a block above the final height, as stored before a vote."""
    ledger = network.get_replica(0).ledger
    layer = ledger.execute(ledger.link, ledger.time_ms + 5, network.get_node(0).node, [])
    return schema.PENDING + layer.link, BLOCK_DATA.encode(layer.to_block_data())


def test_repair_preserves_consensus_records(
    replicas: ReplicaNetwork, rows: dict[bytes, bytes], tmp_path: Path
) -> None:
    key, block = make_pending_block_row(replicas, rows)
    raw = replicas.pay()
    batch = schema.BATCH + batch_digest([body_id(raw)])
    all_rows = {**rows, key: block, batch: _encode([raw])}
    folder = write_database(tmp_path, all_rows)
    run_repair(replicas, folder, None, rebuild=True)
    assert_same_ledger(replicas, folder, all_rows)


@pytest.mark.parametrize("key", [schema.GUARD, schema.ENGINE])
def test_damaged_vote_record_is_refused_with_remedy(
    replicas: ReplicaNetwork, rows: dict[bytes, bytes], tmp_path: Path, key: bytes
) -> None:
    damaged = {**rows, key: rows[key][:-1], block_key(3): b"\xc0"}
    folder = write_database(tmp_path, damaged)
    with pytest.raises(VoteRecordLost, match="spare id"):
        run_repair(replicas, folder, FakePeer(replicas).request_blocks)
    assert read_rows(folder) == damaged
    assert find_unfinished_operation(folder) is None


def test_damaged_pending_block_counts_as_lost_vote_record(
    replicas: ReplicaNetwork, rows: dict[bytes, bytes], tmp_path: Path
) -> None:
    key, block = make_pending_block_row(replicas, rows)
    folder = write_database(tmp_path, {**rows, key: flip_byte(block, 40)})
    with pytest.raises(VoteRecordLost, match="saved in order to vote on it, is damaged"):
        run_repair(replicas, folder, None, rebuild=True)


def test_repair_refuses_double_sign_guard_that_is_ahead_of_database(
    replicas: ReplicaNetwork, rows: dict[bytes, bytes]
) -> None:
    record = GUARD_RECORD.decode(rows[schema.GUARD])
    ahead_record = GUARD_RECORD.encode(replace(record, sequence=record.sequence + 1))
    with pytest.raises(VoteRecordLost, match="guard is ahead of the database"):
        recover_commitments(MemoryStore(rows), "pbft", 7, ahead_record)
    without_guard = {key: rows[key] for key in rows if key != schema.GUARD}
    with pytest.raises(VoteRecordLost, match="guard is ahead"):
        recover_commitments(MemoryStore(without_guard), "pbft", 7, rows[schema.GUARD])
    assert recover_commitments(MemoryStore(rows), "pbft", 7, rows[schema.GUARD]).rows[schema.GUARD]


def test_wrong_genesis_is_detected_before_repair(
    replicas: ReplicaNetwork, rows: dict[bytes, bytes]
) -> None:
    other_genesis = replace(replicas.genesis, name="another")
    with pytest.raises(OperationalError, match="belongs to a different network"):
        check_network(MemoryStore(rows), other_genesis)
    with pytest.raises(OperationalError, match="belongs to a different network"):
        Ledger(other_genesis, MemoryStore(rows))
    check_network(MemoryStore(rows), replicas.genesis)
    newest_key = schema.height_key(schema.BLOCK, int.from_bytes(rows[schema.FINAL][:8], "big"))
    # a damaged block is not reported as a mismatch
    check_network(MemoryStore({**rows, newest_key: rows[newest_key][:9]}), other_genesis)


def test_pending_batches_are_dropped_only_on_request(
    replicas: ReplicaNetwork, rows: dict[bytes, bytes], tmp_path: Path
) -> None:
    batch = schema.BATCH + bytes(32)
    folder = write_database(tmp_path, {**rows, batch: _encode([b"spoilt"])})
    with pytest.raises(OperationalError, match="--discard-pending"):
        run_repair(replicas, folder, None)
    result = run_repair(replicas, folder, None, give_up_held=True)
    assert len(result.lost_batches) == 1
    assert_same_ledger(replicas, folder, rows)


def test_flipped_bit_in_log_is_reported_as_damage(
    replicas: ReplicaNetwork, rows: dict[bytes, bytes], tmp_path: Path
) -> None:
    """LevelDB would open the log and drop everything after the corruption, which the store
    prevents.

    A validator's repair is refused, because the lost records may include its votes. An observer
    starts again from genesis.
    """
    store = LevelStore(tmp_path)
    for key in sorted(rows):
        store.write([{key: rows[key]}])
    store.close()
    [log] = (tmp_path / "ledger").glob("*.log")
    flip_bits(log, log.stat().st_size // 2)
    with pytest.raises(OperationalError, match="files are damaged"):
        LevelStore(tmp_path)
    with pytest.raises(VoteRecordLost, match="cannot open the database"):
        run_repair(replicas, tmp_path, FakePeer(replicas).request_blocks)
    observer = RepairTarget(tmp_path, replicas.genesis, is_validator=False)
    result = asyncio.run(
        repair(observer, FakePeer(replicas).request_blocks, check_vote=replicas.keys.verify)
    )
    assert (result.rebuilt, result.height) == (True, 0)  # it resyncs from genesis


def test_truncated_log_is_treated_as_crash(
    replicas: ReplicaNetwork, rows: dict[bytes, bytes], tmp_path: Path
) -> None:
    store = LevelStore(tmp_path)
    store.write([dict(rows)])
    store.write([{b"m/never": b"acknowledged" * 40}])
    store.close()
    [log] = (tmp_path / "ledger").glob("*.log")
    os.truncate(log, log.stat().st_size - 20)
    assert read_rows(tmp_path) == rows


# -- crashes --


class PowerLost(Exception):
    """A simulated power failure."""


class FailingStore(MemoryStore):
    """A store that simulates a power failure at the n-th write. Earlier writes are durable."""

    def __init__(self, durable: dict[bytes, bytes], writes: int) -> None:
        super().__init__(durable)
        self.writes = writes

    def write(self, batches: object) -> None:
        self.writes -= 1
        if self.writes < 0:
            raise PowerLost
        super().write(batches)  # type: ignore[arg-type]


def test_rebuild_resumes_after_power_failure_at_any_write(
    replicas: ReplicaNetwork, rows: dict[bytes, bytes], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("tallystick.network.wire.bounds.CATCH_UP_BLOCKS_MAX", 1)
    source = MemoryStore(rows)
    for writes in range(9):
        target = FailingStore({}, writes)
        rebuild = LedgerRebuilder(replicas.genesis, source, target, None, replicas.keys.verify).run(
            7
        )
        if writes < 8:
            with pytest.raises(PowerLost):
                asyncio.run(rebuild)
        else:
            asyncio.run(rebuild)
        durable_store = MemoryStore(target.snapshot())
        rebuilder = LedgerRebuilder(
            replicas.genesis, source, durable_store, None, replicas.keys.verify
        )
        ledger = asyncio.run(rebuilder.run(7))
        assert ledger.link == replicas.get_replica(0).ledger.link
        own_rows = (schema.ENGINE, schema.GUARD, schema.PEER_STATEMENTS)
        derived = {key: rows[key] for key in rows if key not in own_rows}
        assert durable_store.snapshot() == derived


def test_ledger_swap_completes_after_power_failure(
    replicas: ReplicaNetwork,
    rows: dict[bytes, bytes],
    tmp_path: Path,
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    real_rename = Path.rename
    steps = 0
    for stop_at in range(1, 6):
        folder = write_database(tmp_path / str(stop_at), {**rows, block_key(4): b"\xc0"})
        steps = 0

        def rename(self: Path, target: Path, stop_at: int = stop_at) -> Path:
            nonlocal steps
            steps += 1
            if steps == stop_at:
                raise PowerLost
            return real_rename(self, target)

        def sync(folder: Path, stop_at: int = stop_at) -> None:
            nonlocal steps
            steps += 1
            if steps == stop_at:
                raise PowerLost

        monkeypatch.setattr(Path, "rename", rename)
        monkeypatch.setattr(folder_module, "sync_folder", sync)
        with pytest.raises(PowerLost):
            run_repair(replicas, folder, FakePeer(replicas).request_blocks)
        monkeypatch.setattr(Path, "rename", real_rename)
        assert find_unfinished_operation(folder) is not None, stop_at
        result = run_repair(replicas, folder, None)
        assert result.rebuilt
        assert_same_ledger(replicas, folder, rows)


def test_unfinished_repair_is_detected(tmp_path: Path) -> None:
    with DataFolder(tmp_path) as folder:
        staging = StagingFolder(folder, "repair")
        staging.open().close()
        assert "a repair of the ledger" in str(find_unfinished_operation(tmp_path))
        staging.delete()
    assert find_unfinished_operation(tmp_path) is None


def test_repair_refuses_folder_in_use(
    replicas: ReplicaNetwork, rows: dict[bytes, bytes], tmp_path: Path
) -> None:
    folder = write_database(tmp_path, rows)
    store = LevelStore(folder)
    with pytest.raises(OperationalError, match="is in use by process"):
        run_repair(replicas, folder, None, rebuild=True)
    store.close()
