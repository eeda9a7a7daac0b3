"""Parses a benchmark's options, runs it in a temporary directory and prints its results."""

import argparse
import json
import math
import os
import platform
import shutil
import sys
import tempfile
from collections.abc import Callable, Iterable, Mapping
from pathlib import Path
from typing import Any

from rich.console import Console, RenderableType
from rich.table import Table

from localnet.errors import ScriptError

Result = dict[str, Any]
"""A benchmark's figures, as `--json` writes them."""


class BenchParser(argparse.ArgumentParser):
    """The options of one benchmark."""

    def __init__(self, name: str, description: str | None, has_json: bool = True) -> None:
        formatter = argparse.RawDescriptionHelpFormatter
        super().__init__(f"bench {name}", description=description, formatter_class=formatter)
        if has_json:
            self.add_argument("--json", type=Path, metavar="FILE", help="write the results to FILE")

    def add_number(
        self,
        flag: str,
        default: float | list[int],
        description: str,
        minimum: float = 0,
        maximum: float = math.inf,
    ) -> None:
        """Add an option of the type of `default`. With a list, it takes several integers."""

        def number(text: str) -> float:
            value = float(text) if isinstance(default, float) else int(text)
            if not minimum <= value <= maximum:
                upper = f" and at most {maximum:,}" if maximum < math.inf else ""
                raise argparse.ArgumentTypeError(f"must be at least {minimum:,}{upper}")
            return value

        nargs = "+" if isinstance(default, list) else None
        text = f"{description} (default: {default})"
        self.add_argument(flag, type=number, default=default, nargs=nargs, metavar="N", help=text)

    def add_flag(self, flag: str, description: str) -> None:
        self.add_argument(flag, action="store_true", help=description)


def run_and_report(
    measure: Callable[[Path, argparse.Namespace], Result],
    render: Callable[[Result], RenderableType],
    options: argparse.Namespace,
    with_machine: bool = True,
) -> int:
    """Run `measure`, print the result, write `--json`, and return the exit code. On failure or with
    `--keep`, the directory is kept for its logs.
    """
    folder = Path(tempfile.mkdtemp(prefix="tallystick-bench-"))
    machine = {
        "cores": len(os.sched_getaffinity(0)),
        "python": platform.python_version(),
        "kernel": platform.release(),
        "load_before": round(os.getloadavg()[0], 2),
    }
    try:
        result = measure(folder, options)
    except ScriptError as error:
        print(f"bench: {error}\nThe logs are in {folder}", file=sys.stderr)
        return 1
    if not getattr(options, "keep", False):
        shutil.rmtree(folder)
    Console().print(render(result))
    write_json(options, result | {"machine": machine} if with_machine else result)
    return 0


def write_json(options: argparse.Namespace, result: object) -> None:
    if options.json:
        options.json.write_text(json.dumps(result, indent=1) + "\n")


def log_progress(text: str) -> None:
    Console(stderr=True).print(f"[dim]{text}[/]")


def build_figure_table(title: str, rows: Iterable[tuple[str, str, str]], result: Result) -> Table:
    """Return a table with a row for each label, format pattern and target."""
    table = Table("figure", "value", "target", title=title, title_justify="left")
    for label, pattern, target in rows:
        table.add_row(label, pattern.format_map(result), target)
    return table


def build_run_table(title: str, runs: Mapping[str, Result], patterns: Mapping[str, str]) -> Table:
    """Return a table with a column for each run, and a row for each label and format pattern."""
    table = Table("", *runs, title=title, title_justify="left")
    for label, pattern in patterns.items():
        table.add_row(label, *(pattern.format_map(run) for run in runs.values()))
    return table
