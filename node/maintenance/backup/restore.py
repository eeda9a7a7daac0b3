"""`tallystick ledger restore`: recreates a node's ledger from a backup that is intact and covered
by a quorum certificate.

The manifest, files and rows are checked first. The resulting ledger is then verified up to the
state root in the last certificate, and only then moved into place.

A restored node follows the network and never repeats a vote. Backups contain neither the
double-sign guard nor the vote key, and a validator refuses to start if its guard is ahead of the
restored database, which is the case once it has ever signed.
"""

from collections.abc import Iterator
from dataclasses import dataclass
from hashlib import sha256
from pathlib import Path

from tallystick.network.proofs.quorum_certificates import Verify
from tallystick.network.wire.errors import OperationalError, Refused
from tallystick.network.wire.genesis import Genesis, genesis_from_json, genesis_hash
from tallystick.network.wire.keys import verify_vote
from tallystick.node.core.ports import Store
from tallystick.node.maintenance.atomic_swap import StagingFolder
from tallystick.node.maintenance.backup.manifest import (
    GENESIS,
    MANIFEST,
    BackupFile,
    Manifest,
    certificate_of,
    read_manifest,
)
from tallystick.node.maintenance.backup_segments import Row, rows_of_segment
from tallystick.node.maintenance.data_folder import DataFolder
from tallystick.node.maintenance.ports import WritableStore
from tallystick.node.maintenance.segment_files import FILE_BYTES_MAX, open_segment
from tallystick.node.maintenance.store_factory import Keys
from tallystick.node.maintenance.verify.checked_reads import Damaged, read_block
from tallystick.node.maintenance.verify.findings import Depth, Progress, Report, silent
from tallystick.node.maintenance.verify.procedure import verify
from tallystick.node.storage.keyring import is_sealed


@dataclass(frozen=True, slots=True)
class Restored:
    """The result of a restore: the backup's manifest and the verification report of the restored
    ledger.
    """

    manifest: Manifest
    report: Report


def restore(
    backup: Path,
    folder: Path,
    genesis: Genesis,
    depth: Depth = Depth.MERKLE,
    progress: Progress = silent,
    *,
    keys: Keys = (),
    opens: Keys = (),
    check_vote: Verify = verify_vote,
) -> Restored:
    """Restore a backup to `folder`/ledger and return the verification result. On
    `OperationalError`, nothing has been changed.

    The first of `keys` encrypts the restored ledger, and `opens` are additional keys for decrypting
    the backup. A folder that already has a ledger is refused, because overwriting it would lose the
    node's record of its votes.
    """
    with DataFolder(folder, keys) as held:
        aside = StagingFolder(held, "restore")
        if held.has("ledger") and not aside.ready:
            raise OperationalError(
                f"{folder} already has a ledger. To replace it, move it away first and keep "
                "it, because it may be needed as evidence"
            )
        if is_sealed(folder) and not keys:
            raise OperationalError(
                f"{folder} has a keyring, but no key is set in [storage]: move the keyring "
                "away first"
            )
        manifest = read_manifest(backup)
        if aside.ready:  # an earlier call verified it and was interrupted during the swap
            aside.exchange()
            return _in_place(held, manifest, genesis, depth, progress, check_vote)
        store = aside.open(from_scratch=True)
        try:
            fill(store, backup, manifest, genesis, progress, (*opens, *keys))
            report = prove(store, manifest, genesis, depth, progress, check_vote)
        except OperationalError:
            store.close()
            aside.drop()
            raise
        store.close()
        aside.set_ready()
        aside.exchange()
        return Restored(manifest, report)


def _in_place(
    folder: DataFolder,
    manifest: Manifest,
    genesis: Genesis,
    depth: Depth,
    progress: Progress,
    check_vote: Verify,
) -> Restored:
    store = folder.ledger()
    try:
        return Restored(manifest, prove(store, manifest, genesis, depth, progress, check_vote))
    finally:
        store.close()


