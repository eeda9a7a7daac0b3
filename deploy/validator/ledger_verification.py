"""Opens and verifies a ledger, a backup or an archive of pruned blocks."""

from collections.abc import Sequence
from pathlib import Path

from tallystick.common.errors import OperationalError
from tallystick.node.core.ledger.state_loader import check_network
from tallystick.node.maintenance.ledger_source import (
    LedgerLocation,
    load_keys,
    locate_ledger,
    open_ledger_location,
    read_genesis,
)
from tallystick.node.maintenance.prune.archive import Archive
from tallystick.node.maintenance.prune.archive_check import ArchiveReport, check_archive
from tallystick.node.maintenance.verify.findings import Depth, Progress, Report
from tallystick.node.maintenance.verify.procedure import verify


def verify_ledger_location(
    location: LedgerLocation, depth: Depth, key_sources: Sequence[str], progress: Progress
) -> tuple[Report, ArchiveReport | None]:
    """Verify a ledger or a backup. From `Depth.MERKLE`, also verify its archive if it has one."""
    archive = None
    if location.archive is not None:
        archive = _open_archive(location.archive, location, key_sources)
    with open_ledger_location(location, progress) as (store, scratch):
        check_network(store, location.genesis)
        report = verify(store, location.genesis, depth, progress, scratch=scratch)
        if archive is not None and archive.has_files and depth >= Depth.MERKLE:
            return report, check_archive(archive, location.genesis, store, progress)
        return report, None


def verify_archive_folder(
    folder: Path,
    config: Path | None,
    genesis: Path | None,
    key_sources: Sequence[str],
    progress: Progress,
) -> ArchiveReport:
    """Verify an archive against the ledger of the node with `config`, or else against `genesis`."""
    if config is not None:
        location = locate_ledger(None, config, None)
        archive = _open_archive(folder, location, key_sources)
        with open_ledger_location(location) as (store, _):
            return check_archive(archive, location.genesis, store, progress)
    if genesis is not None:
        archive = Archive(folder, load_keys(key_sources))
        return check_archive(archive, read_genesis(genesis), None, progress)
    raise OperationalError(
        f"{folder} is an archive; specify its node with --config, or the network's "
        "genesis file with --genesis"
    )


def _open_archive(folder: Path, location: LedgerLocation, key_sources: Sequence[str]) -> Archive:
    return Archive(folder, (*load_keys(key_sources), *location.keys))
