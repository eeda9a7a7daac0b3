"""Run every command that reads blocks or ids on a young and an old ledger, and compare them.

Most jobs use executed and certified blocks, one a second, of which every hundredth has a payment.
Each is a real command, and is killed at its systemd unit's memory limit. Its anonymous memory is
sampled every 50 ms. Memory and CPU time include its start and its child processes.

The jobs `hashes` and `ids` reach greater ages, because they store only the rows that a running node
reads.
"""

import argparse
import shutil
from pathlib import Path

from rich.console import Group
from rich.table import Table

from benches.ledger_age import block_hashes, used_ids
from benches.ledger_age.real_jobs import JOBS, AgedNetwork
from benches.ledger_age.real_ledger import BLOCKS_PER_PAYMENT, copy_aged_network
from benches.measurement import SCRIPTS
from benches.runner import BenchParser, Result, run_and_report

MEMORY_RATIO_MAX = 1.2
SYNTHETIC_JOBS = {"hashes": block_hashes, "ids": used_ids}


def measure(folder: Path, options: argparse.Namespace) -> Result:
    result: Result = {}
    if names := JOBS.keys() & options.jobs:
        result["blocks"] = {}
        for blocks in sorted(set(options.blocks)):
            network = copy_aged_network(folder / "real", options.cache, blocks, options.validators)
            result["blocks"][blocks] = AgedNetwork(network, blocks).run_jobs(names)
            shutil.rmtree(network.folder)
    for name, module in SYNTHETIC_JOBS.items():
        if name in options.jobs:
            (folder / name).mkdir()
            result[name] = module.measure(folder / name, getattr(options, name))
    return result


def build_job_table(runs: dict[int, Result]) -> Table:
    young, old = runs[min(runs)], runs[max(runs)]
    sizes = [f"{blocks:,} blocks" for blocks in runs]
    table = Table("job", *sizes, f"memory ratio (target: {MEMORY_RATIO_MAX})")
    for name, usage in old["jobs"].items():
        pattern = "{memory_mb:,} MB, {cpu_s:.1f} s"
        cells = [pattern.format_map(run["jobs"][name]) for run in runs.values()]
        ratio = usage["memory_mb"] / young["jobs"][name]["memory_mb"]
        table.add_row(name, *cells, f"{ratio:.2f}", style="red" if ratio > MEMORY_RATIO_MAX else "")
    for name in old["disk_bytes"]:
        cells = [f"{run['disk_bytes'][name] // blocks:,} B" for blocks, run in runs.items()]
        table.add_row(f"disk per block, {name}", *cells)
    return table


def build_tables(result: Result) -> Group:
    builders = {name: module.build_table for name, module in SYNTHETIC_JOBS.items()}
    builders["blocks"] = build_job_table
    return Group(*(builders[name](figures) for name, figures in result.items()))


def main(words: list[str]) -> int:
    parser = BenchParser("ledger-age", __doc__)
    names = [*JOBS, *SYNTHETIC_JOBS]
    jobs_help = f"jobs to run (default: all): {', '.join(names)}"
    parser.add_argument(
        "--jobs", nargs="+", choices=names, default=names, metavar="JOB", help=jobs_help
    )
    parser.add_number("--blocks", [30_000, 300_000], "numbers of real blocks", BLOCKS_PER_PAYMENT)
    parser.add_number("--validators", 4, "validators that certify the real blocks", 1, 32)
    parser.add_number("--hashes", 30_000_000, "block hashes for the job `hashes`", 1)
    parser.add_number("--ids", 20_000_000, "used ids for the job `ids`", 1)
    parser.add_argument(
        "--cache",
        type=Path,
        default=SCRIPTS.parent / "build" / "ledger-age",
        metavar="FOLDER",
        help="keep the real ledgers here for later runs (default: build/ledger-age)",
    )
    return run_and_report(measure, build_tables, parser.parse_args(words))
