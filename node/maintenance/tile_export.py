"""Writes a running node's history as static files for a web server or CDN (C2SP tlog-tiles).

The export is meant to run periodically. It fetches only new data, never rewrites a full tile, and
replaces the checkpoint last, so that readers never see a checkpoint with missing tiles. Nothing is
written until the checkpoint verifies against the genesis document and the block hashes match its
root. The file format is defined in `network.proofs.log_tiles`.
"""

from dataclasses import dataclass
from pathlib import Path

from tallystick.common.atomic_files import replace_file
from tallystick.common.errors import OperationalError
from tallystick.network.proofs.checkpoints import (
    CheckpointDocument,
    checkpoint_from_bytes,
    verify_checkpoint,
)
from tallystick.network.proofs.epoch_steps import EPOCH_PAGE, EpochPage, get_start_epoch
from tallystick.network.proofs.json_format import from_document, parse_proof_json
from tallystick.network.proofs.log_tiles import ENTRY_BYTES, LINK_BYTES, WIDTH, Tile, iter_tiles
from tallystick.network.proofs.merkle import Log, leaf_hash
from tallystick.network.proofs.signed_notes import SignedNote, parse_note
from tallystick.network.proofs.trust import Trust, get_shared_trust
from tallystick.network.wire import bounds
from tallystick.network.wire.errors import Refused
from tallystick.network.wire.genesis import Genesis
from tallystick.node.maintenance.node_client import NodeClient

CHECKPOINT_FILE = "checkpoint"
CHECKPOINT_JSON_FILE = "checkpoint.json"


@dataclass(frozen=True, slots=True)
class ExportResult:
    """The result of an export: the number of block hashes in the directory, and the number of files
    written.
    """

    size: int
    written: int
    """Number of files written, excluding the two checkpoint files."""


def export_tiles(folder: Path, client: NodeClient, genesis: Genesis) -> ExportResult:
    """Update `folder` to the node's latest checkpoint. If `OperationalError` is raised, no file has
    been replaced.
    """
    checkpoint_json = client.read("/v1/checkpoints/latest")
    document = _verify_checkpoint_document(checkpoint_json, genesis, client)
    height = document.checkpoint.statement.height
    note = parse_note(client.read(f"/v1/checkpoints/{height}?form=note"))
    head = document.checkpoint.statement.head(genesis)
    if note.head != head:
        raise OperationalError(
            "the node returned inconsistent copies of one checkpoint: the signed text form "
            "does not match the JSON form; try another node"
        )
    block_hashes, previous_size = _read_exported_hashes(folder, genesis, client)
    if previous_size > head.size:
        raise OperationalError(
            f"the export directory already has {previous_size} block hashes, but the node's latest "
            f"checkpoint covers only {head.size}; try another node that is up to date"
        )
    while len(block_hashes) < head.size:
        block_hashes += _fetch_block_hashes(client, len(block_hashes), head.size)
    log = Log(map(leaf_hash, block_hashes))
    if log.root() != head.root:
        raise OperationalError("the block hashes do not match the checkpoint's root")
    folder.mkdir(parents=True, exist_ok=True)
    files_written = 0
    for tile in iter_tiles(head.size, previous_size):
        if _write_tile(folder, tile, tile.build_content(log, block_hashes)):
            files_written += 1
    _write_atomically(folder / CHECKPOINT_JSON_FILE, checkpoint_json)
    merged_note = _merge_existing_signatures(folder, note)
    _write_atomically(folder / CHECKPOINT_FILE, merged_note.text().encode())
    _delete_superseded_tiles(folder, head.size)
    return ExportResult(head.size, files_written)


def add_cosignatures(folder: Path, cosigned: bytes) -> int:
    """Add a transparency log witness's cosignatures to the exported checkpoint file, and return how
    many were new.

    The signatures are not verified here; readers verify them with the keys that they trust. Raise
    `OperationalError` if they are for a different checkpoint.
    """
    file = folder / CHECKPOINT_FILE
    try:
        exported_note = parse_note(file.read_bytes())
        cosigned_note = parse_note(cosigned)
    except (OSError, Refused) as error:
        raise OperationalError(f"{file} or the cosigned note cannot be read: {error}") from None
    if exported_note.head != cosigned_note.head:
        raise OperationalError(
            "the cosigned note is for a different checkpoint than the exported one; have the "
            "exported checkpoint cosigned instead"
        )
    new_lines = tuple(
        dict.fromkeys(line for line in cosigned_note.lines if line not in exported_note.lines)
    )
    if len(exported_note.lines) + len(new_lines) > bounds.NOTE_LINES_MAX:
        raise OperationalError(
            f"the note would exceed the limit of {bounds.NOTE_LINES_MAX} signature lines"
        )
    merged_note = SignedNote(exported_note.head, exported_note.lines + new_lines)
    _write_atomically(file, merged_note.text().encode())
    return len(new_lines)


