"""`node run --join` and `observer run --join`: create a new node's ledger from a snapshot served by
the validators.

The ledger is built in `data/join`, verified as by `ledger verify`, and moved into place
(`atomic_swap`). An interrupted join resumes when run again. A validator that has already signed,
according to its double-sign guard, is refused, because it would have no record of its votes.
`snapshot_download` downloads the snapshot and `snapshot_import` verifies it.
"""

from dataclasses import dataclass
from pathlib import Path

from tallystick.network.proofs.quorum_certificates import Verify
from tallystick.network.wire.errors import OperationalError, Refused
from tallystick.network.wire.genesis import Genesis
from tallystick.network.wire.ids import NodeId
from tallystick.network.wire.keys import verify_vote
from tallystick.node.maintenance.atomic_swap import StagingFolder
from tallystick.node.maintenance.data_folder import DataFolder
from tallystick.node.maintenance.join.snapshot_download import SnapshotFetcher, SnapshotSources
from tallystick.node.maintenance.ports import Folder, WritableStore
from tallystick.node.maintenance.prune.archive import Archive, ArchivedBlocks
from tallystick.node.maintenance.prune.block_completion import LocalBlocks, fill, fill_from_members
from tallystick.node.maintenance.store_factory import Keys
from tallystick.node.maintenance.verify.checked_reads import Damaged
from tallystick.node.maintenance.verify.findings import Depth, Progress, Report, silent
from tallystick.node.maintenance.verify.procedure import verify


@dataclass(frozen=True, slots=True)
class Joined:
    """The result of a join: the new ledger's height and state root, and the validators that sent
    invalid data.
    """

    height: int
    state_root: bytes
    dropped: dict[NodeId, str]


async def join(
    folder: Path,
    genesis: Genesis,
    sources: SnapshotSources,
    keys: Keys = (),
    progress: Progress = silent,
    *,
    signed: bool = False,
    check_vote: Verify = verify_vote,
    archive: Archive | None = None,
) -> Joined | None:
    """Lock a data folder and create its ledger from a snapshot downloaded from the validators.

    See `join_in` for the result. `keys` encrypt the folder's databases and are empty for
    unencrypted storage.
    """
    with DataFolder(folder, keys) as held:
        return await join_in(held, genesis, sources, progress, signed, check_vote, archive)


async def join_in(
    folder: Folder,
    genesis: Genesis,
    sources: SnapshotSources,
    progress: Progress,
    signed: bool,
    check_vote: Verify,
    archive: Archive | None = None,
) -> Joined | None:
    """Create the folder's ledger from a snapshot. Return None if it already has a ledger or the
    network has no blocks yet.

    `signed` indicates that this node's double-sign guard has signed before. If the node has an
    `archive`, block transactions are also loaded from it and from validators, so that future
    archive files are contiguous with the existing ones. On `OperationalError`, the downloaded data
    is kept for the next attempt.
    """
    aside = StagingFolder(folder, "join")
    if folder.has("ledger") and not aside.ready:
        if aside.exists:
            raise OperationalError(
                f"{folder.path} contains both a ledger and an unfinished join: remove "
                f"{folder.path / 'join'}"
            )
        return None
    if signed:
        raise OperationalError(
            "this node's double-sign guard has signed before (the validator has voted), but "
            "its ledger is missing. A snapshot cannot restore those votes, so the validator "
            "could cast conflicting ones. Replace it with a new validator under the bank's "
            "spare id (`tallystick node prepare-spare`)"
        )
    if aside.ready:
        aside.exchange()
        return None
    target = aside.open()
    fetcher = SnapshotFetcher(genesis, target, sources, progress, check_vote)
    try:
        height = await _filled(fetcher, aside, archive)
        report = _verify_download(target, genesis, progress, check_vote) if height else None
    finally:
        target.close()
    if report is None:
        aside.drop()
        return None
    if report.findings:
        aside.drop()
        raise OperationalError(
            "the downloaded ledger failed verification on this disk: "
            f"{report.findings[0].sentence()}. The data was valid before it was written, so "
            "the disk or memory is faulty. The ledger was not installed"
        )
    aside.set_ready()
    aside.exchange()
    return Joined(report.height, report.state_root, fetcher.dropped)


async def _filled(fetcher: SnapshotFetcher, aside: StagingFolder, archive: Archive | None) -> int:
    """Download the snapshot and return its height. If the node has a block archive, also fetch the
    transactions of past blocks, which the snapshot omits.

    Damaged data from an earlier attempt is deleted.
    """
    target = fetcher.target
    archived = ArchivedBlocks(archive) if archive is not None and archive.has_files else None
    fetcher.own = None if archived is None else LocalBlocks(None, archived)
    try:
        height = await fetcher.run()
        if height and archive is not None:
            if archived is not None:
                fill(target, archived.find, fetcher.progress)
            await fill_from_members(target, fetcher.sources, fetcher.progress)
        return height
    except (Refused, Damaged) as fault:
        aside.drop()
        raise OperationalError(
            f"previously downloaded data is damaged ({fault}) and has been discarded: run the "
            "command again"
        ) from None


def _verify_download(
    target: WritableStore, genesis: Genesis, progress: Progress, check_vote: Verify
) -> Report:
    return verify(target, genesis, Depth.MERKLE, progress, check_vote=check_vote)
