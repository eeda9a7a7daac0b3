"""Terminal output of progress and findings for the `tallystick ledger` commands."""

import sys
import time

import typer

from tallystick.node.maintenance.verify.findings import Finding

SHOWN_MAX = 20
"""Maximum number of findings in text output. JSON output includes all that were recorded."""
SECONDS_PER_LINE = 0.5


class ProgressDisplay:
    """A single-line progress indicator on standard error. Prints nothing unless that is a
    terminal.
    """

    def __init__(self, quiet: bool) -> None:
        self._quiet = quiet or not sys.stderr.isatty()
        self._stage = ""
        self._began = self._said = time.monotonic()
        self.began = self._began

    def __call__(self, stage: str, done: int, total: int) -> None:
        """Update the progress line. Implements `findings.Progress`."""
        now = time.monotonic()
        if stage != self._stage:
            self._stage, self._began, self._said = stage, now, 0.0
        if self._quiet or (now - self._said < SECONDS_PER_LINE and done != total):
            return
        self._said = now
        speed = done / (now - self._began) if now > self._began else 0.0
        of = f" of {total:,}" if total else ""
        typer.echo(f"\r\x1b[K  {stage}: {done:,}{of}, {speed:,.0f}/s", nl=False, err=True)

    def finish(self) -> float:
        """Clear the progress line and return the elapsed time in seconds."""
        if not self._quiet:
            typer.echo("\r\x1b[K", nl=False, err=True)
        return time.monotonic() - self.began


def finding_lines(findings: tuple[Finding, ...], left_out: int = 0) -> list[str]:
    """Format findings as lines of text, showing at most `SHOWN_MAX`."""
    lines = [f"  {finding.sentence()}" for finding in findings[:SHOWN_MAX]]
    more = len(findings) - SHOWN_MAX + left_out
    if more > 0:
        lines.append(f"  … and {more:,} more")
    return lines
