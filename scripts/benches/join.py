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

from benches.measurement import RATE_MAX, BenchProcess, Loader, Sustained, machine, sustained
from localnet.network import OBSERVER, LocalNetwork, ScriptError

ORDER = (False, True, True, False) * 2
"""Whether a node is joining in each interval. The order spreads drift, such as ledger growth,
evenly over both cases.
"""
BATCH = 100
START_S = 3.0
"""The time allowed for the new node to start and find the validators."""


def say(text: str) -> None:
    Console(stderr=True).print(f"[dim]{text}[/]")


@contextmanager
def newcomer(network: LocalNetwork, *wanted: str) -> Iterator[BenchProcess]:
    """Run a process that downloads the snapshot repeatedly during the `with` block."""
    helper = BenchProcess(
        "benches.snapshot_client", network.folder_of(OBSERVER) / "node.toml", *wanted
    )
    try:
        yield helper
    finally:
        helper.close()


def at_full_load(network: LocalNetwork, seconds: float) -> tuple[list[Sustained], list[Sustained]]:
    """Measure full load, and return the intervals without and with a joining node."""
    alone: list[Sustained] = []
    joining: list[Sustained] = []
    load = Loader(network)
    try:
        load.ask("open")
        for joins in ORDER:
            with newcomer(network, "blocks", "state") if joins else nullcontext():
                found, _ = sustained(network, load, seconds, BATCH, RATE_MAX, warm_up_s=1.0)
            (joining if joins else alone).append(found)
    finally:
        load.close()
    return alone, joining


def summary(stretches: list[Sustained]) -> dict[str, Any]:
    rates = sorted(round(each.settled_per_s) for each in stretches)
    ratio = fmean(each.cpu_ratio for each in stretches)
    return {
        "settled_per_s": round(fmean(rates)),
        "least_most": [rates[0], rates[-1]],
        "cpu_ratio": round(ratio, 3),
    }


def serving(network: LocalNetwork, seconds: float, what: str) -> dict[str, float]:
    """Measure a download from an idle network. Return the busiest validator's share of one core and
    the download rate in MB/s.
    """
    with newcomer(network, what) as helper:
        time.sleep(START_S)
        given = helper.ask("tell")["bytes"]
        core = busiest(network, seconds)
        given = helper.ask("tell")["bytes"] - given
    if not given:
        raise ScriptError(f"the validators did not send any {what}")
    return {"core": core, "mb_per_s": round(given / seconds / 1e6, 2)}


def busiest(network: LocalNetwork, seconds: float) -> float:
    """Return the highest share of one core that any node uses during the next `seconds`."""
    before = {name: network.cpu_s(name) for name in network.running}
    time.sleep(seconds)
    return max(network.cpu_s(name) - before[name] for name in before) / seconds


def measure(folder: Path, seconds: float) -> dict[str, Any]:
    before = machine()
    network = LocalNetwork.init(folder / "network")
    try:
        network.start_all(observer=False)
        say(f"four nodes: full load for {len(ORDER)} intervals of {seconds:.0f} s")
        alone, joining = map(summary, at_full_load(network, seconds))
        say("four nodes: no load while a node joins")
        time.sleep(seconds)  # let database compactions finish
        served = {what: serving(network, seconds, what) for what in ("blocks", "state")}
        idle = busiest(network, seconds)
    finally:
        network.stop()
    for each in served.values():
        each["core"] = round(each["core"] - idle, 4)
    return {
        "alone": alone,
        "joining": joining,
        "settled_ratio": round(joining["settled_per_s"] / alone["settled_per_s"], 3),
        "serving": served,
        "machine": before,
    }


def table(result: dict[str, Any]) -> Table:
    alone, joining = result["alone"], result["joining"]
    show = Table("figure", "alone", "with a joining node", "target")
    show.add_row(
        "settled per second",
        f"{alone['settled_per_s']:,}",
        f"{joining['settled_per_s']:,} ({result['settled_ratio']:.0%})",
        "≥ 90%",
    )
    show.add_row(
        "min, max", *("{:,}, {:,}".format(*each["least_most"]) for each in (alone, joining))
    )
    show.add_row("CPU ratio", *(f"{each['cpu_ratio']:.2f}" for each in (alone, joining)))
    for what, served in result["serving"].items():
        text = f"{served['core']:.1%} of a core"
        show.add_row(f"CPU for {what}, {served['mb_per_s']:.1f} MB/s", "", text, "≤ 10%")
    return show


def main(arguments: list[str]) -> int:
    parser = argparse.ArgumentParser("bench join", description=__doc__)
    parser.add_argument("--seconds", type=float, default=5.0, help="length of each interval")
    parser.add_argument("--json", type=Path, metavar="FILE")
    options = parser.parse_args(arguments)
    with tempfile.TemporaryDirectory(prefix="tallystick-join-") as folder:
        result = measure(Path(folder), options.seconds)
    Console().print(table(result))
    if options.json:
        options.json.write_text(json.dumps(result, indent=1) + "\n")
    return 0
