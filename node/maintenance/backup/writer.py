"""`tallystick ledger backup`: writes a point-in-time copy of the certified ledger to a folder.

Rows come from a stopped node's database, or from a snapshot served by a running node's API. Every
file is durable before the manifest lists it. `segment_files` encrypts the files and `restore`
validates the rows.
"""

from collections.abc import Iterable
from hashlib import sha256
from pathlib import Path

from tallystick.network.wire.blocks import link_of
from tallystick.network.wire.digest import ZERO
from tallystick.network.wire.errors import OperationalError
from tallystick.network.wire.genesis import Genesis, chain_of, genesis_hash, genesis_to_json
from tallystick.node.core.ledger import schema
from tallystick.node.core.ledger.block_record import BlockRecord
from tallystick.node.core.ledger.ledger import Ledger
from tallystick.node.maintenance.backup.manifest import (
    CERTIFICATE,
    GENESIS,
    MANIFEST,
    BackupFile,
    Manifest,
    encoded,
    sealed,
)
from tallystick.node.maintenance.backup_segments import SEGMENT, SEGMENT_BYTES, Row
from tallystick.node.maintenance.data_folder import write_file
from tallystick.node.maintenance.segment_files import seal
from tallystick.node.maintenance.verify.checked_reads import Damaged, block_record, final_of
from tallystick.node.maintenance.verify.findings import Progress, silent
from tallystick.node.storage.folder_contents import user_entries
from tallystick.node.storage.key_encryption_key import KeyEncryption
from tallystick.node.storage.memory_store import MemoryStore


class BackupWriter:
    """Writes a backup: call `add` with all rows, then `finish`."""

    def __init__(
        self,
        folder: Path,
        genesis: Genesis,
        progress: Progress = silent,
        key: KeyEncryption | None = None,
    ) -> None:
        """Create `folder`, which must be empty or contain only an unfinished backup. Rows are
        encrypted with `key`, or left unencrypted if it is None.
        """
        self._folder = folder
        self._genesis = genesis
        self._progress = progress
        self._key = key
        self._files: list[BackupFile] = []
        self._waiting: list[Row] = []
        self._size = 0
        self._rows = 0
        self._final: bytes | None = None
        self._tip_key, self._tip = b"", None  # type: bytes, bytes | None
        _prepare_folder(folder)
        self._write(GENESIS, genesis_to_json(genesis), 0)

    def add(self, rows: Iterable[Row]) -> None:
        """Add rows, in any order."""
        for key, value in rows:
            if key == schema.FINAL:
                self._final = value
            elif key[:1] == schema.BLOCK and key > self._tip_key:
                self._tip_key, self._tip = key, value
            self._waiting.append((key, value))
            self._size += len(key) + len(value) + 10
            if self._size >= SEGMENT_BYTES:
                self._flush()

    def finish(self) -> Manifest:
        """Write and return the manifest, completing the backup. Raises `OperationalError` if the
        last block added is not the recorded last final block.
        """
        if self._waiting:
            self._flush()
        manifest = self._manifest()
        write_file(self._folder / MANIFEST, encoded(manifest))
        return manifest

    def _flush(self) -> None:
        name = f"rows-{len(self._files) - 1:06}.seg"
        segment = SEGMENT.encode(self._waiting)
        data = segment if self._key is None else seal(name, segment, self._key)
        self._write(name, data, len(self._waiting))
        self._rows += len(self._waiting)
        self._waiting, self._size = [], 0
        self._progress("rows", self._rows, 0)

    def _write(self, name: str, data: bytes, rows: int) -> None:
        write_file(self._folder / name, data)
        self._files.append(BackupFile(name, len(data), sha256(data).hexdigest(), rows))

    def _manifest(self) -> Manifest:
        genesis = self._genesis
        hash_ = genesis_hash(genesis)
        try:
            height, link = final_of(self._final)
            tip = block_record(self._tip) if self._tip is not None and height else None
        except Damaged as damaged:
            raise OperationalError(
                f"the ledger's last final block {damaged}: run `tallystick ledger verify` first"
            ) from None
        if height and not _ends_with(tip, height, link):
            raise OperationalError(
                f"the ledger's last stored block is not its last final block, {height}: run "
                "`tallystick ledger verify` first"
            )
        certificate = CERTIFICATE.encode(tip.certificate).hex() if tip is not None else ""
        root = tip.result.state_root if tip is not None else _first_root(genesis)
        return sealed(
            Manifest(
                "tallystick-backup/1",
                hash_.hex(),
                chain_of(hash_),
                height,
                link.hex(),
                root.hex(),
                tip.header.time_ms if tip is not None else genesis.created_ms,
                certificate,
                self._rows,
                tuple(self._files),
            )
        )


def _ends_with(tip: BlockRecord | None, height: int, link: bytes) -> bool:
    return (
        tip is not None
        and tip.header.height == height == tip.certificate.height
        and link_of(tip.header, tip.result) == link
    )


def _first_root(genesis: Genesis) -> bytes:
    return Ledger(genesis, MemoryStore()).state.root or ZERO


def _prepare_folder(folder: Path) -> None:
    try:
        folder.mkdir(mode=0o700, parents=True, exist_ok=True)
        there = {path.name for path in user_entries(folder)}
    except OSError as error:
        raise OperationalError(f"cannot write a backup to {folder}: {error.strerror}") from None
    if MANIFEST in there:
        raise OperationalError(f"{folder} already contains a backup; choose an empty or new folder")
    ours = [name for name in there if name == GENESIS or name.endswith((".seg", ".new"))]
    if len(ours) != len(there):
        raise OperationalError(f"{folder} is not empty; choose an empty or new folder")
    for name in ours:
        (folder / name).unlink()  # left by an interrupted backup
