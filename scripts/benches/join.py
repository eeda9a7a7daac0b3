"""Measure the load on existing validators while a new node downloads a snapshot.

A simulated node downloads the snapshot as fast as it is allowed and discards it
(`benches.snapshot_client`), since a real one would process it on its own machine. First, throughput
under full load is measured with and without the download. Then the download runs on an idle
network, which isolates the CPU cost of serving it from other work on this machine.
"""

import argparse
import time
from contextlib import nullcontext
from pathlib import Path
from statistics import fmean
from typing import Any

from rich.table import Table

from benches.measurement import (
    BenchProcess,
    ThroughputResult,
    alternate,
    measure_throughput,
    run_load,
    run_network,
)
from benches.runner import BenchParser, Result, build_run_table, log_progress, run_and_report
from localnet.errors import ScriptError
from localnet.network import OBSERVER, LocalNetwork

BATCH_SIZE = 100
STARTUP_S = 3.0
"""The time allowed for the new node to start and find the validators."""
ROWS = {
    "settled per second": "{settled_per_s:,}",
    "min, max": "{least_most[0]:,}, {least_most[1]:,}",
    "CPU ratio": "{cpu_ratio:.2f}",
}


def start_joining_node(network: LocalNetwork, *downloads: str) -> BenchProcess:
    """Start a process that downloads the snapshot repeatedly."""
    config = network.node_folder(OBSERVER) / "node.toml"
    return BenchProcess("benches.snapshot_client", config, *downloads)


def summarize_intervals(intervals: list[ThroughputResult]) -> dict[str, Any]:
    rates = sorted(round(interval.settled_per_s) for interval in intervals)
    ratio = fmean(interval.cpu_ratio for interval in intervals)
    return {
        "settled_per_s": round(fmean(rates)),
        "least_most": [rates[0], rates[-1]],
        "cpu_ratio": round(ratio, 3),
    }


def measure_download(network: LocalNetwork, seconds: float, download: str) -> dict[str, float]:
    """Measure a download from an idle network. Return the busiest validator's share of one core and
    the download rate in MB/s.
    """
    with start_joining_node(network, download) as client:
        time.sleep(STARTUP_S)
        bytes_sent = client.ask("tell")["bytes"]
        core_share = measure_busiest_node(network, seconds)
        bytes_sent = client.ask("tell")["bytes"] - bytes_sent
    if not bytes_sent:
        raise ScriptError(f"the validators did not send any {download}")
    return {"core": core_share, "mb_per_s": round(bytes_sent / seconds / 1e6, 2)}


def measure_busiest_node(network: LocalNetwork, seconds: float) -> float:
    """Return the highest share of one core that any node uses during the next `seconds`."""
    cpu_before_s = {name: network.cpu_s(name) for name in network.running}
    time.sleep(seconds)
    return max(network.cpu_s(name) - cpu_before_s[name] for name in cpu_before_s) / seconds


def measure(folder: Path, options: argparse.Namespace) -> Result:
    seconds = options.seconds

    def measure_interval(is_joining: bool) -> ThroughputResult:
        with start_joining_node(network, "blocks", "state") if is_joining else nullcontext():
            return measure_throughput(network, load, seconds, BATCH_SIZE, warm_up_s=1.0)[0]

    with run_network(LocalNetwork.init(folder / "network")) as network:
        log_progress("four nodes: full load, with and without a joining node")
        with run_load(network) as load:
            alone, joining = map(summarize_intervals, alternate(measure_interval))
        log_progress("four nodes: no load while a node joins")
        time.sleep(seconds)  # let database compactions finish
        served = {part: measure_download(network, seconds, part) for part in ("blocks", "state")}
        idle_share = measure_busiest_node(network, seconds)
    for figures in served.values():
        figures["core"] = round(figures["core"] - idle_share, 4)
    ratio = round(joining["settled_per_s"] / alone["settled_per_s"], 3)
    return {"alone": alone, "joining": joining, "settled_ratio": ratio, "serving": served}


def build_table(result: Result) -> Table:
    runs = {"alone": result["alone"], "with a joining node": result["joining"]}
    table = build_run_table("", runs, ROWS)
    table.add_row("÷ alone (target: ≥ 90%)", "", f"{result['settled_ratio']:.0%}")
    for download, served in result["serving"].items():
        label = f"share of a core for {download}, {served['mb_per_s']:.1f} MB/s (target: ≤ 10%)"
        table.add_row(label, "", f"{served['core']:.1%}")
    return table


def main(words: list[str]) -> int:
    parser = BenchParser("join", __doc__)
    parser.add_number("--seconds", 5.0, "length of each interval")
    return run_and_report(measure, build_table, parser.parse_args(words))
