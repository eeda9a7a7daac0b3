"""Implements `tallystick ledger repair`."""

import asyncio
from collections.abc import Sequence
from pathlib import Path

import typer

from tallystick.cli.ledger.ledger_source import guard_record, keys_named, keys_of, lock_data_folder
from tallystick.cli.ledger.progress_output import ProgressDisplay, finding_lines
from tallystick.cli.options import settings_of
from tallystick.cli.output import fail, print_result
from tallystick.network.wire.errors import InvariantError, OperationalError
from tallystick.node.composition import links_of
from tallystick.node.config import NodeConfig
from tallystick.node.maintenance.peer_client import PeerBlocks
from tallystick.node.maintenance.prune.archive import Archive
from tallystick.node.maintenance.repair.procedure import Repaired, RepairTarget, repair
from tallystick.node.maintenance.verify.findings import EXIT_DIVERGED, Progress
from tallystick.node.preflight import genesis_of
from tallystick.node.runtime.clock import WallClock
from tallystick.server.process.log_setup import configure_logging


def repair_ledger(
    config: Path,
    rebuild: bool,
    snapshot: bool,
    give_up_held: bool,
    as_json: bool,
    archive: Path | None = None,
    opens: Sequence[str] = (),
) -> None:
    """Repair a node's ledger and print the result. Exit with 4 if re-executing certified blocks
    gives a different result.
    """
    settings, display = settings_of(config, as_json), ProgressDisplay(as_json)
    configure_logging(settings.name, "error")  # keep logs out of the command's output
    try:
        lock_data_folder(settings.data).release()
        node = RepairTarget(
            settings.data,
            genesis_of(settings),
            settings.role == "member",
            guard_record(settings),
            keys_of(settings),
            _archive_of(settings, archive, opens),
        )
        done = asyncio.run(
            _repaired(
                settings,
                node,
                display,
                rebuild=rebuild,
                snapshot=snapshot,
                give_up_held=give_up_held,
            )
        )
    except OperationalError as error:
        fail(as_json, str(error))
    except InvariantError as error:
        display.finish()
        typer.echo(
            f"error: {error}. A repair cannot fix this; compare the ledger with another node's",
            err=True,
        )
        raise typer.Exit(EXIT_DIVERGED) from None
    display.finish()
    print_result(as_json, _repaired_document(done), *_repaired_lines(done, settings))


def _archive_of(settings: NodeConfig, folder: Path | None, opens: Sequence[str]) -> Archive | None:
    """Return the archive given on the command line, which must exist, or else the configured
    one.
    """
    if folder is not None and not folder.is_dir():
        raise OperationalError(f"no such directory: {folder}")
    folder = folder or settings.storage.archive
    return None if folder is None else Archive(folder, (*keys_named(opens), *keys_of(settings)))


async def _repaired(
    settings: NodeConfig,
    node: RepairTarget,
    progress: Progress,
    *,
    rebuild: bool,
    snapshot: bool,
    give_up_held: bool,
) -> Repaired:
    peers = PeerBlocks(lambda: links_of(settings, WallClock()))
    try:
        return await repair(
            node,
            peers.ask,
            progress,
            rebuild=rebuild,
            give_up_held=give_up_held,
            sources=peers.answers,
            snapshot=snapshot,
        )
    finally:
        await peers.close()


def _repaired_document(done: Repaired) -> dict[str, object]:
    return {
        "repaired": done.rebuilt,
        "height": done.height,
        "link": done.link.hex(),
        "state_root": done.state_root.hex(),
        "findings": [finding.document() for finding in done.findings],
        "fetched": list(done.fetched),
        "kept": None if done.kept is None else str(done.kept),
        "lost_batches": list(done.lost_batches),
        "without_transactions": list(done.without),
        "only_in_kept": list(done.only_kept),
    }


def _repaired_lines(done: Repaired, settings: NodeConfig) -> list[str]:
    without = (
        [
            f"  {len(done.without):,} blocks starting at {done.without[0]:,} are stored without their transactions"
        ]
        if done.without
        else []
    )
    if not done.rebuilt:
        more = (
            "; use --rebuild to fetch them from the archive and from validators" if without else ""
        )
        return [
            f"{settings.data}: intact up to height {done.height:,}, nothing to repair",
            *(line + more for line in without),
        ]
    lines = (
        [f"{len(done.findings):,} findings:", *finding_lines(done.findings)]
        if done.findings
        else []
    )
    lines.append(
        f"{settings.data}: rebuilt up to height {done.height:,}, state root {done.state_root.hex()}"
    )
    if done.fetched:
        lines.append(
            f"  {len(done.fetched):,} blocks were fetched from peers, with their certificates"
        )
    lines += [f"  {sentence}" for sentence in done.lost_batches]
    lines += [f"{line}: neither this node nor any validator has them" for line in without]
    if done.only_kept:
        lines.append(
            f"  {len(done.only_kept):,} complete blocks starting at {done.only_kept[0]:,} exist only in {done.kept}, below a block that no node has:"
            " do not delete it"
        )
    elif done.kept is not None:
        lines.append(
            f"  the previous ledger is in {done.kept}; delete it when you no longer need it"
        )
    return lines
