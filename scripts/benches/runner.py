"""Runs a benchmark in a temporary directory and prints its results."""

import argparse
import json
import shutil
import tempfile
from collections.abc import Callable
from pathlib import Path
from typing import Any

from rich.console import Console
from rich.table import Table

from localnet.network import ScriptError


def run_and_report(
    measure: Callable[[Path, argparse.Namespace], dict[str, Any]],
    build_table: Callable[[dict[str, Any]], Table],
    options: argparse.Namespace,
) -> int:
    """Run `measure`, print the table, write `--json`, and return the exit code. On failure, the
    directory is kept for its logs.
    """
    folder = Path(tempfile.mkdtemp(prefix="tallystick-bench-"))
    try:
        result = measure(folder, options)
    except ScriptError as error:
        Console(stderr=True).print(f"[red]bench:[/] {error}\nThe logs are in {folder}")
        return 1
    shutil.rmtree(folder)
    Console().print(build_table(result))
    if options.json:
        options.json.write_text(json.dumps(result, indent=1) + "\n")
    return 0
