"""`tallystick ledger verify` for an archive: checks that its blocks could be restored, without
restoring them.

Files are checked as in `unarchive`, from the highest down, each against the one above. An
archive does not record later validator sets, so without its ledger it can be verified only if the
genesis validator set is unchanged. An archive that starts above block 1 is not an error, because a
node that joined from a snapshot never had the earlier blocks.
"""

from dataclasses import dataclass
from pathlib import Path
from typing import Final

from tallystick.common.errors import OperationalError
from tallystick.network.proofs.merkle import Peaks
from tallystick.network.proofs.quorum_certificates import Verify
from tallystick.network.wire import bounds
from tallystick.network.wire.errors import Refused
from tallystick.network.wire.genesis import Genesis
from tallystick.network.wire.keys import verify_vote
from tallystick.node.core.ledger import schema
from tallystick.node.core.ledger.ledger import Ledger
from tallystick.node.core.ledger.pruning_boundary import (
    HORIZON,
    PruningBoundary,
    first_stored_height,
)
from tallystick.node.core.ports import Store
from tallystick.node.maintenance.prune.archive import Archive
from tallystick.node.maintenance.prune.unarchive import (
    build_restore_rows,
    describe_gaps,
    find_unreadable_files,
    parse_archive_rows,
)
from tallystick.node.maintenance.verify.checked_reads import CorruptRowError
from tallystick.node.maintenance.verify.findings import Progress, ignore_progress
from tallystick.node.storage.memory_store import MemoryStore

CERTIFICATE_DISTANCE_MAX: Final = 2 * bounds.CATCH_UP_BLOCKS_MAX
"""Maximum distance from a block to the later block whose certificate covers it."""


@dataclass(frozen=True, slots=True)
class ArchiveReport:
    files: int
    first: int
    """The lowest block that can be restored, or 0 if none can."""
    last: int
    """The highest block that was checked."""
    errors: tuple[str, ...]
    """One message per damaged file and per gap, including one between archive and ledger."""


def check_archive(
    archive: Archive,
    genesis: Genesis,
    ledger: Store | None = None,
    progress: Progress = ignore_progress,
    check_vote: Verify = verify_vote,
) -> ArchiveReport:
    """Verify every archive file and return a report. `ledger` is the ledger from which the blocks
    were pruned.

    Raises `OperationalError` if the folder cannot be read, or if the validator set has changed
    since genesis and no ledger is given.
    """
    files = archive.list_files()
    max_height = max((file.last_height for file in files), default=0)
    read_errors: dict[Path, str] = {}
    if ledger is None:
        read_errors |= find_unreadable_files(archive, max_height + 1, read_errors)
        anchor_store = _build_placeholder_ledger(archive, genesis, read_errors)
    else:
        anchor_store = _copy_oldest_blocks(ledger)
    anchor_height = first_stored_height(anchor_store)
    verified_paths = set[Path]()
    for file in files:
        first_height = first_stored_height(anchor_store)
        extends_anchor = file.first_height < first_height <= file.last_height + 1
        if file.path in read_errors or not extends_anchor:
            continue
        try:
            rows = build_restore_rows(
                anchor_store, genesis, file, archive.read_rows(file), check_vote
            )
        except OperationalError as error:
            read_errors[file.path] = str(error)
            continue
        anchor_store.write([rows])
        anchor_store = _copy_oldest_blocks(anchor_store)
        verified_paths.add(file.path)
        progress("archive", anchor_height - file.first_height, anchor_height)
    first_height = first_stored_height(anchor_store)
    read_errors |= find_unreadable_files(
        archive, max_height + 1, read_errors.keys() | verified_paths
    )
    errors = (*read_errors.values(), *describe_gaps(archive, first_height, read_errors))
    return ArchiveReport(
        files=len(files),
        first=first_height if first_height < anchor_height else 0,
        last=anchor_height - 1,
        errors=errors,
    )


def _copy_oldest_blocks(ledger: Store) -> MemoryStore:
    """Copy the oldest part of a ledger into memory, so that the archive file just before it can be
    verified against it.

    The copy holds the ledger's pruning boundary, validator sets and first blocks. These blocks may
    span several files, because a block range fetched from a peer shares the certificate of its last
    block.
    """
    first_height = first_stored_height(ledger)
    keys = [schema.height_key(schema.LINK, 0), schema.HORIZON]
    keys += [
        schema.height_key(schema.BLOCK, height)
        for height in range(first_height, first_height + CERTIFICATE_DISTANCE_MAX)
    ]
    rows = dict(ledger.scan(schema.EPOCH))
    return MemoryStore(rows | {key: row for key in keys if (row := ledger.get(key)) is not None})


def _build_placeholder_ledger(
    archive: Archive, genesis: Genesis, read_errors: dict[Path, str]
) -> MemoryStore:
    """Build an empty placeholder ledger, so that an archive can be verified without the node's real
    ledger.

    It starts after the highest archived block that has its own quorum certificate. The certificates
    for the few later blocks are still in the real ledger.
    """
    store = MemoryStore()
    store.write([Ledger(genesis, MemoryStore()).rows.drain()])
    for file in archive.list_files():
        if file.path in read_errors:
            continue
        try:
            _, records = parse_archive_rows(file, archive.read_rows(file))
        except (CorruptRowError, Refused):
            continue
        for record in reversed(records):
            header = record.header
            if header.epoch:
                raise OperationalError(
                    f"the validator set has changed since genesis, and {archive.folder} does "
                    "not record the changes: add --config to read them from the node's ledger"
                )
            if record.certificate.height == header.height:
                boundary = PruningBoundary(header, record.result, Peaks().to_bytes())
                store.write([{schema.HORIZON: HORIZON.encode(boundary)}])
                return store
    return store