def fill(
    store: WritableStore,
    backup: Path,
    manifest: Manifest,
    genesis: Genesis,
    progress: Progress = silent,
    opens: Keys = (),
) -> None:
    """Copy all rows of a backup into an empty database, verifying and decrypting each file.

    `opens` are the decryption keys to try.
    """
    check_genesis(backup, manifest, genesis)
    done = 0
    for rows in rows_of(backup, manifest, opens):
        store.write([dict(rows)])
        done += len(rows)
        progress("rows", done, manifest.rows)


def check_genesis(backup: Path, manifest: Manifest, genesis: Genesis) -> None:
    """Raise `OperationalError` unless the backup belongs to this network."""
    theirs = read_file(backup, manifest.files[0])
    try:
        hash_ = genesis_hash(genesis_from_json(theirs))
    except Refused as refused:
        raise OperationalError(
            f"{backup / GENESIS} is not a genesis file: {refused.detail}"
        ) from None
    if not hash_.hex() == manifest.genesis_hash == genesis_hash(genesis).hex():
        raise OperationalError(
            f"{backup} is a backup of another network: its genesis hash is "
            f"{hash_.hex()[:16]}…, but this node's is {genesis_hash(genesis).hex()[:16]}…"
        )


def rows_of(backup: Path, manifest: Manifest, opens: Keys = ()) -> Iterator[list[Row]]:
    """Yield the rows of each backup segment in order. Raises `OperationalError` if a file was
    modified, truncated or swapped.
    """
    for entry in manifest.files[1:]:
        segment = open_segment(backup / entry.name, read_file(backup, entry), opens)
        try:
            rows = rows_of_segment(segment)
        except Refused as refused:
            raise OperationalError(
                f"cannot decode {backup / entry.name}: {refused.detail}"
            ) from None
        if len(rows) != entry.rows:
            raise OperationalError(
                f"{backup / entry.name} contains {len(rows)} rows, expected {entry.rows}"
            )
        yield rows


def read_file(backup: Path, entry: BackupFile) -> bytes:
    """Read a backup file. Raises `OperationalError` if its size or hash does not match the
    manifest.
    """
    path = backup / entry.name
    if entry.bytes > FILE_BYTES_MAX:
        raise OperationalError(
            f"{path}: the size in the manifest, {entry.bytes} bytes, exceeds the limit for a "
            "backup file"
        )
    try:
        with path.open("rb") as file:
            data = file.read(entry.bytes + 1)
    except OSError as error:
        raise OperationalError(f"{path}: {error.strerror}") from None
    if len(data) != entry.bytes:
        size = "longer" if len(data) > entry.bytes else f"{len(data)} bytes long"
        raise OperationalError(f"{path} is {size}, but the manifest says {entry.bytes} bytes")
    if sha256(data).hexdigest() != entry.sha256:
        raise OperationalError(f"{path} was changed: its SHA-256 does not match {MANIFEST}")
    return data


def prove(
    store: Store,
    manifest: Manifest,
    genesis: Genesis,
    depth: Depth,
    progress: Progress = silent,
    check_vote: Verify = verify_vote,
) -> Report:
    """Verify that the restored ledger is intact, certified by a quorum and consistent with the
    manifest, and return the report. Raises `OperationalError` otherwise.
    """
    report = verify(store, genesis, max(depth, Depth.MERKLE), progress, check_vote=check_vote)
    if report.findings:
        more = len(report.findings) - 1 + report.left_out
        raise OperationalError(
            f"the backup's ledger failed verification: {report.findings[0].sentence()}"
            + (f", and {more} more" if more else "")
        )
    if report.rows != manifest.rows:
        raise OperationalError(
            f"the backup contains {report.rows} rows, but its manifest says {manifest.rows}"
        )
    said = (manifest.height, manifest.link, manifest.state_root)
    if said != (report.height, report.link.hex(), report.state_root.hex()):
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
    certificate = certificate_of(manifest)
    if manifest.height == 0:
        if certificate is not None:
            raise OperationalError(
                "the manifest contains a quorum certificate, but the ledger has no blocks"
            )
        return
    try:
        record = read_block(store, manifest.height)
    except Damaged as damaged:
        raise OperationalError(f"the backup's last block {damaged}") from None
    if certificate != record.certificate or record.certificate.height != manifest.height:
        raise OperationalError(
            "the certificate in the manifest does not match the last block's certificate"
        )
