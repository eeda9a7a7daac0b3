"""`tallystick ledger repair`: reports the damage, rebuilds the ledger from certified blocks and
replaces the damaged ledger.

The node's commitments are recovered first, so that a validator that may have lost a vote is refused
before any change. The new ledger is then built in a staging folder, verified and swapped in. An
interrupted repair resumes when run again. The double-sign guard file and the vote key are never
opened for writing, and the damaged ledger is kept under another name.
"""

from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path

from tallystick.consensus.raft.state import RECORD as RAFT_RECORD
from tallystick.network.proofs.quorum_certificates import Verify
from tallystick.network.wire.errors import OperationalError, Refused, present
from tallystick.network.wire.genesis import Genesis
from tallystick.network.wire.keys import verify_vote
from tallystick.node.core.ledger import schema
from tallystick.node.core.ledger.ledger import Ledger
from tallystick.node.core.ledger.pruning_boundary import first_of, whole_from
from tallystick.node.core.ledger.state_loader import check_network
from tallystick.node.core.ports import Store
from tallystick.node.core.sync.block_outlines import is_whole
from tallystick.node.maintenance.atomic_swap import StagingFolder
from tallystick.node.maintenance.data_folder import DataFolder
from tallystick.node.maintenance.join.snapshot_download import SnapshotFetcher, SnapshotSources
from tallystick.node.maintenance.ports import Folder, WritableStore
from tallystick.node.maintenance.prune.archive import Archive, ArchivedBlocks
from tallystick.node.maintenance.prune.block_completion import LocalBlocks, fill, fill_from_members
from tallystick.node.maintenance.prune.unarchive import restore_windows
from tallystick.node.maintenance.repair.block_salvage import archive_rest
from tallystick.node.maintenance.repair.rebuild import AskPeers, LedgerRebuilder
from tallystick.node.maintenance.repair.safety_state import (
    Commitments,
    VoteRecordLost,
    recover_commitments,
)
from tallystick.node.maintenance.store_factory import Keys
from tallystick.node.maintenance.verify.checked_reads import (
    Damaged,
    highest,
    lowest,
    read,
    read_block,
    read_horizon,
)
from tallystick.node.maintenance.verify.findings import Depth, Finding, Progress, silent
from tallystick.node.maintenance.verify.procedure import verify
from tallystick.node.storage.keyring import KeyringDamaged
from tallystick.node.storage.leveldb import REPAIR_HINT

CARRIED_PER_WRITE = 256
"""Commitment rows copied per write. A block or batch can be up to 1 MB."""


@dataclass(frozen=True, slots=True)
class RepairTarget:
    """The node whose ledger is being repaired."""

    folder: Path
    genesis: Genesis
    member: bool
    guard_record: bytes | None = None
    """The record from the double-sign guard file, or None for an observer or a key that never
    signed.
    """
    keys: Keys = ()
    """The keys that decrypt the data folder. Empty if it is unencrypted."""
    archive: Archive | None = None
    """The archive of its pruned blocks, if it has one."""


@dataclass(frozen=True, slots=True)
class Repaired:
    """The result of a repair."""

    findings: tuple[Finding, ...]
    height: int
    link: bytes
    state_root: bytes
    rebuilt: bool
    fetched: tuple[int, ...]
    """Heights of the blocks that came from peers."""
    kept: Path | None
    """The folder of the damaged ledger; None if it was not replaced."""
    lost_batches: tuple[str, ...]
    without: tuple[int, ...] = ()
    """Heights of blocks stored as outlines because their transactions are unavailable both locally
    and from validators.
    """
    only_kept: tuple[int, ...] = ()
    """Heights of full blocks that exist only in the damaged ledger, because the next block is
    unavailable and they could not be archived.
    """


async def repair(
    node: RepairTarget,
    ask_peers: AskPeers | None,
    progress: Progress = silent,
    *,
    rebuild: bool = False,
    give_up_held: bool = False,
    check_vote: Verify = verify_vote,
    sources: SnapshotSources | None = None,
    snapshot: bool = False,
) -> Repaired:
    """Repair the ledger in `node.folder` and return the result. The node must be stopped.

    `rebuild` forces a rebuild even if no damage is found. `give_up_held` continues even if payments
    stored for other nodes are lost. A snapshot is requested from `sources` if old blocks are
    unavailable or `snapshot` is True.

    Raises `VoteRecordLost` if the node's vote records are damaged, and `OperationalError` if the
    repair cannot be completed now.
    """
    with DataFolder(node.folder, node.keys) as folder:
        return await repair_in(
            folder,
            node,
            ask_peers,
            progress,
            rebuild or snapshot,
            give_up_held,
            check_vote,
            sources,
            snapshot,
        )


