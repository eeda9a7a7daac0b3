"""Check that a validator's disk and memory use stay bounded under continuous load when old blocks
are archived.

Four banks submit payments as fast as the network accepts them. Transactions are valid for seconds
instead of a day, so within minutes blocks are archived as fast as they are created. Each
validator's data directory, memory and archive are sampled periodically. Archive files are deleted
once counted, because an hour's worth would fill the disk.
"""

import argparse
import json
import tempfile
import time
from dataclasses import asdict, dataclass
from pathlib import Path
from statistics import linear_regression
from typing import Any

from rich.console import Console
from rich.table import Table

from benches.measurement import IN_FLIGHT, Loader, machine
from localnet.network import LocalNetwork

VALIDITY_S, WINDOW_S = 20, 5
"""The validity period and expiry window. With these values, an idempotency key is reserved for 45
s.
"""
BATCH = 100
ROWS_MAX = 20
"""The maximum number of rows in the printed table. The JSON output has all samples."""


@dataclass(frozen=True, slots=True)
class Sample:
    """One sample of resource use. Each value is the maximum over the validators unless stated
    otherwise.
    """

    minute: float
    settled: int
    """Payments settled since the start, on the validator that has settled the fewest."""
    blocks: int
    """The number of blocks currently in the ledger."""
    disk_mb: float
    memory_mb: int
    """Anonymous memory, excluding mapped database files."""
    archived_mb: float
    """The total archived by all validators since the start."""


def size(folder: Path) -> int:
    """Return the total size in bytes of the files under `folder`, tolerating files that are deleted
    meanwhile.
    """
    total = 0
    for path in folder.rglob("*"):
        try:
            total += path.stat().st_size
        except FileNotFoundError:
            continue
    return total


def drain_archive(archive: Path) -> int:
    """Delete the archive files and return their total size in bytes. The newest is kept, because
    the node may still read it.
    """
    total = 0
    for path in sorted(archive.glob("*.seg"))[:-1]:
        total += path.stat().st_size
        path.unlink()
    return total


def sample(network: LocalNetwork, minute: float, archived_mb: float) -> Sample:
    metrics = {name: network.metrics(name) for name in network.running}
    folders = [network.folder_of(name) for name in metrics]
    return Sample(
        round(minute, 2),
        int(min(each["tallystick_settled_total"] for each in metrics.values())),
        int(
            max(
                each["tallystick_height"] - each["tallystick_first_height"] + 1
                for each in metrics.values()
            )
        ),
        round(max(size(folder / "data") for folder in folders) / 1e6, 1),
        max(network.memory_mb(name) for name in metrics),
        round(archived_mb + sum(drain_archive(folder / "archive") for folder in folders) / 1e6, 1),
    )


def watched(network: LocalNetwork, load: Loader, minutes: float, every_s: float) -> list[Sample]:
    """Take a sample every `every_s` seconds, printing each one, and return them all."""
    began, samples = time.monotonic(), list[Sample]()
    while (next_s := (len(samples) + 1) * every_s) <= 60 * minutes and load.runs:
        time.sleep(max(0.0, began + next_s - time.monotonic()))
        archived_mb = samples[-1].archived_mb if samples else 0.0
        samples.append(sample(network, (time.monotonic() - began) / 60, archived_mb))
        Console(stderr=True).print(f"[dim]{samples[-1]}[/]")
    return samples


def grown(samples: list[Sample]) -> dict[str, float]:
    """Return the growth of disk and memory in bytes per settled payment, by linear regression over
    the second half of the samples.
    """
    half = samples[len(samples) // 2 :]
    settled = [each.settled for each in half]
    figures: dict[str, list[float]] = {
        "disk": [each.disk_mb for each in half],
        "memory": [each.memory_mb for each in half],
    }
    return {what: round(1e6 * linear_regression(settled, mb).slope) for what, mb in figures.items()}


def measure(folder: Path, minutes: float, every_s: float) -> dict[str, Any]:
    before = machine()
    network = LocalNetwork.init(folder / "network", window_s=WINDOW_S, validity_s=VALIDITY_S)
    network.prune()
    try:
        network.start_all(observer=False)
        load = Loader(network)
        try:
            load.ask("open")
            load.send(
                "saturate", seconds=60 * minutes, in_flight=IN_FLIGHT, batch=BATCH, fresh=True
            )
            samples = watched(network, load, minutes, every_s)
            facts = load.answer()
        finally:
            load.close()
    finally:
        network.stop()
    return {
        "samples": [asdict(each) for each in samples],
        "grown_bytes_per_payment": grown(samples),
        "load": facts,
        "machine": before,
    }


def table(result: dict[str, Any]) -> Table:
    samples = result["samples"]
    show = Table(
        "minute", "settled", "blocks stored", "disk, MB", "memory, MB", "total archived, MB"
    )
    for each in samples[:: -(-len(samples) // ROWS_MAX)]:
        show.add_row(*(f"{value:,}" for value in each.values()))
    return show


def main(arguments: list[str]) -> int:
    parser = argparse.ArgumentParser("bench endurance", description=__doc__)
    parser.add_argument("--minutes", type=float, default=5.0)
    parser.add_argument(
        "--every", type=float, default=10.0, metavar="S", help="seconds between samples"
    )
    parser.add_argument("--json", type=Path, metavar="FILE")
    options = parser.parse_args(arguments)
    if 60 * options.minutes < 4 * options.every:
        parser.error("--minutes is too short for four samples; increase it or reduce --every")
    with tempfile.TemporaryDirectory(prefix="tallystick-endurance-") as folder:
        result = measure(Path(folder), options.minutes, options.every)
    Console().print(table(result))
    of = result["grown_bytes_per_payment"]
    Console().print(
        f"In the second half, each payment added {of['disk']} bytes on disk and {of['memory']} "
        "bytes in memory."
    )
    if options.json:
        options.json.write_text(json.dumps(result, indent=1) + "\n")
    return 0
