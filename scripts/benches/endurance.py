"""Check that a validator's disk and memory use stay bounded under continuous load when old blocks
are archived.

Four banks submit payments as fast as the network accepts them. Transactions are valid for seconds
instead of a day, so within minutes blocks are archived as fast as they are created. Each
validator's data directory, memory and archive are sampled periodically. Archive files are deleted
once counted, because an hour's worth would fill the disk.
"""

import argparse
import time
from contextlib import suppress
from dataclasses import asdict, dataclass
from pathlib import Path
from statistics import linear_regression

from rich.table import Table

from benches.measurement import IN_FLIGHT, LoadProcess, run_load, run_network
from benches.runner import BenchParser, Result, log_progress, run_and_report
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


def folder_size_bytes(folder: Path) -> int:
    """Return the total size in bytes of the files under `folder`, tolerating files that are deleted
    meanwhile.
    """
    total = 0
    for path in folder.rglob("*"):
        with suppress(FileNotFoundError):
            total += path.stat().st_size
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


def take_sample(network: LocalNetwork, minute: float, archived_mb: float) -> Sample:
    metrics = [network.fetch_metrics(name) for name in network.members]
    folders = [network.node_folder(name) for name in network.members]
    return Sample(
        round(minute, 2),
        int(min(node["tallystick_settled_total"] for node in metrics)),
        int(
            max(node["tallystick_height"] - node["tallystick_first_height"] + 1 for node in metrics)
        ),
        round(max(folder_size_bytes(folder / "data") for folder in folders) / 1e6, 1),
        max(map(network.memory_mb, network.members)),
        round(archived_mb + sum(drain_archive(folder / "archive") for folder in folders) / 1e6, 1),
    )


def collect_samples(
    network: LocalNetwork, load: LoadProcess, minutes: float, every_s: float
) -> list[Sample]:
    """Take a sample every `every_s` seconds, printing each one, and return them all."""
    start_s = time.monotonic()
    samples = list[Sample]()
    while (next_s := (len(samples) + 1) * every_s) <= 60 * minutes and load.is_running:
        time.sleep(max(0.0, start_s + next_s - time.monotonic()))
        archived_mb = samples[-1].archived_mb if samples else 0.0
        samples.append(take_sample(network, (time.monotonic() - start_s) / 60, archived_mb))
        log_progress(f"{samples[-1]}")
    return samples


def growth_per_payment(samples: list[Sample]) -> dict[str, float]:
    """Return the growth of disk and memory in bytes per settled payment, by linear regression over
    the second half of the samples.
    """
    second_half = samples[len(samples) // 2 :]
    settled = [sample.settled for sample in second_half]
    disk = linear_regression(settled, [sample.disk_mb for sample in second_half])
    memory = linear_regression(settled, [sample.memory_mb for sample in second_half])
    return {"disk": round(1e6 * disk.slope), "memory": round(1e6 * memory.slope)}


def measure(folder: Path, options: argparse.Namespace) -> Result:
    network = LocalNetwork.init(folder / "network", window_s=WINDOW_S, validity_s=VALIDITY_S)
    network.enable_pruning()
    with run_network(network), run_load(network) as load:
        seconds = 60 * options.minutes
        load.send("saturate", seconds=seconds, in_flight=IN_FLIGHT, batch=BATCH, fresh=True)
        samples = collect_samples(network, load, options.minutes, options.every)
        return {
            "samples": [asdict(sample) for sample in samples],
            "grown_bytes_per_payment": growth_per_payment(samples),
            "load": load.read_reply(),
        }


def build_table(result: Result) -> Table:
    samples, growth = result["samples"], result["grown_bytes_per_payment"]
    caption = "In the second half, each payment added {disk} bytes on disk and {memory} in memory."
    columns = "minute", "settled", "blocks stored", "disk, MB", "memory, MB", "total archived, MB"
    table = Table(*columns, caption=caption.format_map(growth))
    for sample in samples[:: -(-len(samples) // ROWS_MAX)]:
        table.add_row(*(f"{value:,}" for value in sample.values()))
    return table


def main(words: list[str]) -> int:
    parser = BenchParser("endurance", __doc__)
    parser.add_number("--minutes", 5.0, "length of the run")
    parser.add_number("--every", 10.0, "seconds between samples")
    options = parser.parse_args(words)
    if 60 * options.minutes < 4 * options.every:
        parser.error("--minutes is too short for four samples; increase it or reduce --every")
    return run_and_report(measure, build_table, options)
