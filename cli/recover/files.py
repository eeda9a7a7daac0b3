"""Reads and writes the files that operators exchange in a recovery.

Both are JSON with base64-encoded signed reports. A plan file holds only reports, so there is
nothing in it that a reader would have to trust.
"""

import base64
import json
from collections.abc import Sequence
from pathlib import Path
from typing import Final

from tallystick.common.atomic_files import write_output
from tallystick.network.wire.errors import OperationalError, Refused
from tallystick.node.maintenance.disaster.plan import Plan
from tallystick.node.maintenance.disaster.report import (
    REPORT_BYTES_MAX,
    SIGNED_REPORT,
    SignedReport,
)

FILE_BYTES_MAX: Final = 4 * REPORT_BYTES_MAX
"""Maximum size of a report or plan file."""

_VERSION: Final = 1


def write_report(path: Path, report: SignedReport) -> None:
    _write_reports(path, "report", [report])


def write_plan(path: Path, reports: Sequence[SignedReport]) -> None:
    _write_reports(path, "plan", reports)


def read_report(path: Path) -> SignedReport:
    """Read a report without verifying it. Raises `OperationalError` if it is malformed."""
    reports = _read_reports(path, "report")
    if len(reports) != 1:
        raise OperationalError(f"{path} contains {len(reports)} reports instead of one")
    return reports[0]


def read_plan(path: Path) -> list[SignedReport]:
    """Read a plan's unverified reports. Raises `OperationalError` if it is malformed."""
    return _read_reports(path, "plan")


def plan_to_json(plan: Plan) -> dict[str, object]:
    """Return the facts of a plan for `--json`."""
    return {
        "generation": plan.generation,
        "epoch": plan.epoch,
        "height": plan.tip_height,
        "link": plan.tip_block_hash.hex(),
        "final_height": plan.final_height,
        "reporters": list(plan.reporters),
    }


def _write_reports(path: Path, kind: str, reports: Sequence[SignedReport]) -> None:
    document = {
        "format": f"tallystick/recovery-{kind}",
        "version": _VERSION,
        "reports": [base64.b64encode(SIGNED_REPORT.encode(report)).decode() for report in reports],
    }
    write_output(path, json.dumps(document, indent=2).encode() + b"\n")


def _read_reports(path: Path, kind: str) -> list[SignedReport]:
    with path.open("rb") as file:
        content = file.read(FILE_BYTES_MAX)
    command = "freeze" if kind == "report" else "plan"
    try:
        document = json.loads(content)  # accepts a byte order mark and UTF-16
    except (ValueError, RecursionError):
        document = None
    if not isinstance(document, dict) or document.get("format") != f"tallystick/recovery-{kind}":
        raise OperationalError(
            f"{path} is not a complete recovery {kind}. Use the file that `tallystick recover "
            f"{command}` wrote"
        )
    if document.get("version") != _VERSION:
        raise OperationalError(f"{path} was written by another release. Install that release")
    try:
        return [SIGNED_REPORT.decode(base64.b64decode(text)) for text in document["reports"]]
    except (KeyError, TypeError, ValueError, Refused):
        raise OperationalError(f"{path} is damaged. Ask its sender for another copy") from None
