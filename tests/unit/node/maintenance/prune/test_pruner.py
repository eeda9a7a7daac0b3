"""Tests for archiving and restoring old blocks. Data that is still needed is never lost, and
archives are verified before use.
"""

import re
import resource
from pathlib import Path

import msgspec
import pytest
from msgspec.structs import replace

from tallystick.common.errors import OperationalError
from tallystick.contracts.deadlines import id_reuse_cutoff_ms
from tallystick.network.proofs.verifier import Verifier
from tallystick.network.wire.errors import Refused
from tallystick.network.wire.ids import PaymentId
from tallystick.network.wire.reason_codes import RejectReason
from tallystick.network.wire.transactions.codec import decode
from tallystick.node.core.ledger import schema
from tallystick.node.core.ledger.ledger import Ledger
from tallystick.node.core.ledger.pruning_boundary import HORIZON, first_stored_height, load_boundary
from tallystick.node.core.sync.ledger_reader import LedgerReader
from tallystick.node.maintenance.backup_segments import SEGMENT_BYTES
from tallystick.node.maintenance.prune import pruner, unarchive
from tallystick.node.maintenance.prune.archive import Archive
from tallystick.node.maintenance.prune.pruner import PruneResult, prune
from tallystick.node.maintenance.prune.unarchive import restore_blocks
from tallystick.node.maintenance.store_factory import Keys
from tallystick.node.maintenance.verify.findings import Depth
from tallystick.node.maintenance.verify.ledger_diff import StoredLedger, compare
from tallystick.node.storage.key_encryption_key import InMemoryKey
from tallystick.node.storage.memory_store import MemoryStore
from tests.unit.node.core.replica_network import ReplicaNetwork
from tests.unit.node.maintenance.backup.backups import overwrite_bytes, verify_backup, write_backup
from tests.unit.node.maintenance.join.joiners import (
    FailingStore,
    FakeSnapshotSources,
    run_join,
    select_table,
)
from tests.unit.node.maintenance.pruning import SHORT_VALIDITY
from tests.unit.node.maintenance.sample_ledgers import (
    build_populated_cluster,
    read_stored_rows,
    verify_rows,
)

KEY = InMemoryKey(b"\x07" * 32, "a test")
WITH_AND_WITHOUT_KEY = pytest.mark.parametrize("keys", [(), (KEY,)], ids=["clear", "sealed"])


@pytest.fixture(scope="module")
def replicas() -> ReplicaNetwork:
    """Return a network with old payments whose ids are reusable, and one recent payment whose id is
    not.
    """
    network = build_populated_cluster(SHORT_VALIDITY)
    network.advance_time(430_000)
    assert (
        network.submit_one(0, network.pay(valid_until_ms=network.now_ms + 5_000)).state == "final"
    )
    network.advance_time(130_000)
    return network


