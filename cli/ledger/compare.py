"""Prints the result of `tallystick ledger compare`."""

import json
from collections.abc import Sequence
from pathlib import Path

import typer

from tallystick.cli.ledger.progress_output import ProgressDisplay
from tallystick.cli.operator_support.output import print_result
from tallystick.common.atomic_files import check_writable, write_output
from tallystick.node.maintenance.ledger_comparison import find_difference
from tallystick.node.maintenance.verify.findings import EXIT_DAMAGED


def compare_ledgers(
    names: tuple[str, str],
    genesis: Path,
    credentials: tuple[Path | None, Path | None],
    evidence: Path | None,
    key_sources: Sequence[str],
    as_json: bool,
) -> None:
    """Print where two ledgers diverge, and exit with 3 if they do. `credentials` are the
    certificate and token for a node given by URL.
    """
    display = ProgressDisplay(as_json)
    if evidence is not None:
        check_writable(evidence)
    difference = find_difference(names, genesis, credentials, key_sources, display)
    if evidence is not None and difference.differs:
        write_output(evidence, (json.dumps(difference.to_document(), indent=2) + "\n").encode())
    display.finish()
    lines = [difference.message]
    if evidence is not None and difference.differs:
        lines.append(f"evidence written to {evidence}")
    print_result(as_json, difference.to_document(), *lines)
    raise typer.Exit(EXIT_DAMAGED if difference.differs else 0)
