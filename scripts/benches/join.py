"""Measure the load on existing validators while a new node downloads a snapshot.

A simulated node downloads the snapshot as fast as it is allowed and discards it
(`benches.snapshot_client`), since a real one would process it on its own machine. First, throughput
under full load is measured with and without the download. Then the download runs on an idle
network, which isolates the CPU cost of serving it from other work on this machine.
"""

import argparse
import json
import tempfile
import time
from collections.abc import Iterator
from contextlib import contextmanager, nullcontext
from pathlib import Path
from statistics import fmean
from typing import Any

from rich.console import Console
from rich.table import Table

from benches.measurement import (
    RATE_MAX,
    BenchProcess,
    LoadProcess,
    ThroughputResult,
    describe_machine,
    measure_throughput,
)
from localnet.network import OBSERVER, LocalNetwork, ScriptError

JOIN_SCHEDULE = (False, True, True, False) * 2
"""Whether a node is joining in each interval. The order spreads drift, such as ledger growth,
evenly over both cases.
"""
BATCH_SIZE = 100
STARTUP_S = 3.0
"""The time allowed for the new node to start and find the validators."""


def print_progress(text: str) -> None:
    Console(stderr=True).print(f"[dim]{text}[/]")


@contextmanager
def run_joining_node(network: LocalNetwork, *downloads: str) -> Iterator[BenchProcess]:
    """Run a process that downloads the snapshot repeatedly during the `with` block."""
    client = BenchProcess(
        "benches.snapshot_client", network.node_folder(OBSERVER) / "node.toml", *downloads
    )
    try:
        yield client
    finally:
        client.close()


def measure_full_load(
    network: LocalNetwork, seconds: float
) -> tuple[list[ThroughputResult], list[ThroughputResult]]:
    """Measure full load, and return the intervals without and with a joining node."""
    alone: list[ThroughputResult] = []
    joining: list[ThroughputResult] = []
    loader = LoadProcess(network)
    try:
        loader.ask("open")
        for is_joining in JOIN_SCHEDULE:
            with run_joining_node(network, "blocks", "state") if is_joining else nullcontext():
                measurement, _ = measure_throughput(
                    network, loader, seconds, BATCH_SIZE, RATE_MAX, warm_up_s=1.0
                )
            (joining if is_joining else alone).append(measurement)
    finally:
        loader.close()
    return alone, joining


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
    with run_joining_node(network, download) as client:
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


def run_benchmark(folder: Path, seconds: float) -> dict[str, Any]:
    machine_info = describe_machine()
    network = LocalNetwork.init(folder / "network")
    try:
        network.start_all(observer=False)
        print_progress(
            f"four nodes: full load for {len(JOIN_SCHEDULE)} intervals of {seconds:.0f} s"
        )
        alone, joining = map(summarize_intervals, measure_full_load(network, seconds))
        print_progress("four nodes: no load while a node joins")
        time.sleep(seconds)  # let database compactions finish
        served = {
            download: measure_download(network, seconds, download)
            for download in ("blocks", "state")
        }
        idle_share = measure_busiest_node(network, seconds)
    finally:
        network.stop()
    for figures in served.values():
        figures["core"] = round(figures["core"] - idle_share, 4)
    return {
        "alone": alone,
        "joining": joining,
        "settled_ratio": round(joining["settled_per_s"] / alone["settled_per_s"], 3),
        "serving": served,
        "machine": machine_info,
    }


def build_table(result: dict[str, Any]) -> Table:
    alone, joining = result["alone"], result["joining"]
    table = Table("figure", "alone", "with a joining node", "target")
    table.add_row(
        "settled per second",
        f"{alone['settled_per_s']:,}",
        f"{joining['settled_per_s']:,} ({result['settled_ratio']:.0%})",
        "≥ 90%",
    )
    table.add_row(
        "min, max", *("{:,}, {:,}".format(*summary["least_most"]) for summary in (alone, joining))
    )
    table.add_row("CPU ratio", *(f"{summary['cpu_ratio']:.2f}" for summary in (alone, joining)))
    for download, served in result["serving"].items():
        text = f"{served['core']:.1%} of a core"
        table.add_row(f"CPU for {download}, {served['mb_per_s']:.1f} MB/s", "", text, "≤ 10%")
    return table


def main(arguments: list[str]) -> int:
    parser = argparse.ArgumentParser("bench join", description=__doc__)
    parser.add_argument("--seconds", type=float, default=5.0, help="length of each interval")
    parser.add_argument("--json", type=Path, metavar="FILE")
    options = parser.parse_args(arguments)
    with tempfile.TemporaryDirectory(prefix="tallystick-join-") as folder:
        result = run_benchmark(Path(folder), options.seconds)
    Console().print(build_table(result))
    if options.json:
        options.json.write_text(json.dumps(result, indent=1) + "\n")
    return 0