@pytest.fixture(autouse=True)
def small_files(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(pruner, "SEGMENT_BYTES", 2_000)
    monkeypatch.setattr(pruner, "STEP_ROWS", 5)
    monkeypatch.setattr(unarchive, "SEGMENT_BYTES", 500)


def restore_archive(network: ReplicaNetwork, store: MemoryStore, archive: Archive) -> PruneResult:
    return restore_blocks(store, network.genesis, archive, check_vote=network.keys.verify)


def make_pruned_store(network: ReplicaNetwork, archive: Path, keys: Keys = ()) -> MemoryStore:
    store = MemoryStore(read_stored_rows(network))
    result = prune(store, network.genesis, Archive(archive, keys))
    assert result.files == len(list(archive.iterdir())) > 2
    assert result.first == result.blocks + 1 > 7
    return store


def last_payment_position(network: ReplicaNetwork) -> tuple[int, int]:
    """Return the position of the only payment whose id is still reserved."""
    return max(
        schema.unpack_position(row, 32)[:2]
        for row in select_table(read_stored_rows(network), schema.TAKEN).values()
    )


def test_pruned_ledger_is_valid_and_small(replicas: ReplicaNetwork, tmp_path: Path) -> None:
    store = make_pruned_store(replicas, tmp_path)
    rows_after = store.snapshot()
    report = verify_rows(replicas, rows_after, Depth.MERKLE)
    assert report.findings == ()
    assert report.blocks == report.height - first_stored_height(store) + 1
    assert {
        len(select_table(rows_after, prefix)) for prefix in (schema.TAKEN, schema.CONSUMED)
    } == {1}
    assert not select_table(rows_after, schema.REJECTED)
    ledger = Ledger(replicas.genesis, store)
    assert ledger.state.root == replicas.get_replica(0).ledger.state.root
    assert ledger.blocks.history.root() == replicas.get_replica(0).ledger.blocks.history.root()


def test_reading_pruned_data_gives_below_snapshot_error(
    replicas: ReplicaNetwork, tmp_path: Path
) -> None:
    store = make_pruned_store(replicas, tmp_path)
    reader, full_reader = (
        LedgerReader(Ledger(replicas.genesis, store)),
        replicas.get_replica(0).reader,
    )
    last_height, position = replicas.get_replica(0).ledger.height, last_payment_position(replicas)
    assert reader.receipt(*position) == full_reader.receipt(*position)
    assert reader.prove_consistency(last_height - 1, last_height) == full_reader.prove_consistency(
        last_height - 1, last_height
    )
    old_payment, unknown_id = decode(full_reader.receipt(2, 0).transaction), PaymentId(b"\xee" * 32)
    assert reader.locate(old_payment.account, old_payment.id) is None
    for read in (
        lambda: reader.receipt(2, 0),
        lambda: reader.block(2),
        lambda: reader.read_block_hashes(2, 1),
        lambda: reader.prove_consistency(1, last_height),
        lambda: reader.require_history(None),
        lambda: reader.require_history(old_payment.valid_until_ms),
        lambda: reader.prepare_absence_proof(
            old_payment.account, unknown_id, bytes(32), old_payment.valid_until_ms
        ),
    ):
        with pytest.raises(Refused) as exc_info:
            read()
        assert exc_info.value.reason is RejectReason.BELOW_SNAPSHOT
    reader.require_history(replicas.now_ms)


def test_reserved_id_gets_no_non_inclusion_proof(replicas: ReplicaNetwork, tmp_path: Path) -> None:
    store = MemoryStore(read_stored_rows(replicas))
    assert prune(store, replicas.genesis, Archive(tmp_path)).blocks > 7
    ledger = Ledger(replicas.genesis, store)
    reader = LedgerReader(ledger)
    payment = decode(
        replicas.get_replica(0).reader.receipt(*last_payment_position(replicas)).transaction
    )
    digest = Verifier(replicas.genesis).digest(payment)
    with pytest.raises(Refused) as exc_info:
        reader.prepare_absence_proof(payment.account, payment.id, digest, payment.valid_until_ms)()
    assert exc_info.value.reason is RejectReason.ALREADY_ORDERED
    assert ledger.state.ids.find_digest(payment.account + payment.id) == digest


def test_pruning_keeps_blocks_that_are_still_needed(
    replicas: ReplicaNetwork, tmp_path: Path
) -> None:
    ledger = replicas.get_replica(0).ledger
    since_ms = id_reuse_cutoff_ms(ledger.time_ms, SHORT_VALIDITY)
    blocks = [
        replicas.get_replica(0).reader.block(height) for height in range(1, ledger.height + 1)
    ]
    old_heights = [view.header.height for view in blocks if view and view.header.time_ms < since_ms]

    def first_height_after_prune(rows: dict[bytes, bytes], name: str, keep_ms: int = 0) -> int:
        return prune(
            MemoryStore(rows), replicas.genesis, Archive(tmp_path / name), keep_ms=keep_ms
        ).first

    assert (
        first_height_after_prune(read_stored_rows(replicas), "old")
        == max(old_heights) + 1
        < ledger.height
    )
    kept_block = replicas.get_replica(0).reader.block(9)
    assert kept_block is not None
    assert (
        first_height_after_prune(
            read_stored_rows(replicas), "kept", keep_ms=ledger.time_ms - kept_block.header.time_ms
        )
        == 9
    )
    checkpoint = {schema.CHECKPOINT_NEWEST: (2).to_bytes(8, "big")}
    assert first_height_after_prune({**read_stored_rows(replicas), **checkpoint}, "checkpoint") == 3
    recent_rows = read_stored_rows(build_populated_cluster(SHORT_VALIDITY))
    untouched = MemoryStore(recent_rows)
    assert prune(untouched, replicas.genesis, Archive(tmp_path / "young")) == PruneResult(1, 0, 0)
    assert untouched.snapshot() == recent_rows


@WITH_AND_WITHOUT_KEY
def test_restore_reproduces_original_rows(
    replicas: ReplicaNetwork, tmp_path: Path, keys: Keys
) -> None:
    store, archive = make_pruned_store(replicas, tmp_path, keys), Archive(tmp_path, keys)
    has_plaintext = bytes(replicas.root(1)) in b"".join(
        [path.read_bytes() for path in tmp_path.iterdir()]
    )
    assert has_plaintext == (not keys)
    rows_before = store.snapshot()
    assert prune(store, replicas.genesis, archive).files == 0
    assert store.snapshot() == rows_before
    assert restore_archive(replicas, store, archive).first == 1
    assert store.snapshot() == read_stored_rows(replicas)
    assert restore_archive(replicas, store, archive).files == 0
    assert verify_rows(replicas, store.snapshot(), Depth.EXECUTE).findings == ()


@WITH_AND_WITHOUT_KEY
def test_power_failure_at_any_write_loses_nothing(
    replicas: ReplicaNetwork, tmp_path: Path, keys: Keys
) -> None:
    full_rows = read_stored_rows(replicas)
    writes = 0
    while True:
        archive = Archive(tmp_path / str(writes), keys)
        crashing_store = FailingStore(full_rows, writes)
        try:
            prune(crashing_store, replicas.genesis, archive)
            break
        except KeyboardInterrupt:
            assert verify_rows(replicas, crashing_store.snapshot(), Depth.MERKLE).findings == ()
            store = MemoryStore(crashing_store.snapshot())
            prune(store, replicas.genesis, archive)
            crashing_store = FailingStore(store.snapshot(), writes)
            try:
                restore_archive(replicas, crashing_store, archive)
            except KeyboardInterrupt:
                assert verify_rows(replicas, crashing_store.snapshot(), Depth.MERKLE).findings == ()
            recovered = MemoryStore(crashing_store.snapshot())
            restore_archive(replicas, recovered, archive)
            assert recovered.snapshot() == full_rows
        writes += 1
    assert writes > 6


@WITH_AND_WITHOUT_KEY
def test_any_archive_corruption_is_detected(
    replicas: ReplicaNetwork, tmp_path: Path, keys: Keys
) -> None:
    rows = make_pruned_store(replicas, tmp_path, keys).snapshot()
    path = max(tmp_path.iterdir())
    original = path.read_bytes()

    def assert_restore_refused() -> None:
        store = MemoryStore(rows)
        result = restore_archive(replicas, store, Archive(tmp_path, keys))
        assert str(path) in result.missing_ranges[0]
        assert store.snapshot() == rows

    for offset in range(len(original)):
        overwrite_bytes(path, offset, bytes([original[offset] ^ 1]))
        assert_restore_refused()
        overwrite_bytes(path, offset, original[offset : offset + 1])
    for length in (*range(0, len(original), 97), len(original) - 1):
        path.write_bytes(original[:length])
        assert_restore_refused()
    path.write_bytes(original + b"\0")
    assert_restore_refused()
    first_path = min(tmp_path.iterdir())
    swapped = first_path.read_bytes()
    first_path.write_bytes(original)
    path.write_bytes(swapped)
    for message in restore_archive(
        replicas, MemoryStore(rows), Archive(tmp_path, keys)
    ).missing_ranges[:2]:
        assert re.search("do not match the range in its name|renamed", message)


def test_damaged_block_is_not_archived(replicas: ReplicaNetwork, tmp_path: Path) -> None:
    store = MemoryStore(read_stored_rows(replicas))
    record = replicas.get_replica(0).ledger.block(2)
    assert record is not None
    damaged = replace(record, bodies=(record.bodies[0][:-1], *record.bodies[1:]))
    store.write([{schema.height_key(schema.BLOCK, 2): msgspec.msgpack.encode(damaged)}])
    with pytest.raises(OperationalError, match="block 2 are damaged"):
        prune(store, replicas.genesis, Archive(tmp_path))


@pytest.mark.parametrize("what", ["another key", "rot"])
def test_unreadable_archive_file_does_not_block_pruning(
    replicas: ReplicaNetwork, tmp_path: Path, what: str
) -> None:
    """Power fails after the archive file is written but before the first deletion. The key then
    changes, or the file is corrupted, before the next start.
    """
    make_pruned_store(replicas, tmp_path, (KEY,))
    if what == "rot":
        overwrite_bytes(min(tmp_path.iterdir()), 90, b"\xff\xff")
    keys = (KEY,) if what == "rot" else (InMemoryKey(b"\x08" * 32, "the new one"),)
    store = MemoryStore(read_stored_rows(replicas))
    assert prune(store, replicas.genesis, Archive(tmp_path, keys)).files > 2
    assert restore_archive(replicas, store, Archive(tmp_path, (KEY, *keys))).first == 1
    assert store.snapshot() == read_stored_rows(replicas)


def test_full_disk_leaves_no_partial_file(replicas: ReplicaNetwork, tmp_path: Path) -> None:
    """A running node retries every minute, with more blocks and therefore a different file name."""
    store, rows_before = MemoryStore(read_stored_rows(replicas)), read_stored_rows(replicas)
    soft, hard = resource.getrlimit(resource.RLIMIT_FSIZE)
    resource.setrlimit(resource.RLIMIT_FSIZE, (1_000, hard))
    try:
        with pytest.raises(OperationalError, match="cannot write"):
            prune(store, replicas.genesis, Archive(tmp_path))
    finally:
        resource.setrlimit(resource.RLIMIT_FSIZE, (soft, hard))
    assert list(tmp_path.iterdir()) == []
    assert store.snapshot() == rows_before


def test_rebuilt_ledger_does_not_overwrite_archive(
    replicas: ReplicaNetwork, tmp_path: Path
) -> None:
    """Peers may have supplied a different certificate for the same block, such as its child's."""
    make_pruned_store(replicas, tmp_path)
    files_before = {path.name: path.read_bytes() for path in tmp_path.iterdir()}
    second, third = replicas.get_replica(0).ledger.block(2), replicas.get_replica(0).ledger.block(3)
    assert second is not None
    assert third is not None
    row = msgspec.msgpack.encode(replace(second, certificate=third.certificate))
    rebuilt = {**read_stored_rows(replicas), schema.height_key(schema.BLOCK, 2): row}
    store, archive = MemoryStore(rebuilt), Archive(tmp_path)
    prune(store, replicas.genesis, archive)
    files_after = {path.name: path.read_bytes() for path in tmp_path.iterdir()}
    assert files_after.items() > files_before.items()
    assert [name[-6:] for name in files_after.keys() - files_before.keys()] == ["-2.seg"]
    prune(MemoryStore(rebuilt), replicas.genesis, archive)  # repeat, as after a power failure
    assert len(list(tmp_path.iterdir())) == len(files_after)
    assert restore_archive(replicas, store, archive).first == 1
    assert verify_rows(replicas, store.snapshot(), Depth.EXECUTE).findings == ()


def test_archive_can_be_restored_into_rebuilt_ledger(
    replicas: ReplicaNetwork, tmp_path: Path
) -> None:
    """The last archived block has its child's certificate, but the child has a different
    certificate in the re-downloaded ledger.
    """
    first_height = prune(
        MemoryStore(read_stored_rows(replicas)), replicas.genesis, Archive(tmp_path / "once")
    ).first

    def row_with_child_certificate(height: int) -> dict[bytes, bytes]:
        block, child = (
            replicas.get_replica(0).ledger.block(height),
            replicas.get_replica(0).ledger.block(height + 1),
        )
        assert block is not None
        assert child is not None
        row = msgspec.msgpack.encode(replace(block, certificate=child.certificate))
        return {schema.height_key(schema.BLOCK, height): row}

    archive = Archive(tmp_path / "archive")
    store = MemoryStore(
        {**read_stored_rows(replicas), **row_with_child_certificate(first_height - 1)}
    )
    assert prune(store, replicas.genesis, archive).first == first_height
    rebuilt = MemoryStore({**store.snapshot(), **row_with_child_certificate(first_height)})
    assert restore_archive(replicas, rebuilt, archive).first == 1
    assert verify_rows(replicas, rebuilt.snapshot(), Depth.EXECUTE).findings == ()


def test_overlapping_archive_files_restore_fully(
    replicas: ReplicaNetwork, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The archive has two small files. A rebuilt ledger then archives the same blocks in a single
    file.
    """
    monkeypatch.setattr(pruner, "SEGMENT_BYTES", SEGMENT_BYTES)
    archive, first_store = Archive(tmp_path), MemoryStore(read_stored_rows(replicas))
    for newest in (1, 2):
        first_store.write([{schema.CHECKPOINT_NEWEST: newest.to_bytes(8, "big")}])
        assert prune(first_store, replicas.genesis, archive).first == newest + 1
    rebuilt = MemoryStore(read_stored_rows(replicas))
    prune(rebuilt, replicas.genesis, archive)
    assert [(file.first_height, file.last_height > 2) for file in archive.list_files()] == [
        (2, False),
        (1, True),
        (1, False),
    ]
    assert restore_archive(replicas, rebuilt, archive).first == 1
    assert rebuilt.snapshot() == read_stored_rows(replicas)


def test_blocks_without_transactions_restore_unchanged(
    replicas: ReplicaNetwork, tmp_path: Path
) -> None:
    """These block outlines are needed to verify the full blocks below them."""
    store, _ = run_join(replicas, FakeSnapshotSources(replicas))
    rows_before = store.snapshot()
    result = prune(store, replicas.genesis, Archive(tmp_path))
    assert (result.first > 7, result.files) == (True, len(list(tmp_path.iterdir())))
    assert verify_rows(replicas, store.snapshot(), Depth.MERKLE).findings == ()
    restored = restore_archive(replicas, store, Archive(tmp_path))
    assert restored.first == 1
    assert "stored without transactions" in restored.missing_ranges[0]
    for prefix in (schema.BLOCK, schema.LINK, schema.TAKEN, schema.REJECTED):
        assert select_table(store.snapshot(), prefix) == select_table(rows_before, prefix)


def test_reused_id_stays_reserved_after_pruning(tmp_path: Path) -> None:
    network = build_populated_cluster(SHORT_VALIDITY)
    original = network.transfer(valid_until_ms=network.now_ms + 5_000)
    assert network.submit_one(0, network.sign(original, 0)).state == "final"
    network.advance_time(430_000)
    reused = replace(original, valid_until_ms=network.now_ms + 5_000)
    position = network.submit_one(0, network.sign(reused, 0))
    full_rows = read_stored_rows(network)
    store, archive = MemoryStore(full_rows), Archive(tmp_path)
    prune(store, network.genesis, archive)
    located = LedgerReader(Ledger(network.genesis, store)).locate(original.account, original.id)
    assert located is not None
    assert (located.height, located.index) == (position.height, position.index)
    assert verify_rows(network, store.snapshot(), Depth.MERKLE).findings == ()
    restore_archive(network, store, archive)
    assert store.snapshot() == full_rows


def test_backup_of_pruned_ledger_verifies(replicas: ReplicaNetwork, tmp_path: Path) -> None:
    rows = make_pruned_store(replicas, tmp_path / "archive").snapshot()
    verify_backup(replicas, write_backup(replicas, tmp_path / "backup", rows))


def test_pruned_ledger_compares_equal_to_full_ledger(
    replicas: ReplicaNetwork, tmp_path: Path
) -> None:
    store = make_pruned_store(replicas, tmp_path)
    full_ledger, pruned_ledger = (
        StoredLedger("a", MemoryStore(read_stored_rows(replicas))),
        StoredLedger("b", store),
    )
    assert compare(full_ledger, pruned_ledger, replicas.genesis).kind == "same"
    assert compare(pruned_ledger, pruned_ledger, replicas.genesis).kind == "same"
    horizon = load_boundary(store)
    assert horizon is not None
    forged_boundary = HORIZON.encode(replace(horizon, header=replace(horizon.header, proposer=3)))
    diverged = StoredLedger("d", MemoryStore({**store.snapshot(), schema.HORIZON: forged_boundary}))
    assert compare(full_ledger, diverged, replicas.genesis).message.startswith(
        "the ledgers diverge at or below block"
    )
