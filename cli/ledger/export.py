"""Implements `tallystick ledger export`, which writes a running node's history as static files for
a web server or CDN (C2SP tlog-tiles).

The command is meant to run periodically. It fetches only new data, never rewrites a full tile, and
replaces the checkpoint last, so that readers never see a checkpoint with missing tiles. Nothing is
written until the checkpoint verifies against the genesis document and the block hashes match its
root. The file format is defined in `network.proofs.log_tiles`.
"""

from dataclasses import dataclass
from pathlib import Path

from tallystick.cli.node_client import NodeClient
from tallystick.common.atomic_files import replace_file
from tallystick.network.proofs.checkpoints import (
    CheckpointDocument,
    document_from_bytes,
    verify_checkpoint,
)
from tallystick.network.proofs.log_tiles import ENTRY_BYTES, LINK_BYTES, WIDTH, Tile, tiles_of
from tallystick.network.proofs.merkle import Log, leaf_hash
from tallystick.network.proofs.signed_notes import Note, parse_note
from tallystick.network.wire import bounds
from tallystick.network.wire.errors import OperationalError, Refused
from tallystick.network.wire.genesis import Genesis

CHECKPOINT = "checkpoint"
DOCUMENT = "checkpoint.json"


@dataclass(frozen=True, slots=True)
class Exported:
    """The result of an export: the number of block hashes in the directory, and the number of files
    written.
    """

    size: int
    written: int
    """Number of files written, excluding the two checkpoint files."""


def export_tiles(folder: Path, client: NodeClient, genesis: Genesis) -> Exported:
    """Update `folder` to the node's latest checkpoint. If `OperationalError` is raised, no file has
    been replaced.
    """
    path = "/v1/checkpoints/latest"
    encoded = client.read(path)
    document = _document(encoded, genesis)
    height = document.checkpoint.statement.height
    note = parse_note(client.read(f"/v1/checkpoints/{height}?form=note"))
    head = document.checkpoint.statement.head(genesis)
    if note.head != head:
        raise OperationalError(
            "the node returned inconsistent copies of one checkpoint: the signed text form "
            "does not match the JSON form; try another node"
        )
    links, before = _links_in(folder, genesis)
    if before > head.size:
        raise OperationalError(
            f"the export directory already has {before} block hashes, but the node's latest "
            f"checkpoint covers only {head.size}; try another node that is up to date"
        )
    while len(links) < head.size:
        links += _links_from(client, len(links), head.size)
    log = Log(map(leaf_hash, links))
    if log.root() != head.root:
        raise OperationalError("the block hashes do not match the checkpoint's root")
    folder.mkdir(parents=True, exist_ok=True)
    written = sum(_write_tile(folder, tile, tile.content(log, links)) for tile in tiles_of(head.size, before))  # fmt: skip
    _replace(folder / DOCUMENT, encoded)
    _replace(folder / CHECKPOINT, _with_lines_of(folder, note).text().encode())
    _sweep(folder, head.size)
    return Exported(head.size, written)


def add_cosignatures(folder: Path, cosigned: bytes) -> int:
    """Add a transparency log witness's cosignatures to the exported checkpoint file, and return how
    many were new.

    The signatures are not verified here; readers verify them with the keys that they trust. Raise
    `OperationalError` if they are for a different checkpoint.
    """
    file = folder / CHECKPOINT
    try:
        own, theirs = parse_note(file.read_bytes()), parse_note(cosigned)
    except (OSError, Refused) as error:
        raise OperationalError(f"{file} or the cosigned note cannot be read: {error}") from None
    if own.head != theirs.head:
        raise OperationalError(
            "the cosigned note is for a different checkpoint than the exported one; have the "
            "exported checkpoint cosigned instead"
        )
    new = tuple(dict.fromkeys(line for line in theirs.lines if line not in own.lines))
    if len(own.lines) + len(new) > bounds.NOTE_LINES_MAX:
        raise OperationalError(
            f"the note would exceed the limit of {bounds.NOTE_LINES_MAX} signature lines"
        )
    _replace(file, Note(own.head, own.lines + new).text().encode())
    return len(new)


