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

from tallystick.network.proofs.merkle import Peaks
from tallystick.network.proofs.quorum_certificates import Verify
from tallystick.network.wire import bounds
from tallystick.network.wire.errors import OperationalError, Refused
from tallystick.network.wire.genesis import Genesis
from tallystick.network.wire.keys import verify_vote
from tallystick.node.core.ledger import schema
from tallystick.node.core.ledger.ledger import Ledger
from tallystick.node.core.ledger.pruning_boundary import HORIZON, Horizon, first_of
from tallystick.node.core.ports import Store
from tallystick.node.maintenance.prune.archive import Archive
from tallystick.node.maintenance.prune.unarchive import (
    contents_of,
    gaps_below,
    rows_to_restore,
    unreadable,
)
from tallystick.node.maintenance.verify.checked_reads import Damaged
from tallystick.node.maintenance.verify.findings import Progress, silent
from tallystick.node.storage.memory_store import MemoryStore

ABOVE_MAX: Final = 2 * bounds.CATCH_UP_BLOCKS_MAX
"""Maximum distance from a block to the later block whose certificate covers it."""


@dataclass(frozen=True, slots=True)
class ArchiveReport:
    """The result of checking an archive."""

    files: int
    first: int
    """The lowest block that can be restored, or 0 if none can."""
    last: int
    """The highest block that was checked."""
    faults: tuple[str, ...]
    """One message per damaged file and per gap, including a gap between the archive and the
    ledger.
    """


def check_archive(
    archive: Archive,
    genesis: Genesis,
    ledger: Store | None = None,
    progress: Progress = silent,
    check_vote: Verify = verify_vote,
) -> ArchiveReport:
    """Verify every archive file and return a report. `ledger` is the ledger from which the blocks
    were pruned.

    Raises `OperationalError` if the folder cannot be read, or if the validator set has changed
    since genesis and no ledger is given.
    """
    files = archive.files()
    highest = max((file.last for file in files), default=0)
    unread: dict[Path, str] = {}
    if ledger is None:
        unread |= unreadable(archive, highest + 1, unread)
        above = _top_of(archive, genesis, unread)
    else:
        above = _bottom_of(ledger)
    top, sound = first_of(above), set[Path]()
    for file in files:
        first = first_of(above)
        if file.path in unread or file.first >= first or file.last < first - 1:
            continue
        try:
            pairs = rows_to_restore(above, genesis, file, archive.rows(file), check_vote)
        except OperationalError as error:
            unread[file.path] = str(error)
            continue
        above.write([pairs])
        above = _bottom_of(above)
        sound.add(file.path)
        progress("archive", top - file.first, top)
    first = first_of(above)
    unread |= unreadable(archive, highest + 1, unread.keys() | sound)
    faults = (*unread.values(), *gaps_below(archive, first, unread))
    return ArchiveReport(len(files), first if first < top else 0, top - 1, faults)


def _bottom_of(ledger: Store) -> MemoryStore:
    """Copy the oldest part of a ledger into memory, so that the archive file just before it can be
    verified against it.

    The copy holds the ledger's pruning boundary, validator sets and first blocks. These blocks may
    span several files, because a block range fetched from a peer shares the certificate of its last
    block.
    """
    first = first_of(ledger)
    keys = [schema.at_height(schema.LINK, 0), schema.HORIZON]
    keys += [schema.at_height(schema.BLOCK, at) for at in range(first, first + ABOVE_MAX)]
    rows = dict(ledger.scan(schema.EPOCH))
    return MemoryStore(rows | {key: row for key in keys if (row := ledger.get(key)) is not None})


def _top_of(archive: Archive, genesis: Genesis, unread: dict[Path, str]) -> MemoryStore:
    """Build an empty placeholder ledger, so that an archive can be verified without the node's real
    ledger.

    It starts after the highest archived block that has its own quorum certificate. The certificates
    for the few later blocks are still in the real ledger.
    """
    store = MemoryStore()
    store.write([Ledger(genesis, MemoryStore()).rows.drain()])
    for file in archive.files():
        if file.path in unread:
            continue
        try:
            _, records = contents_of(file, archive.rows(file))
        except (Damaged, Refused):
            continue
        for record in reversed(records):
            header = record.header
            if header.epoch:
                raise OperationalError(
                    f"the validator set has changed since genesis, and {archive.folder} does "
                    "not record the changes: add --config to read them from the node's ledger"
                )
            if record.certificate.height == header.height:
                horizon = Horizon(header, record.result, Peaks().joined())
                store.write([{schema.HORIZON: HORIZON.encode(horizon)}])
                return store
    return store
