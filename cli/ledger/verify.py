"""Implements `tallystick ledger verify` for a ledger, a backup or an archive."""

from collections.abc import Sequence
from contextlib import ExitStack
from pathlib import Path
from typing import NoReturn

import typer

from tallystick.cli.ledger.ledger_source import (
    LedgerLocation,
    keys_named,
    locate_ledger,
    opened,
    read_genesis,
)
from tallystick.cli.ledger.progress_output import ProgressDisplay, finding_lines
from tallystick.cli.output import fail, print_result
from tallystick.network.wire.errors import OperationalError
from tallystick.node.core.ledger.state_loader import check_network
from tallystick.node.maintenance.prune.archive import Archive
from tallystick.node.maintenance.prune.archive_check import ArchiveReport, check_archive
from tallystick.node.maintenance.store_factory import Keys
from tallystick.node.maintenance.verify.findings import EXIT_DAMAGED, Depth, Report
from tallystick.node.maintenance.verify.procedure import verify

DEPTHS = tuple(depth.name.lower() for depth in Depth)


def depth_of(text: str, as_json: bool) -> Depth:
    """Parse the `--depth` option, which sets how thoroughly the ledger is verified. Exit with 1 if
    the value is unknown.
    """
    if text not in DEPTHS:
        fail(as_json, f"--depth must be one of {', '.join(DEPTHS)}; got {text!r}")
    return Depth[text.upper()]


def verify_ledger(
    target: Path | None,
    config: Path | None,
    genesis: Path | None,
    depth: str,
    opens: Sequence[str],
    as_json: bool,
) -> None:
    """Verify a ledger, print the findings, and exit with the corresponding code."""
    wanted, display = depth_of(depth, as_json), ProgressDisplay(as_json)
    archived: ArchiveReport | None = None
    try:
        if target is not None and target.is_dir() and Archive(target).has_files:
            verify_archive(target, config, genesis, opens, display, as_json)
        place = locate_ledger(target, config, genesis, opens)
        archive = None if place.archive is None else Archive(place.archive, _keys(place, opens))
        with opened(place) as (store, scratch):
            check_network(store, place.genesis)
            report = verify(store, place.genesis, wanted, display, scratch=scratch)
            if archive is not None and archive.has_files and wanted >= Depth.MERKLE:
                archived = check_archive(archive, place.genesis, store, display)
    except OperationalError as error:
        fail(as_json, str(error))
    seconds = display.finish()
    document, lines = (
        _report_document(report, seconds),
        _report_lines(report, place.folder, seconds),
    )
    if archive is not None and archived is not None:
        document["archive"] = _archive_document(archive.folder, archived)
        lines += _archive_lines(archive.folder, archived)
    print_result(as_json, document, *lines)
    raise typer.Exit(report.exit_code or _exit_code(archived))


def _keys(place: LedgerLocation, opens: Sequence[str]) -> Keys:
    return (*keys_named(opens), *place.keys)


def verify_archive(
    folder: Path,
    config: Path | None,
    genesis: Path | None,
    opens: Sequence[str],
    display: ProgressDisplay,
    as_json: bool,
) -> NoReturn:
    """Verify an archive of pruned blocks, print the findings, and exit with the corresponding code.

    `config` is the configuration of the node whose ledger continues the archive.
    """
    with ExitStack() as stack:
        if config is not None:
            place = locate_ledger(None, config, None)
            archive, store = (
                Archive(folder, _keys(place, opens)),
                stack.enter_context(opened(place))[0],
            )
            report = check_archive(archive, place.genesis, store, display)
        elif genesis is not None:
            archive = Archive(folder, keys_named(opens))
            report = check_archive(archive, read_genesis(genesis), None, display)
        else:
            raise OperationalError(
                f"{folder} is an archive; specify its node with --config, or the network's "
                "genesis file with --genesis"
            )
    display.finish()
    print_result(as_json, _archive_document(folder, report), *_archive_lines(folder, report))
    raise typer.Exit(_exit_code(report))


def _exit_code(archived: ArchiveReport | None) -> int:
    return EXIT_DAMAGED if archived is not None and archived.faults else 0


def _archive_document(folder: Path, report: ArchiveReport) -> dict[str, object]:
    return {
        "folder": str(folder),
        "sound": not report.faults,
        "files": report.files,
        "first": report.first,
        "last": report.last if report.first else 0,
        "faults": list(report.faults),
    }


def _archive_lines(folder: Path, report: ArchiveReport) -> list[str]:
    if report.first:
        blocks = f"blocks {report.first:,} to {report.last:,} can be restored"
    else:
        blocks = "no blocks can be restored"
    lines = [f"{folder}: {report.files:,} archive files, {blocks}"]
    if not report.faults:
        return [*lines, "the archive is sound"]
    return [*lines, f"{len(report.faults):,} faults:", *(f"  {fault}" for fault in report.faults)]


def _report_document(report: Report, seconds: float) -> dict[str, object]:
    return {
        "level": report.depth.name.lower(),
        "depth": report.depth.name.lower(),
        "sound": not report.findings,
        "height": report.height,
        "link": report.link.hex(),
        "state_root": report.state_root.hex() or None,
        "rows": report.rows,
        "blocks": report.blocks,
        "transactions": report.transactions,
        "whole_from": report.whole_from,
        "findings": [finding.document() for finding in report.findings],
        "findings_left_out": report.left_out,
        "seconds": round(seconds, 3),
        "blocks_per_second": round(report.blocks / seconds) if seconds else None,
    }


def _report_lines(report: Report, folder: Path, seconds: float) -> list[str]:
    count = len(report.findings) + report.left_out
    head = f"{folder}: height {report.height:,}, {report.rows:,} rows, depth {report.depth.name.lower()}"
    pace = f"{report.blocks / seconds:,.0f} blocks/s" if report.blocks and seconds else ""
    lines = [f"{head}, {seconds:.1f} s" + (f" ({pace})" if pace else "")]
    if report.whole_from > 1:
        lines.append(
            f"transactions are available from height {report.whole_from:,}: the node was "
            "pruned or joined from a snapshot"
        )
    if not count:
        return [*lines, "sound"]
    lines += [f"{count:,} findings:", *finding_lines(report.findings, report.left_out)]
    if report.exit_code == EXIT_DAMAGED:
        return [
            *lines,
            "run `tallystick ledger repair` to rebuild the ledger from certified blocks",
        ]
    return [
        *lines,
        (
            "re-executing certified blocks gives a different result: do not repair; run "
            "`tallystick ledger compare` with another node"
        ),
    ]
