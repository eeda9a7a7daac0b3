"""`tallystick ledger backup`: writes a point-in-time copy of the certified ledger to a folder.

Rows come from a stopped node's database, or from a snapshot served by a running node's API. Every
file is durable before the manifest lists it. `segment_files` encrypts the files and `restore`
validates the rows.
"""

from collections.abc import Iterable
from hashlib import sha256
from pathlib import Path

from tallystick.common.errors import OperationalError
from tallystick.network.wire.blocks import compute_link
from tallystick.network.wire.digest import ZERO
from tallystick.network.wire.genesis import Genesis, chain_of, genesis_hash, genesis_to_json
from tallystick.node.core.ledger import schema
from tallystick.node.core.ledger.block_record import BlockRecord
from tallystick.node.core.ledger.ledger import Ledger
from tallystick.node.maintenance.backup.manifest import (
    CERTIFICATE,
    GENESIS,
    MANIFEST,
    SERIES_LABEL,
    BackupFile,
    Manifest,
    add_digest,
    encode_manifest,
)
from tallystick.node.maintenance.backup_segments import SEGMENT, SEGMENT_BYTES, Row
from tallystick.node.maintenance.data_folder import write_file
from tallystick.node.maintenance.segment_files import encrypt_segment
from tallystick.node.maintenance.verify.checked_reads import (
    CorruptRowError,
    decode_block_record,
    decode_final_row,
)
from tallystick.node.maintenance.verify.findings import Progress, ignore_progress
from tallystick.node.storage.folder_contents import list_user_entries
from tallystick.node.storage.key_encryption_key import KeyEncryptionKey
from tallystick.node.storage.memory_store import MemoryStore

SEGMENT_ROWS_MAX = 32_768
"""Ends a segment of small rows early, because they take several times their size in memory."""


class BackupWriter:
    """Writes a backup: call `add` with all rows, then `finish`."""

    def __init__(
        self,
        folder: Path,
        genesis: Genesis,
        progress: Progress = ignore_progress,
        key: KeyEncryptionKey | None = None,
    ) -> None:
        """Create `folder`, which must be empty or contain only an unfinished backup. Rows are
        encrypted with `key`, or left unencrypted if it is None.
        """
        self._folder = folder
        self._genesis = genesis
        self._progress = progress
        self._key = key
        self._files: list[BackupFile] = []
        self._buffered_rows: list[Row] = []
        self._size = 0
        self._row_count = 0
        self._final_row: bytes | None = None
        self._tip_key = b""
        self._tip: bytes | None = None
        _prepare_folder(folder)
        self._write_backup_file(GENESIS, genesis_to_json(genesis), row_count=0)

    def add(self, rows: Iterable[Row]) -> None:
        """Add rows, in any order."""
        for key, value in rows:
            if key == schema.FINAL:
                self._final_row = value
            elif key[:1] == schema.BLOCK and key > self._tip_key:
                self._tip_key, self._tip = key, value
            self._buffered_rows.append((key, value))
            self._size += len(key) + len(value) + 10
            if self._size >= SEGMENT_BYTES or len(self._buffered_rows) == SEGMENT_ROWS_MAX:
                self._flush_segment()

    def finish(self) -> Manifest:
        """Write and return the manifest, completing the backup. Raises `OperationalError` if the
        last block added is not the recorded last final block.
        """
        if self._buffered_rows:
            self._flush_segment()
        manifest = self._build_manifest()
        write_file(self._folder / MANIFEST, encode_manifest(manifest))
        return manifest

    def _flush_segment(self) -> None:
        name = f"rows-{len(self._files) - 1:06}.seg"
        segment = SEGMENT.encode(self._buffered_rows)
        data = segment if self._key is None else encrypt_segment(name, segment, self._key)
        self._write_backup_file(name, data, len(self._buffered_rows))
        self._row_count += len(self._buffered_rows)
        self._buffered_rows, self._size = [], 0
        self._progress("rows", self._row_count, 0)

    def _write_backup_file(self, name: str, data: bytes, row_count: int) -> None:
        write_file(self._folder / name, data)
        self._files.append(BackupFile(name, len(data), sha256(data).hexdigest(), row_count))

    def _build_manifest(self) -> Manifest:
        genesis = self._genesis
        network_hash = genesis_hash(genesis)
        try:
            height, block_hash = decode_final_row(self._final_row)
            tip = decode_block_record(self._tip) if self._tip is not None and height else None
        except CorruptRowError as error:
            raise OperationalError(
                f"the ledger's last final block {error}: run `tallystick ledger verify` first"
            ) from None
        if height and not _is_certified_tip(tip, height, block_hash):
            raise OperationalError(
                f"the ledger's last stored block is not its last final block, {height}: run "
                "`tallystick ledger verify` first"
            )
        certificate = CERTIFICATE.encode(tip.certificate).hex() if tip is not None else ""
        root = tip.result.state_root if tip is not None else _genesis_state_root(genesis)
        manifest = Manifest(
            format="tallystick-backup/1",
            genesis_hash=network_hash.hex(),
            chain=chain_of(network_hash),
            height=height,
            link=block_hash.hex(),
            state_root=root.hex(),
            time_ms=tip.header.time_ms if tip is not None else genesis.created_ms,
            certificate=certificate,
            rows=self._row_count,
            files=tuple(self._files),
        )
        return add_digest(manifest)


def _is_certified_tip(tip: BlockRecord | None, height: int, block_hash: bytes) -> bool:
    return (
        tip is not None
        and tip.header.height == height == tip.certificate.height
        and compute_link(tip.header, tip.result) == block_hash
    )


def _genesis_state_root(genesis: Genesis) -> bytes:
    return Ledger(genesis, MemoryStore()).state.root or ZERO


def _prepare_folder(folder: Path) -> None:
    try:
        folder.mkdir(mode=0o700, parents=True, exist_ok=True)
        entry_names = {path.name for path in list_user_entries(folder)} - {SERIES_LABEL}
    except OSError as error:
        raise OperationalError(f"cannot write a backup to {folder}: {error.strerror}") from None
    if MANIFEST in entry_names:
        raise OperationalError(f"{folder} already contains a backup; choose an empty or new folder")
    leftovers = [name for name in entry_names if name == GENESIS or name.endswith((".seg", ".new"))]
    if len(leftovers) != len(entry_names):
        raise OperationalError(f"{folder} is not empty; choose an empty or new folder")
    for name in leftovers:
        (folder / name).unlink()  # left by an interrupted backup
