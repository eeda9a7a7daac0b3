"""`tallystick ledger restore`: recreates a node's ledger from a backup that is intact and covered
by a quorum certificate.

The manifest, files and rows are checked first. The resulting ledger is then verified up to the
state root in the last certificate, and only then moved into place.

A restored node follows the network and never repeats a vote. Backups contain neither the
double-sign guard nor the vote key, and a validator refuses to start if its guard is ahead of the
restored database, which is the case once it has ever signed.
"""

from collections.abc import Callable, Iterator
from contextlib import closing
from dataclasses import dataclass
from functools import partial
from hashlib import sha256
from pathlib import Path

from tallystick.common.errors import OperationalError
from tallystick.network.proofs.quorum_certificates import Verify
from tallystick.network.wire.errors import Refused
from tallystick.network.wire.genesis import Genesis, genesis_from_json, genesis_hash
from tallystick.network.wire.keys import verify_vote
from tallystick.node.core.ports import Store
from tallystick.node.maintenance.atomic_swap import StagingFolder
from tallystick.node.maintenance.backup.manifest import (
    GENESIS,
    MANIFEST,
    BackupFile,
    Manifest,
    decode_certificate,
    read_manifest,
)
from tallystick.node.maintenance.backup_segments import Row, decode_segment
from tallystick.node.maintenance.data_folder import DataFolder, read_file
from tallystick.node.maintenance.ports import WritableStore
from tallystick.node.maintenance.segment_files import FILE_BYTES_MAX, decrypt_segment
from tallystick.node.maintenance.store_factory import (
    Keys,
    clear_scratch_folder,
    create_scratch_store,
)
from tallystick.node.maintenance.verify.checked_reads import CorruptRowError, read_block
from tallystick.node.maintenance.verify.findings import Depth, Progress, Report, ignore_progress
from tallystick.node.maintenance.verify.procedure import verify
from tallystick.node.storage.keyring import has_keyring
from tallystick.node.storage.memory_store import MemoryStore


@dataclass(frozen=True, slots=True)
class RestoreResult:
    """The backup's manifest, and the verification report of the restored ledger."""

    manifest: Manifest
    report: Report


def restore_backup(
    backup: Path,
    folder: Path,
    genesis: Genesis,
    depth: Depth = Depth.MERKLE,
    progress: Progress = ignore_progress,
    *,
    keys: Keys = (),
    opens: Keys = (),
    check_vote: Verify = verify_vote,
) -> RestoreResult:
    """Restore a backup to `folder`/ledger and return the verification result. On
    `OperationalError`, nothing has been changed.

    The first of `keys` encrypts the restored ledger, and `opens` are additional keys for decrypting
    the backup. A folder that already has a ledger is refused, because overwriting it would lose the
    node's record of its votes.
    """
    with DataFolder(folder, keys) as data_folder:
        staging = StagingFolder(data_folder, "restore")
        if data_folder.exists("ledger") and not staging.is_ready:
            raise OperationalError(
                f"{folder} already has a ledger. To replace it, move it away first and keep "
                "it, because it may be needed as evidence"
            )
        if has_keyring(folder) and not keys:
            raise OperationalError(
                f"{folder} has a keyring, but no key is set in [storage]: move the keyring "
                "away first"
            )
        manifest = read_manifest(backup)

        def verify_ledger(store: Store) -> Report:
            with clear_scratch_folder(folder) as scratch_folder:
                scratch = partial(create_scratch_store, scratch_folder)
                return verify_restored_ledger(
                    store, manifest, genesis, depth, progress, check_vote, scratch
                )

        if staging.is_ready:  # an earlier call verified it and was interrupted during the swap
            staging.swap_ledger()
            with closing(data_folder.ledger()) as ledger:
                report = verify_ledger(ledger)
            return RestoreResult(manifest, report)
        store = staging.open(from_scratch=True)
        try:
            copy_backup_rows(store, backup, manifest, genesis, progress, (*opens, *keys))
            report = verify_ledger(store)
        except OperationalError:
            store.close()
            staging.delete()
            raise
        store.close()
        staging.mark_ready()
        staging.swap_ledger()
        return RestoreResult(manifest, report)


def copy_backup_rows(
    store: WritableStore,
    backup: Path,
    manifest: Manifest,
    genesis: Genesis,
    progress: Progress = ignore_progress,
    backup_keys: Keys = (),
) -> None:
    """Copy all rows of a backup into an empty database, verifying and decrypting each file.

    `backup_keys` are the decryption keys to try.
    """
    check_genesis(backup, manifest, genesis)
    copied_count = 0
    for rows in read_backup_rows(backup, manifest, backup_keys):
        store.write([dict(rows)])
        copied_count += len(rows)
        progress("rows", copied_count, manifest.rows)


