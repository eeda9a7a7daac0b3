"""Terminal output of progress and findings for the `tallystick ledger` commands."""

import sys
import time
from typing import Self

import typer

from tallystick.node.maintenance.verify.findings import Finding

FINDINGS_SHOWN_MAX = 20
"""Maximum number of findings in text output. JSON output includes all that were recorded."""
REFRESH_INTERVAL_S = 0.5
LOG_INTERVAL_S = 60.0


class ProgressDisplay:
    """Shows progress on standard error: one changing line on a terminal, or a line a minute."""

    def __init__(self, quiet: bool) -> None:
        self._quiet = quiet
        self._is_terminal = sys.stderr.isatty()
        self._stage = ""
        self._stage_started_at = self._last_printed_at = time.monotonic()
        self.started_at = self._stage_started_at

    def __call__(self, stage: str, done: int, total: int) -> None:
        """Update the progress line. Implements `findings.Progress`."""
        now = time.monotonic()
        is_new_stage = stage != self._stage
        if is_new_stage:
            self._stage, self._stage_started_at = stage, now
        silent_s = now - self._last_printed_at
        if self._is_terminal:
            is_due = is_new_stage or done == total or silent_s >= REFRESH_INTERVAL_S
        else:
            is_due = silent_s >= LOG_INTERVAL_S
        if self._quiet or not is_due:
            return
        self._last_printed_at = now
        speed = done / (now - self._stage_started_at) if now > self._stage_started_at else 0.0
        total_suffix = f" of {total:,}" if total else ""
        line = f"  {stage}: {done:,}{total_suffix}, {speed:,.0f}/s"
        if self._is_terminal:
            typer.echo(f"\r\x1b[K{line}", nl=False, err=True)
        else:
            typer.echo(line, err=True)

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.finish()

    def finish(self) -> float:
        """Clear the progress line and return the elapsed time in seconds."""
        if self._stage and self._is_terminal and not self._quiet:
            typer.echo("\r\x1b[K", nl=False, err=True)
        return time.monotonic() - self.started_at


def format_findings(findings: tuple[Finding, ...], omitted_count: int = 0) -> list[str]:
    """Format findings as lines of text, showing at most `FINDINGS_SHOWN_MAX`."""
    lines = [f"  {finding.describe()}" for finding in findings[:FINDINGS_SHOWN_MAX]]
    hidden_count = len(findings) - FINDINGS_SHOWN_MAX + omitted_count
    if hidden_count > 0:
        lines.append(f"  … and {hidden_count:,} more")
    return lines
