"""Tests that verify, repair, backup and restore never write an encrypted ledger to disk in
plaintext.
"""

import asyncio
from pathlib import Path

import pytest

from tallystick.common.errors import OperationalError
from tallystick.node.core.ledger import schema
from tallystick.node.maintenance.backup.restore import restore_backup
from tallystick.node.maintenance.backup_segments import BACKED_UP
from tallystick.node.maintenance.repair.procedure import RepairTarget, repair
from tallystick.node.maintenance.store_factory import create_scratch_store, open_ledger
from tallystick.node.maintenance.verify.findings import EXIT_OK, Depth
from tallystick.node.maintenance.verify.procedure import verify
from tallystick.node.storage.folder_lock import FolderLock
from tallystick.node.storage.key_encryption_key import InMemoryKey
from tallystick.node.storage.keyring import KeyringDamaged
from tallystick.node.storage.store_factory import open_store
from tests.unit.node.core.replica_network import ReplicaNetwork
from tests.unit.node.maintenance.backup.backups import select_ledger_rows, write_backup
from tests.unit.node.maintenance.disk import flip_bits
from tests.unit.node.maintenance.sample_ledgers import (
    FakePeer,
    build_populated_cluster,
    read_stored_rows,
)

KEY = InMemoryKey(b"\x07" * 32, "a test")
OTHER_KEY = InMemoryKey(b"\x08" * 32, "another node")


@pytest.fixture(scope="module")
def cluster() -> ReplicaNetwork:
    return build_populated_cluster()


def write_encrypted_store(directory: Path, rows: dict[bytes, bytes]) -> Path:
    store = open_store(directory, [KEY])
    store.write([dict(rows)])
    store.close()
    return directory


def read_encrypted_rows(directory: Path) -> dict[bytes, bytes]:
    store = open_store(directory, [KEY])
    try:
        return dict(store.scan(b""))
    finally:
        store.close()


def find_plaintext_files(directory: Path, secret: bytes) -> list[str]:
    return [
        str(path) for path in directory.rglob("*") if path.is_file() and secret in path.read_bytes()
    ]


def test_verify_writes_no_plaintext_to_temporary_folder(
    cluster: ReplicaNetwork, tmp_path: Path
) -> None:
    directory = write_encrypted_store(tmp_path, read_stored_rows(cluster))
    lock = FolderLock(directory)
    store = open_ledger(directory, [KEY], lock)
    report = verify(
        store,
        cluster.genesis,
        Depth.EXECUTE,
        scratch=lambda: create_scratch_store(directory / "scratch"),
        check_vote=cluster.keys.verify,
    )
    store.close()
    assert report.exit_code == EXIT_OK
    assert (directory / "scratch" / "ledger").is_dir()
    assert find_plaintext_files(directory, bytes(cluster.root(1))) == []
    with pytest.raises(OperationalError, match=r"is encrypted: use --config"):
        open_ledger(directory, (), lock)
    lock.release()


def test_repair_stays_encrypted_and_keeps_keyring_with_old_ledger(
    cluster: ReplicaNetwork, tmp_path: Path
) -> None:
    rows = {
        key: value
        for key, value in read_stored_rows(cluster).items()
        if key[:1] != b"m" or key == schema.FINAL
    }
    directory = write_encrypted_store(tmp_path, rows)
    open_store(directory, [KEY]).close()  # reopening flushes the log to a table file
    table_file = max((directory / "ledger").glob("*.ldb"))
    flip_bits(table_file, table_file.stat().st_size // 2)
    target = RepairTarget(directory, cluster.genesis, is_validator=False, keys=[KEY])
    result = asyncio.run(
        repair(target, FakePeer(cluster).request_blocks, check_vote=cluster.keys.verify)
    )
    assert result.rebuilt
    assert result.findings
    assert result.old_ledger_folder is not None
    assert sorted(path.name for path in result.old_ledger_folder.iterdir()) == [
        "keyring",
        "keyring.copy",
        "ledger",
    ]
    assert read_encrypted_rows(directory).keys() == rows.keys()
    assert find_plaintext_files(directory, bytes(cluster.root(1))) == []


def test_backup_is_encrypted_and_restores_under_other_key(
    cluster: ReplicaNetwork, tmp_path: Path
) -> None:
    store = open_store(write_encrypted_store(tmp_path / "data", read_stored_rows(cluster)), [KEY])
    rows = [row for chunk in store.export(BACKED_UP, 700) for row in chunk]
    store.close()
    assert sorted(rows) == select_ledger_rows(read_stored_rows(cluster))
    backup, restore_directory = (
        write_backup(cluster, tmp_path / "backup", dict(rows), OTHER_KEY),
        tmp_path / "again",
    )
    assert find_plaintext_files(backup, bytes(cluster.root(1))) == []
    with pytest.raises(
        OperationalError,
        match=f"rows-000000.seg is encrypted with the key with the id {OTHER_KEY.id}",
    ):
        restore_backup(
            backup, restore_directory, cluster.genesis, keys=[KEY], check_vote=cluster.keys.verify
        )
    restore_backup(
        backup,
        restore_directory,
        cluster.genesis,
        keys=[KEY],
        opens=[OTHER_KEY],
        check_vote=cluster.keys.verify,
    )
    assert sorted(read_encrypted_rows(restore_directory).items()) == select_ledger_rows(
        read_stored_rows(cluster)
    )
    assert find_plaintext_files(restore_directory, bytes(cluster.root(1))) == []


def test_encrypted_store_scans_epochs_in_order(tmp_path: Path) -> None:
    """The core numbers the epochs in scan order at startup."""
    keys = [schema.height_key(schema.EPOCH, epoch) for epoch in range(1, 40)]
    store = open_store(tmp_path, [KEY])
    store.write([dict.fromkeys(keys, b"members")])
    assert [key for key, _ in store.scan(schema.EPOCH)] == keys
    store.close()


def test_damaged_keyring_error_suggests_single_remedy(
    cluster: ReplicaNetwork, tmp_path: Path
) -> None:
    directory = write_encrypted_store(tmp_path, read_stored_rows(cluster))
    for name in ("keyring", "keyring.copy"):
        flip_bits(directory / name, (directory / name).stat().st_size - 3)
    target = RepairTarget(
        directory, cluster.genesis, True, cluster.get_node(0).guard.read(), keys=[KEY]
    )
    with pytest.raises(KeyringDamaged) as raised:
        asyncio.run(
            repair(target, FakePeer(cluster).request_blocks, check_vote=cluster.keys.verify)
        )
    assert str(raised.value).count("from a backup") == 1


@pytest.mark.parametrize("keys", [[], [KEY]])
def test_empty_folder_is_reported_as_a_missing_ledger(tmp_path: Path, keys) -> None:
    with (
        FolderLock(tmp_path) as lock,
        pytest.raises(OperationalError, match="there is no ledger in"),
    ):
        open_ledger(tmp_path, keys, lock)
