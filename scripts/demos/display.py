"""Console output of the demos: numbered chapters, progress bars and a summary table. Output is
plain text when it is not a terminal.
"""

import contextlib
from collections.abc import Iterator, Sequence
from typing import Protocol

from rich.console import Console
from rich.progress import (
    BarColumn,
    MofNCompleteColumn,
    Progress,
    SpinnerColumn,
    TextColumn,
    TimeElapsedColumn,
)
from rich.table import Table
from rich.text import Text


class ProgressMeter(Protocol):
    """A progress bar that counts up to a total."""

    def advance(self, steps: int = 1) -> None: ...

    def set_label(self, text: str) -> None:
        """Change the label of the progress bar."""
        ...


class DemoConsole:
    """Prints a demo's chapters, checks and tables to standard output."""

    def __init__(self) -> None:
        self.console = Console(highlight=False)
        self._number = 0

    def begin_chapter(self, title: str, description: str = "") -> None:
        self._number += 1
        self.console.print()
        self.console.rule(f"[bold]{self._number}. {title}[/]", align="left", style="cyan")
        if description:
            self.console.print(f"[dim]{description}[/]")

    def print_line(self, text: str) -> None:
        self.console.print(f"   {text}")

    def print_output(self, text: str) -> None:
        """Print another program's output, truncating each line at the terminal width."""
        for line in text.strip().splitlines():
            self.console.print(Text(f"   {line}", style="dim"), no_wrap=True, overflow="ellipsis")

    def print_success(self, text: str) -> None:
        self.console.print(f" [green]✓[/] {text}")

    def print_failure(self, text: str) -> None:
        self.console.print(f" [red]✗[/] {text}")

    def print_injected_fault(self, text: str) -> None:
        """Report a fault that the demo injects on purpose, as opposed to a failed check."""
        self.console.print(f" [yellow]![/] {text}")

    def check(self, passed: bool, text: str) -> bool:
        (self.print_success if passed else self.print_failure)(text)
        return passed

    @contextlib.contextmanager
    def progress(self, text: str, total: int) -> Iterator[ProgressMeter]:
        """Show a progress bar during the `with` block, if the output is a terminal."""
        columns = (
            SpinnerColumn(),
            TextColumn("{task.description}"),
            BarColumn(bar_width=32),
            MofNCompleteColumn(),
            TimeElapsedColumn(),
        )
        silent = not self.console.is_terminal
        with Progress(*columns, console=self.console, transient=True, disable=silent) as bar:
            yield _ProgressBar(bar, text, total)

    def print_table(self, title: str, rows: Sequence[tuple[str, str]]) -> None:
        result_table = Table(
            show_header=False,
            title=title,
            title_justify="left",
            title_style="bold",
            box=None,
            padding=(0, 2),
        )
        for name, value in rows:
            result_table.add_row(name, value)
        self.console.print()
        self.console.print(result_table)

    def print_command(self, line: str) -> None:
        """Print a command line without wrapping it, so that it can be copied."""
        self.console.print(Text(f"   {line}", style="cyan"), soft_wrap=True)


class _ProgressBar:
    def __init__(self, bar: Progress, text: str, total: int) -> None:
        self._bar = bar
        self._task = bar.add_task(text, total=total)

    def advance(self, steps: int = 1) -> None:
        self._bar.advance(self._task, steps)

    def set_label(self, text: str) -> None:
        self._bar.update(self._task, description=text)
