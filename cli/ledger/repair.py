"""Implements `tallystick ledger repair`."""

from collections.abc import Sequence
from pathlib import Path

import typer

from tallystick.cli.ledger.progress_output import ProgressDisplay, format_findings
from tallystick.cli.operator_support.options import load_node_settings
from tallystick.cli.operator_support.output import print_result
from tallystick.common.errors import InvariantError
from tallystick.deploy.validator.ledger_repair import repair_node_ledger
from tallystick.node.config import NodeConfig
from tallystick.node.maintenance.repair.procedure import RepairResult
from tallystick.node.maintenance.verify.findings import EXIT_DIVERGED
from tallystick.server.process.log_setup import configure_logging


def repair_ledger(
    config: Path,
    rebuild: bool,
    snapshot: bool,
    discard_pending: bool,
    as_json: bool,
    archive: Path | None = None,
    key_sources: Sequence[str] = (),
) -> None:
    """Repair a node's ledger and print the result. Exit with 4 if re-executing certified blocks
    gives a different result.
    """
    settings = load_node_settings(config)
    display = ProgressDisplay(as_json)
    configure_logging(settings.name, "error")  # keep logs out of the command's output
    try:
        result = repair_node_ledger(
            settings,
            archive,
            key_sources,
            display,
            rebuild=rebuild,
            snapshot=snapshot,
            discard_pending=discard_pending,
        )
    except InvariantError as error:
        display.finish()
        typer.echo(
            f"error: {error}. A repair cannot fix this; compare the ledger with another node's",
            err=True,
        )
        raise typer.Exit(EXIT_DIVERGED) from None
    display.finish()
    document = _repair_result_to_json(result) if as_json else {}  # it lists every height
    print_result(as_json, document, *_format_repair_result(result, settings))


def _repair_result_to_json(result: RepairResult) -> dict[str, object]:
    return {
        "repaired": result.rebuilt,
        "height": result.height,
        "link": result.link.hex(),
        "state_root": result.state_root.hex(),
        "findings": [finding.to_document() for finding in result.findings],
        "fetched": list(result.fetched_heights),
        "kept": None if result.old_ledger_folder is None else str(result.old_ledger_folder),
        "lost_batches": list(result.lost_batches),
        "without_transactions": list(result.outline_heights),
        "only_in_kept": list(result.unarchived_heights),
    }


def _format_repair_result(result: RepairResult, settings: NodeConfig) -> list[str]:
    incomplete_note = ""
    if result.outline_heights:
        incomplete_note = (
            f"  {len(result.outline_heights):,} blocks starting at "
            f"{min(result.outline_heights):,} are stored without their transactions"
        )
    lines = []
    if not result.rebuilt:
        lines.append(f"{settings.data}: intact up to height {result.height:,}, nothing to repair")
        if incomplete_note:
            hint = "use --rebuild to fetch them from the archive and from validators"
            lines.append(f"{incomplete_note}; {hint}")
        return lines
    if result.findings:
        lines += [f"{len(result.findings):,} findings:", *format_findings(result.findings)]
    lines.append(
        f"{settings.data}: rebuilt up to height {result.height:,}, "
        f"state root {result.state_root.hex()}"
    )
    if result.fetched_heights:
        lines.append(
            f"  {len(result.fetched_heights):,} blocks were fetched from peers, with their "
            "certificates"
        )
    lines += [f"  {message}" for message in result.lost_batches]
    if incomplete_note:
        lines.append(f"{incomplete_note}: neither this node nor any validator has them")
    if heights := result.unarchived_heights:
        lines.append(
            f"  {len(heights):,} complete blocks starting at {min(heights):,} exist only in "
            f"{result.old_ledger_folder}, below a block that no node has: do not delete it"
        )
    elif result.old_ledger_folder is not None:
        lines.append(
            f"  the previous ledger is in {result.old_ledger_folder}; delete it when you no "
            "longer need it"
        )
    return lines
