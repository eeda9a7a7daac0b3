"""Console output of the demos: numbered chapters, progress bars and a summary table. Output is
plain text when it is not a terminal.
"""

import contextlib
from collections.abc import Callable, Iterator, Sequence
from functools import partial

from rich.console import Console
from rich.markup import escape
from rich.progress import BarColumn, MofNCompleteColumn, Progress, SpinnerColumn, TimeElapsedColumn
from rich.table import Table
from rich.text import Text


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
        self.console.print(f" [red]✗[/] {escape(text)}", soft_wrap=True)

    def print_injected_fault(self, text: str) -> None:
        """Report a fault that the demo injects on purpose, as opposed to a failed check."""
        self.console.print(f" [yellow]![/] {text}")

    def print_heading(self, text: str) -> None:
        self.console.print(f"\n[bold]{text}[/]")

    @contextlib.contextmanager
    def progress(self, text: str, total: int) -> Iterator[Callable[[int], None]]:
        """Show a progress bar during the `with` block, if the output is a terminal. Yield the
        function that advances it.
        """
        bar = BarColumn(bar_width=32)
        columns = SpinnerColumn(), text, bar, MofNCompleteColumn(), TimeElapsedColumn()
        silent = not self.console.is_terminal
        with Progress(*columns, console=self.console, transient=True, disable=silent) as progress:
            yield partial(progress.advance, progress.add_task(text, total=total))

    def print_table(self, title: str, rows: Sequence[tuple[str, str]]) -> None:
        table = Table(show_header=False, box=None, padding=(0, 2))
        for row in rows:
            table.add_row(*row)
        self.print_heading(title)
        self.console.print(table)

    def print_command(self, line: str) -> None:
        """Print a command line without wrapping it, so that it can be copied."""
        self.console.print(Text(f"   {line}", style="cyan"), soft_wrap=True)