def _with_lines_of(folder: Path, note: Note) -> Note:
    """Return a signed checkpoint with any further signatures that the export directory already has
    for it. These are mainly cosignatures from external witnesses.
    """
    file = folder / CHECKPOINT
    known = parse_note(file.read_bytes()) if file.exists() else note
    if known.head != note.head:
        return note
    more = tuple(line for line in known.lines if line not in note.lines)
    return Note(note.head, note.lines + more)


def _document(encoded: bytes, genesis: Genesis) -> CheckpointDocument:
    try:
        document = document_from_bytes(encoded)
    except Refused as refused:
        raise OperationalError(f"the node's checkpoint cannot be read: {refused.detail}") from None
    verdict = verify_checkpoint(document, genesis)
    if verdict.failed is not None:
        raise OperationalError(
            f"the node's checkpoint failed verification: {verdict.failed.sentence}"
        )
    return document


def _links_from(client: NodeClient, first: int, size: int) -> list[bytes]:
    """Fetch at least one block hash, starting at height `first`."""
    data = client.read(f"/v1/history/links?from={first}")
    links = [data[at : at + LINK_BYTES] for at in range(0, len(data), LINK_BYTES)]
    if not links or len(links[-1]) != LINK_BYTES:
        raise OperationalError(f"the node returned no block hashes starting at height {first}")
    return links[: size - first]


def _links_in(folder: Path, genesis: Genesis) -> tuple[list[bytes], int]:
    """Return the previously exported block hashes and their count. Raise `OperationalError` if they
    are damaged or incomplete.
    """
    file = folder / CHECKPOINT
    if not file.exists():
        return [], 0
    try:
        head = parse_note(file.read_bytes()).head
        known = _document((folder / DOCUMENT).read_bytes(), genesis).checkpoint.statement
        size = min(head.size, known.height + 1)
        links = [
            bundle[at + 2 : at + ENTRY_BYTES]
            for tile in tiles_of(size)
            if tile.level is None
            for bundle in [(folder / tile.path).read_bytes()]
            for at in range(0, len(bundle), ENTRY_BYTES)
        ]
    except (OSError, Refused) as error:
        raise OperationalError(
            f"{folder} is damaged ({error}); export to a new directory"
        ) from None
    root = Log(map(leaf_hash, links)).root()
    if len(links) != size or (size == head.size and root != head.root):
        raise OperationalError(f"the export in {folder} is damaged: its block hashes do not match its signed " "checkpoint; export to a new directory")  # fmt: skip
    return links, size


def _write_tile(folder: Path, tile: Tile, content: bytes) -> bool:
    """Write one tile (a file of transparency log hashes) unless it exists, and return whether it
    was new. Raise `OperationalError` if the existing tile differs.
    """
    path = folder / tile.path
    try:
        known = path.read_bytes()
    except FileNotFoundError:
        path.parent.mkdir(parents=True, exist_ok=True)
        _replace(path, content)
        return True
    if known != content:
        raise OperationalError(
            f"{path} differs from the certified history, and exported files are never "
            "overwritten; export to a new directory"
        )
    return False


def _replace(path: Path, content: bytes) -> None:
    replace_file(path, content, mode=0o666, sync_parent=False)


def _sweep(folder: Path, size: int) -> None:
    """Delete partial transparency log tiles that full tiles have superseded.

    The format allows this. The newest partial tiles are kept for readers with an older checkpoint.
    """
    for tile in tiles_of(size):
        partial = folder / f"{tile.path}.p"
        if tile.full and tile.index >= size // WIDTH - 2 and partial.is_dir():
            for each in sorted(partial.iterdir()):
                each.unlink()
            partial.rmdir()