async def repair_in(
    folder: Folder,
    node: RepairTarget,
    ask_peers: AskPeers | None,
    progress: Progress,
    rebuild: bool,
    give_up_held: bool,
    check_vote: Verify,
    sources: SnapshotSources | None = None,
    snapshot: bool = False,
) -> Repaired:
    """Run `repair` in a folder that the caller has already locked."""
    aside = StagingFolder(folder, "repair")
    if aside.ready:
        return _result(folder, node, aside.exchange(), check_vote)
    source = _opened(folder, node)
    try:
        findings: tuple[Finding, ...] = ()
        promises, floor = Commitments({}), 0
        if source is not None:
            check_network(source, node.genesis)
            report = verify(source, node.genesis, Depth.MERKLE, progress, check_vote=check_vote)
            findings = report.findings
            if not (findings or rebuild):
                aside.drop()
                root, without = report.state_root, _without_transactions(source)
                return Repaired((), report.height, report.link, root, False, (), None, (), without)
            floor = highest(source, report.height)
            if node.member and node.genesis.engine == "raft":
                floor = max(floor, _final_in_record(source))
            if node.member:
                promises = recover_commitments(
                    source, node.genesis.engine, floor, node.guard_record
                )
        if promises.lost_batches and not give_up_held:
            raise OperationalError(
                f"{promises.lost_batches[0]}. Repairing the ledger would discard this node's "
                "copies of these payments, which it had promised to store. Nothing was "
                "changed. To repair anyway, add --give-up-held: f other validators also store "
                "each payment (f is the number of faulty validators tolerated)"
            )
        own, came = LocalBlocks(source, _archived(node)), []
        if sources is not None and (snapshot or _lacks_blocks(source)):
            came = await _begin_from_snapshot(aside, own, node, sources, progress, check_vote)
        target = aside.open()
        try:
            rebuilding = LedgerRebuilder(node.genesis, source, target, ask_peers, check_vote, own)
            ledger = await rebuilding.run(floor, progress)
            _carry_over(promises, floor, ledger, target)
            _verify_rebuilt(target, node, progress, check_vote)
            without = _without_transactions(target)
            only_kept = _only_in(source, target, node.archive)
        finally:
            target.close()
    finally:
        if source is not None:
            source.close()
    aside.set_ready()
    kept = aside.exchange()
    return Repaired(
        findings,
        ledger.height,
        ledger.link,
        ledger.state.root,
        True,
        (*came, *rebuilding.fetched),
        kept,
        promises.lost_batches,
        without,
        only_kept,
    )


def _opened(folder: Folder, node: RepairTarget) -> WritableStore | None:
    """Open the damaged ledger. If that fails, return None for a node that has never voted, and
    raise an error for any other node, because its record of votes would be lost.
    """
    try:
        return folder.ledger()
    except KeyringDamaged:
        if not node.member or node.guard_record is None:
            return None
        raise  # its message already says what to do
    except OperationalError as error:
        if not node.member or node.guard_record is None:
            return None
        raise VoteRecordLost(str(error).removesuffix(REPAIR_HINT)) from None


def _archived(node: RepairTarget) -> ArchivedBlocks | None:
    """Return the node's archived blocks, or None if it has no archive folder."""
    if node.archive is None or not node.archive.folder.is_dir():
        return None
    return ArchivedBlocks(node.archive)


async def _begin_from_snapshot(
    aside: StagingFolder,
    own: LocalBlocks,
    node: RepairTarget,
    sources: SnapshotSources,
    progress: Progress,
    check_vote: Verify,
) -> list[int]:
    """Initialize the new ledger from a snapshot, and return the heights whose transactions came
    from validators.

    If no validator supplies a snapshot but the archive reaches back to genesis, the ledger is left
    empty for re-execution.
    """
    target = aside.open()
    try:
        return await _from_snapshot(
            SnapshotFetcher(node.genesis, target, sources, progress, check_vote, own=own)
        )
    except OperationalError:
        if not own.reaches_genesis:
            raise
    finally:
        target.close()
    aside.drop()
    return []


