"""`tallystick ledger verify` for an archive: checks whether its blocks could be put back, without doing so.

Each file is checked as `putting_back` does it, from the highest down, each against the one above it. An archive does
not say who the members of later epochs were, so without its ledger it can be checked only as far as the members of
genesis go. Decided here: what counts as a fault. An archive that begins above block 1 is none: a node that joined
from a snapshot never had the blocks below.
"""

from dataclasses import dataclass
from pathlib import Path
from typing import Final

from tallystick.network.proofs.certificates import Verify
from tallystick.network.proofs.merkle import Peaks
from tallystick.network.wire import bounds
from tallystick.network.wire.faults import OperationalError, Refused
from tallystick.network.wire.genesis import Genesis
from tallystick.network.wire.keys import verify_vote
from tallystick.node.core.ledger import schema
from tallystick.node.core.ledger.horizon import HORIZON, Horizon, first_of
from tallystick.node.core.ledger.ledger import Ledger
from tallystick.node.core.ports import Store
from tallystick.node.storage.memory import MemoryStore
from tallystick.node.upkeep.prune.archive import Archive
from tallystick.node.upkeep.prune.putting_back import contents_of, gaps_below, rows_back, unreadable
from tallystick.node.upkeep.verify.damaged import Damaged
from tallystick.node.upkeep.verify.findings import Progress, silent

ABOVE_MAX: Final = 2 * bounds.CATCH_UP_BLOCKS_MAX
"""A block's certificate is its own or that of a block at most this far above it."""


@dataclass(frozen=True, slots=True)
class ArchiveReport:
    """The result of checking an archive."""

    files: int
    first: int
    """The lowest block that can be put back; 0 if none can."""
    last: int
    """The highest block that was checked."""
    faults: tuple[str, ...]
    """One sentence for each damaged file, and for each gap, also one between archive and ledger."""


def check_archive(
    archive: Archive,
    genesis: Genesis,
    ledger: Store | None = None,
    progress: Progress = silent,
    check_vote: Verify = verify_vote,
) -> ArchiveReport:
    """Check every file, and return the report. `ledger` is the one that the archive belongs to.

    Raises `OperationalError` if the folder cannot be read, or if the members have changed since genesis and there is
    no ledger to say who they were.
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
            pairs = rows_back(above, genesis, file, archive.rows(file), check_vote)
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
    """Return what the next lower file is checked against: the ledger's horizon, the members of each
    epoch, and its first blocks. These may span several files, since a run of blocks that was
    fetched from a peer shares the certificate of its last block."""
    first = first_of(ledger)
    keys = [schema.at_height(schema.LINK, 0), schema.HORIZON]
    keys += [schema.at_height(schema.BLOCK, at) for at in range(first, first + ABOVE_MAX)]
    rows = dict(ledger.scan(schema.EPOCH))
    return MemoryStore(rows | {key: row for key in keys if (row := ledger.get(key)) is not None})


def _top_of(archive: Archive, genesis: Genesis, unread: dict[Path, str]) -> MemoryStore:
    """Return a ledger that begins above the highest archived block with a certificate of its own. The few blocks
    above that one are certified by blocks that are still in the ledger."""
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
                    f"the members have changed since genesis, and {archive.folder} does not say who they were: add --config, whose"
                    f" ledger does"
                )
            if record.certificate.height == header.height:
                horizon = Horizon(header, record.result, Peaks().joined())
                store.write([{schema.HORIZON: HORIZON.encode(horizon)}])
                return store
    return store
