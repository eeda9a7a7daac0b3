"""Writes, verifies and corrupts ledger backups."""

from pathlib import Path

from tallystick.node.maintenance.backup.manifest import read_manifest
from tallystick.node.maintenance.backup.restore import copy_backup_rows, verify_restored_ledger
from tallystick.node.maintenance.backup.writer import BackupWriter
from tallystick.node.maintenance.backup_segments import BACKED_UP
from tallystick.node.maintenance.verify.findings import Depth
from tallystick.node.storage.key_encryption_key import KeyEncryptionKey
from tallystick.node.storage.memory_store import MemoryStore
from tests.unit.node.core.replica_network import ReplicaNetwork


def select_ledger_rows(rows: dict[bytes, bytes]) -> list[tuple[bytes, bytes]]:
    return sorted(pair for pair in rows.items() if pair[0] in BACKED_UP or pair[0][:1] in BACKED_UP)


def write_backup(
    replicas: ReplicaNetwork,
    folder: Path,
    rows: dict[bytes, bytes],
    key: KeyEncryptionKey | None = None,
) -> Path:
    writer = BackupWriter(folder, replicas.genesis, key=key)
    writer.add(select_ledger_rows(rows))
    writer.finish()
    return folder


def verify_backup(replicas: ReplicaNetwork, backup: Path) -> None:
    """Run all restore checks in memory. Raise `OperationalError` if one fails."""
    manifest, store = read_manifest(backup), MemoryStore()
    copy_backup_rows(store, backup, manifest, replicas.genesis)
    verify_restored_ledger(
        store, manifest, replicas.genesis, Depth.MERKLE, check_vote=replicas.keys.verify
    )


def overwrite_bytes(path: Path, offset: int, data: bytes) -> None:
    """Overwrite bytes in place, because rewriting the whole file takes milliseconds."""
    with path.open("r+b") as file:
        file.seek(offset)
        file.write(data)
