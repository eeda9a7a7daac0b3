"""Compare `audit replay` on one and two workers with `ledger verify --depth execute`.

All three run as commands on the same encrypted ledger, so their times include startup. CPU time
includes the workers. It is the better measure on a busy machine, where a speed-up cannot show.
The history is a quarter of a year, because startup would dominate a shorter one.
"""

import argparse
import resource
import time
from itertools import product
from operator import itemgetter
from pathlib import Path
from typing import Any

from rich.console import Group

from benches.runner import BenchParser, Result, build_run_table, run_and_report
from localnet.certified_month import generate_month
from localnet.errors import ScriptError
from localnet.network import query_tallystick

VERIFY, ONE_WORKER, TWO_WORKERS = "ledger verify", "replay, 1 worker", "replay, 2 workers"
COMMANDS = {
    VERIFY: ("ledger", "verify", "--depth", "execute"),
    ONE_WORKER: ("audit", "replay", "--workers", "1"),
    TWO_WORKERS: ("audit", "replay", "--workers", "2"),
}
REPLAY_ONE_BLOCK = (*COMMANDS[ONE_WORKER], "--to", "1")
SEGMENT_DAYS = 4
ROWS = {
    "per second (÷ ledger verify)": "{per_s:,.0f} ({ratio:.2f})",
    "per CPU second (÷ ledger verify)": "{per_cpu_s:,.0f} ({cpu_ratio:.2f})",
    "cores used": "{cores:.2f}",
}
CAPTION = (
    "Two workers are {speed_up:.2f} times as fast as one, and {speed_up_after_startup:.2f} times "
    "after {startup_seconds:.1f} s of startup. The same segments take {contention:.2f} times the "
    "CPU on two busy cores."
)


def _children_cpu_s() -> float:
    usage = resource.getrusage(resource.RUSAGE_CHILDREN)
    return usage.ru_utime + usage.ru_stime


def _time_command(args: tuple[str, ...], config: Path) -> dict[str, float]:
    started_s, started_cpu_s = time.monotonic(), _children_cpu_s()
    report = query_tallystick(config.parent, *args, "--config", str(config))
    return {
        "transactions": report["transactions"],
        "seconds": time.monotonic() - started_s,
        "cpu_seconds": _children_cpu_s() - started_cpu_s,
        "segment_cpu_seconds": sum(part["cpu_seconds"] for part in report.get("segments", ())),
    }


def run_benchmark(folder: Path, options: argparse.Namespace) -> dict[str, Any]:
    """Generate a history, and time each command on it. Of several rounds, each command's median
    run counts. Startup is the time to replay one block.
    """
    segments = -(-options.days // SEGMENT_DAYS)
    month = generate_month(folder / "network", options.people, options.days, segments)
    _time_command(REPLAY_ONE_BLOCK, month.config)  # the first open also recovers the database's log
    startup_s = _time_command(REPLAY_ONE_BLOCK, month.config)["seconds"]
    rounds: dict[str, list[Result]] = {name: [] for name in COMMANDS}
    for _, name in product(range(options.rounds), COMMANDS):
        rounds[name].append(_time_command(COMMANDS[name], month.config))
    runs = {
        name: sorted(rounds[name], key=itemgetter("seconds"))[options.rounds // 2]
        for name in rounds
    }
    if len({run["transactions"] for run in runs.values()}) != 1:
        raise ScriptError(f"the commands executed different numbers of transactions: {runs}")
    for run in runs.values():
        run["per_s"] = run["transactions"] / run["seconds"]
        run["per_cpu_s"] = run["transactions"] / run["cpu_seconds"]
        run["cores"] = run["cpu_seconds"] / run["seconds"]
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


def render(result: Result) -> Group:
    title = f"Re-executing {result['runs'][VERIFY]['transactions']:,} transactions"
    return Group(build_run_table(title, result["runs"], ROWS), CAPTION.format_map(result))


def main(words: list[str]) -> int:
    parser = BenchParser("replay", __doc__)
    parser.add_number("--people", 1_000, "size of the simulated town", 10)
    parser.add_number("--days", 90, "length of the history", SEGMENT_DAYS + 1)
    parser.add_number("--rounds", 1, "runs of each command", 1)
    return run_and_report(run_benchmark, render, parser.parse_args(words))
