"""Compare `audit replay` on one and two workers with `ledger verify --depth execute`.

All three run as commands on the same encrypted ledger, so their times include startup. CPU time
includes the workers. It is the better measure on a busy machine, where a speed-up cannot show.
"""

import argparse
import json
import resource
import subprocess
import time
from pathlib import Path
from typing import Any

from rich.table import Table

from benches.runner import show
from localnet.certified_month import generate_month
from localnet.network import ScriptError, tallystick

VERIFY, ONE, TWO = "ledger verify", "replay, 1 worker", "replay, 2 workers"
COMMANDS = {
    VERIFY: ("ledger", "verify", "--depth", "execute"),
    ONE: ("audit", "replay", "--workers", "1"),
    TWO: ("audit", "replay", "--workers", "2"),
}


def _children_cpu_s() -> float:
    usage = resource.getrusage(resource.RUSAGE_CHILDREN)
    return usage.ru_utime + usage.ru_stime


def measure(folder: Path, options: argparse.Namespace) -> dict[str, Any]:
    """Generate a month, and time each command on it."""
    month = generate_month(folder / "network", options.people)
    runs: dict[str, dict[str, float]] = {}
    for name, words in COMMANDS.items():
        command = tallystick(*words, "--config", str(month.config), "--json")
        began_s, began_cpu_s = time.monotonic(), _children_cpu_s()
        done = subprocess.run(command, capture_output=True, text=True, check=False)
        seconds, cpu_s = time.monotonic() - began_s, _children_cpu_s() - began_cpu_s
        if done.returncode:
            raise ScriptError(f"{name} failed:\n{done.stdout}{done.stderr}")
        count = json.loads(done.stdout)["transactions"]
        runs[name] = {"transactions": count, "seconds": seconds, "cpu_seconds": cpu_s}
    if len({run["transactions"] for run in runs.values()}) != 1:
        raise ScriptError(f"the commands executed different numbers of transactions: {runs}")
    for run in runs.values():
        run["ratio"] = runs[VERIFY]["seconds"] / run["seconds"]
        run["cpu_ratio"] = runs[VERIFY]["cpu_seconds"] / run["cpu_seconds"]
    return {"runs": runs, "speed_up": runs[ONE]["seconds"] / runs[TWO]["seconds"]}


def table(result: dict[str, Any]) -> Table:
    """Return the rates, and their ratios to those of `ledger verify`."""
    shown = Table(
        "command", "per second", "ratio", "per CPU second", "CPU ratio", "cores used",
        title=f"Re-executing {result['runs'][VERIFY]['transactions']:,} transactions",
        caption=f"Two workers are {result['speed_up']:.2f} times as fast as one.",
    )  # fmt: skip
    for name, run in result["runs"].items():
        shown.add_row(
            name,
            f"{run['transactions'] / run['seconds']:,.0f}",
            f"{run['ratio']:.2f}",
            f"{run['transactions'] / run['cpu_seconds']:,.0f}",
            f"{run['cpu_ratio']:.2f}",
            f"{run['cpu_seconds'] / run['seconds']:.2f}",
        )
    return shown


def main(words: list[str]) -> int:
    parser = argparse.ArgumentParser(prog="bench replay", description=__doc__.splitlines()[0])
    parser.add_argument("--people", type=int, default=1_000, help="size of the simulated town")
    parser.add_argument("--json", type=Path, metavar="FILE", help="also write the results to FILE")
    options = parser.parse_args(words)
    if options.people < 10:
        parser.error("--people must be at least 10")
    return show(measure, table, options)