def _merge_existing_signatures(folder: Path, note: SignedNote) -> SignedNote:
    """Return a signed checkpoint with any further signatures that the export directory already has
    for it. These are mainly cosignatures from external witnesses.
    """
    file = folder / CHECKPOINT_FILE
    existing_note = parse_note(file.read_bytes()) if file.exists() else note
    if existing_note.head != note.head:
        return note
    extra_lines = tuple(line for line in existing_note.lines if line not in note.lines)
    return SignedNote(note.head, note.lines + extra_lines)


def _verify_checkpoint_document(
    checkpoint_json: bytes, genesis: Genesis, client: NodeClient
) -> CheckpointDocument:
    try:
        document = checkpoint_from_bytes(checkpoint_json)
        _fetch_epoch_steps(client, get_shared_trust(genesis), get_start_epoch(document.epochs))
    except Refused as error:
        raise OperationalError(f"the node's checkpoint cannot be read: {error.detail}") from None
    result = verify_checkpoint(document, genesis)
    if result.failed is not None:
        raise OperationalError(
            f"the node's checkpoint failed verification: {result.failed.sentence}"
        )
    return document


def _fetch_epoch_steps(client: NodeClient, trust: Trust, needed: int) -> None:
    """Extend `trust` up to epoch `needed`, or as far as the node can."""
    while (known := trust.epoch) < needed:
        document = parse_proof_json(client.read(f"/v1/epochs?from={known + 1}"))
        trust.extend(from_document(EpochPage, EPOCH_PAGE, document).epochs)
        if trust.epoch == known:
            return


def _fetch_block_hashes(client: NodeClient, first: int, size: int) -> list[bytes]:
    """Fetch at least one block hash, starting at height `first`."""
    data = client.read(f"/v1/history/links?from={first}")
    block_hashes = [
        data[offset : offset + LINK_BYTES] for offset in range(0, len(data), LINK_BYTES)
    ]
    if not block_hashes or len(block_hashes[-1]) != LINK_BYTES:
        raise OperationalError(f"the node returned no block hashes starting at height {first}")
    return block_hashes[: size - first]


def _read_exported_hashes(
    folder: Path, genesis: Genesis, client: NodeClient
) -> tuple[list[bytes], int]:
    """Return the previously exported block hashes and their count. Raise `OperationalError` if they
    are damaged or incomplete.
    """
    file = folder / CHECKPOINT_FILE
    if not file.exists():
        return [], 0
    try:
        head = parse_note(file.read_bytes()).head
        checkpoint_json = (folder / CHECKPOINT_JSON_FILE).read_bytes()
        document = _verify_checkpoint_document(checkpoint_json, genesis, client)
        size = min(head.size, document.checkpoint.statement.height + 1)
        block_hashes = []
        for tile in iter_tiles(size):
            if tile.level is None:  # a bundle of entries, each a two-byte length and a block hash
                bundle = (folder / tile.path).read_bytes()
                offsets = range(0, len(bundle), ENTRY_BYTES)
                block_hashes += [bundle[offset + 2 : offset + ENTRY_BYTES] for offset in offsets]
    except (OSError, Refused) as error:
        raise OperationalError(
            f"{folder} is damaged ({error}); export to a new directory"
        ) from None
    root = Log(map(leaf_hash, block_hashes)).root()
    if len(block_hashes) != size or (size == head.size and root != head.root):
        raise OperationalError(
            f"the export in {folder} is damaged: its block hashes do not match its signed "
            "checkpoint; export to a new directory"
        )
    return block_hashes, size


def _write_tile(folder: Path, tile: Tile, content: bytes) -> bool:
    """Write one tile (a file of transparency log hashes) unless it exists, and return whether it
    was new. Raise `OperationalError` if the existing tile differs.
    """
    path = folder / tile.path
    try:
        existing = path.read_bytes()
    except FileNotFoundError:
        path.parent.mkdir(parents=True, exist_ok=True)
        _write_atomically(path, content)
        return True
    if existing != content:
        raise OperationalError(
            f"{path} differs from the certified history, and exported files are never "
            "overwritten; export to a new directory"
        )
    return False


def _write_atomically(path: Path, content: bytes) -> None:
    replace_file(path, content, mode=0o666, sync_parent=False)


def _delete_superseded_tiles(folder: Path, size: int) -> None:
    """Delete partial transparency log tiles that full tiles have superseded.

    The format allows this. The newest partial tiles are kept for readers with an older checkpoint.
    """
    for tile in iter_tiles(size):
        partial_dir = folder / f"{tile.path}.p"
        if tile.is_full and tile.index >= size // WIDTH - 2 and partial_dir.is_dir():
            for path in sorted(partial_dir.iterdir()):
                path.unlink()
            partial_dir.rmdir()