async def _from_snapshot(fetcher: SnapshotFetcher) -> list[int]:
    """Download a snapshot and complete its blocks with transactions from local storage or
    validators. Return the heights that validators supplied.
    """
    target, own = fetcher.target, present(fetcher.own, "repair has no local block source")
    try:
        if not await fetcher.run():
            return []
        came: list[int] = []
        if fill(target, own.find, fetcher.progress):
            came = await fill_from_members(target, fetcher.sources, fetcher.progress)
        restore_windows(target, fetcher.genesis)
    except (Refused, Damaged) as fault:
        raise OperationalError(
            f"previously downloaded data is damaged ({fault}): remove the `repair` folder next "
            "to the ledger and run the command again"
        ) from None
    return came


def _without_transactions(target: Store) -> tuple[int, ...]:
    heights = range(first_of(target), whole_from(target))
    return tuple([height for height in heights if not is_whole(read_block(target, height))])


def _only_in(source: Store | None, target: Store, archive: Archive | None) -> tuple[int, ...]:
    """Archive the damaged ledger's blocks that are older than the rebuilt ledger's first block.
    Return the heights of the intact blocks that could not be archived.

    Only blocks that include their transactions are considered.
    """
    if source is None:
        return ()
    found: list[int] = []
    heights = range(lowest(source), first_of(target))
    archived = (
        set[int]() if archive is None or not heights else archive_rest(source, archive, heights)
    )
    for height in heights:
        if height in archived:
            continue
        with suppress(Damaged):
            if is_whole(read_block(source, height)):
                found.append(height)
    return tuple(found)


def _final_in_record(source: Store) -> int:
    """Return the last final height according to this validator's saved Raft state. The repaired
    ledger must reach that height before the node votes again.

    Returns 0 if the record is missing or damaged; `recover_commitments` reports that.
    """
    try:
        stored = read(source, schema.ENGINE)
        return 0 if stored is None else RAFT_RECORD.decode(stored).final_height
    except (Damaged, Refused):
        return 0


def _lacks_blocks(source: Store | None) -> bool:
    """Return whether the damaged ledger was pruned or joined from a snapshot, in which case its
    early blocks may be unavailable.
    """
    try:
        if source is None or read_horizon(source) is not None:
            return source is not None
        return (read(source, schema.WHOLE_FROM) or b"") > (1).to_bytes(8, "big")
    except Damaged:
        return True


def _carry_over(promises: Commitments, floor: int, ledger: Ledger, target: WritableStore) -> None:
    """Copy the node's record of its votes, and the payments that it stores for other nodes, into
    the repaired ledger.

    `floor` is the damaged ledger's last height. As in normal operation, the consensus record is
    dropped if the epoch has changed. Peers may have supplied the block that ends the epoch, and a
    view number has no meaning in the next validator set.
    """
    held, epoch = promises.rows, ledger.members.epoch
    if epoch and ledger.step_to(epoch).header.height > floor:
        held = {key: row for key, row in held.items() if key != schema.ENGINE}
    rows = sorted(held.items())
    for at in range(0, len(rows), CARRIED_PER_WRITE):
        target.write([dict(rows[at : at + CARRIED_PER_WRITE])])


def _verify_rebuilt(
    target: WritableStore, node: RepairTarget, progress: Progress, check_vote: Verify
) -> None:
    report = verify(target, node.genesis, Depth.MERKLE, progress, check_vote=check_vote)
    if report.findings:
        raise OperationalError(
            f"the rebuilt ledger is also damaged: {report.findings[0].sentence()}. The disk or "
            "memory is faulty. Nothing was changed"
        )


def _result(folder: Folder, node: RepairTarget, kept: Path | None, check_vote: Verify) -> Repaired:
    """Verify the new ledger after finishing an interrupted repair, and return the repair's
    result.
    """
    store = folder.ledger()
    try:
        report = verify(store, node.genesis, Depth.MERKLE, check_vote=check_vote)
    finally:
        store.close()
    return Repaired(
        report.findings, report.height, report.link, report.state_root, True, (), kept, ()
    )
