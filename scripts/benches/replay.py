"""Compare `audit replay` on one and two workers with `ledger verify --depth execute`.

All three run as commands on the same encrypted ledger, so their times include startup. CPU time
includes the workers. It is the better measure on a busy machine, where a speed-up cannot show.
The history is a quarter of a year, because startup would dominate a shorter one.
"""

import argparse
import json
import resource
import subprocess
import time
from operator import itemgetter
from pathlib import Path
from typing import Any

from rich.table import Table

from benches.runner import run_and_report
from localnet.certified_month import generate_month
from localnet.network import ScriptError, tallystick_command

VERIFY, ONE_WORKER, TWO_WORKERS = "ledger verify", "replay, 1 worker", "replay, 2 workers"
COMMANDS = {
    VERIFY: ("ledger", "verify", "--depth", "execute"),
    ONE_WORKER: ("audit", "replay", "--workers", "1"),
    TWO_WORKERS: ("audit", "replay", "--workers", "2"),
}
REPLAY_ONE_BLOCK = (*COMMANDS[ONE_WORKER], "--to", "1")
SEGMENT_DAYS = 4


def _children_cpu_s() -> float:
    usage = resource.getrusage(resource.RUSAGE_CHILDREN)
    return usage.ru_utime + usage.ru_stime


def _time_command(args: tuple[str, ...], config: Path) -> dict[str, float]:
    command = tallystick_command(*args, "--config", str(config), "--json")
    started_s = time.monotonic()
    started_cpu_s = _children_cpu_s()
    completed = subprocess.run(command, capture_output=True, text=True, check=False)
    seconds = time.monotonic() - started_s
    cpu_s = _children_cpu_s() - started_cpu_s
    if completed.returncode:
        raise ScriptError(f"{' '.join(args)} failed:\n{completed.stdout}{completed.stderr}")
    report = json.loads(completed.stdout)
    return {
        "transactions": report["transactions"],
        "seconds": seconds,
        "cpu_seconds": cpu_s,
        "segment_cpu_seconds": sum(
            segment["cpu_seconds"] for segment in report.get("segments", ())
        ),
    }


def run_benchmark(folder: Path, options: argparse.Namespace) -> dict[str, Any]:
    """Generate a history, and time each command on it. Of several rounds, each command's median
    run counts. Startup is the time to replay one block.
    """
    segments = -(-options.days // SEGMENT_DAYS)
    month = generate_month(folder / "network", options.people, options.days, segments)
    _time_command(REPLAY_ONE_BLOCK, month.config)  # the first open also recovers the database's log
    startup_s = _time_command(REPLAY_ONE_BLOCK, month.config)["seconds"]
    rounds = [
        {name: _time_command(args, month.config) for name, args in COMMANDS.items()}
        for _ in range(options.rounds)
    ]
    runs = {
        name: sorted((round_results[name] for round_results in rounds), key=itemgetter("seconds"))[
            len(rounds) // 2
        ]
        for name in COMMANDS
    }
    if len({run["transactions"] for run in runs.values()}) != 1:
        raise ScriptError(f"the commands executed different numbers of transactions: {runs}")
    for run in runs.values():
        run["ratio"] = runs[VERIFY]["seconds"] / run["seconds"]
        run["cpu_ratio"] = runs[VERIFY]["cpu_seconds"] / run["cpu_seconds"]
    one_worker_s, two_workers_s = runs[ONE_WORKER]["seconds"], runs[TWO_WORKERS]["seconds"]
    return {
        "runs": runs,
        "startup_seconds": startup_s,
        "speed_up": one_worker_s / two_workers_s,
        "speed_up_after_startup": (one_worker_s - startup_s) / (two_workers_s - startup_s),
        "contention": runs[TWO_WORKERS]["segment_cpu_seconds"]
        / runs[ONE_WORKER]["segment_cpu_seconds"],
    }


def build_table(result: dict[str, Any]) -> Table:
    """Return the rates, and their ratios to those of `ledger verify`."""
    table = Table(
        "command",
        "per second",
        "ratio",
        "per CPU second",
        "CPU ratio",
        "cores used",
        title=f"Re-executing {result['runs'][VERIFY]['transactions']:,} transactions",
        caption=f"Two workers are {result['speed_up']:.2f} times as fast as one, and "
        f"{result['speed_up_after_startup']:.2f} times after {result['startup_seconds']:.1f} s of startup. "
        f"The same segments take {result['contention']:.2f} times the CPU on two busy cores.",
    )
    for name, run in result["runs"].items():
        table.add_row(
            name,
            f"{run['transactions'] / run['seconds']:,.0f}",
            f"{run['ratio']:.2f}",
            f"{run['transactions'] / run['cpu_seconds']:,.0f}",
            f"{run['cpu_ratio']:.2f}",
            f"{run['cpu_seconds'] / run['seconds']:.2f}",
        )
    return table


def main(words: list[str]) -> int:
    parser = argparse.ArgumentParser(prog="bench replay", description=__doc__.splitlines()[0])
    parser.add_argument("--people", type=int, default=1_000, help="size of the simulated town")
    parser.add_argument("--days", type=int, default=90, help="length of the history")
    parser.add_argument("--rounds", type=int, default=1, help="runs of each command")
    parser.add_argument("--json", type=Path, metavar="FILE", help="also write the results to FILE")
    options = parser.parse_args(words)
    if options.people < 10 or options.days <= SEGMENT_DAYS or options.rounds < 1:
        parser.error(
            f"--people must be at least 10, --days more than {SEGMENT_DAYS}, and --rounds at least 1"
        )
    return run_and_report(run_benchmark, build_table, options)