def check_genesis(backup: Path, manifest: Manifest, genesis: Genesis) -> None:
    """Raise `OperationalError` unless the backup belongs to this network."""
    backup_genesis = read_backup_file(backup, manifest.files[0])
    try:
        backup_hash = genesis_hash(genesis_from_json(backup_genesis))
    except Refused as error:
        raise OperationalError(
            f"{backup / GENESIS} is not a genesis file: {error.detail}"
        ) from None
    own_hash = genesis_hash(genesis)
    if backup_hash != own_hash or manifest.genesis_hash != own_hash.hex():
        raise OperationalError(
            f"{backup} is a backup of another network: its genesis hash is "
            f"{backup_hash.hex()[:16]}…, but this node's is {own_hash.hex()[:16]}…"
        )


def read_backup_rows(
    backup: Path, manifest: Manifest, backup_keys: Keys = ()
) -> Iterator[list[Row]]:
    """Yield the rows of each backup segment in order. Raises `OperationalError` if a file was
    modified, truncated or swapped.
    """
    for entry in manifest.files[1:]:  # the first file is the genesis document
        segment = decrypt_segment(backup / entry.name, read_backup_file(backup, entry), backup_keys)
        try:
            rows = decode_segment(segment)
        except Refused as error:
            raise OperationalError(f"cannot decode {backup / entry.name}: {error.detail}") from None
        if len(rows) != entry.rows:
            raise OperationalError(
                f"{backup / entry.name} contains {len(rows)} rows, expected {entry.rows}"
            )
        yield rows


def read_backup_file(backup: Path, entry: BackupFile) -> bytes:
    """Read a backup file. Raises `OperationalError` unless it has the listed size and hash."""
    path = backup / entry.name
    if entry.bytes > FILE_BYTES_MAX:
        raise OperationalError(
            f"{path}: the size in the manifest, {entry.bytes} bytes, exceeds the limit for a "
            "backup file"
        )
    data = read_file(path, entry.bytes)
    if len(data) != entry.bytes:
        size_text = "longer" if len(data) > entry.bytes else f"{len(data)} bytes long"
        raise OperationalError(f"{path} is {size_text}, but the manifest says {entry.bytes} bytes")
    if sha256(data).hexdigest() != entry.sha256:
        raise OperationalError(f"{path} was changed: its SHA-256 does not match {MANIFEST}")
    return data


def verify_restored_ledger(
    store: Store,
    manifest: Manifest,
    genesis: Genesis,
    depth: Depth,
    progress: Progress = ignore_progress,
    check_vote: Verify = verify_vote,
    scratch: Callable[[], WritableStore] = MemoryStore,
) -> Report:
    """Verify that the restored ledger is intact, certified by a quorum and consistent with the
    manifest, and return the report. Raises `OperationalError` otherwise.
    """
    report = verify(
        store, genesis, max(depth, Depth.MERKLE), progress, scratch=scratch, check_vote=check_vote
    )
    if report.findings:
        extra_count = len(report.findings) - 1 + report.omitted_count
        suffix = f", and {extra_count} more" if extra_count else ""
        raise OperationalError(
            f"the backup's ledger failed verification: {report.findings[0].describe()}{suffix}"
        )
    if report.rows != manifest.rows:
        raise OperationalError(
            f"the backup contains {report.rows} rows, but its manifest says {manifest.rows}"
        )
    expected = (manifest.height, manifest.link, manifest.state_root)
    if expected != (report.height, report.link.hex(), report.state_root.hex()):
        raise OperationalError(
            "the backup's ledger does not match the height, block hash or state root in its "
            "manifest"
        )
    _check_certificate(store, manifest)
    return report


def _check_certificate(store: Store, manifest: Manifest) -> None:
    """Raise `OperationalError` unless the manifest's certificate is that of the last block.
    `verify` has already checked its signatures.
    """
    certificate = decode_certificate(manifest)
    if manifest.height == 0:
        if certificate is not None:
            raise OperationalError(
                "the manifest contains a quorum certificate, but the ledger has no blocks"
            )
        return
    try:
        record = read_block(store, manifest.height)
    except CorruptRowError as error:
        raise OperationalError(f"the backup's last block {error}") from None
    if certificate != record.certificate or record.certificate.height != manifest.height:
        raise OperationalError(
            "the certificate in the manifest does not match the last block's certificate"
        )
