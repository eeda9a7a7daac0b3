"""Measure how performance changes with ledger size, on networks with 10,000, 100,000 and 1,000,000
accounts.

Payers and payees are drawn uniformly from all accounts, so caching hot accounts does not help. The
networks run at the same time and are loaded in turn, because a shared machine's speed drifts more
within minutes than ledger size affects it. Each interval is long enough to include its share of
LevelDB compactions, which come in bursts. Finally, one validator of each network is killed under
load and restarted once the others are idle. `benches.grown_ledger` creates the accounts.
"""

import argparse
import json
import signal
import tempfile
import time
from contextlib import ExitStack
from pathlib import Path
from statistics import fmean, median
from typing import Any, Final

from rich.console import Console
from rich.table import Table

from benches.controlled_ledger import describe_growth, measure_state_growth
from benches.grown_ledger import prefill_ledgers
from benches.measurement import (
    RATE_MAX,
    LoadProcess,
    ThroughputResult,
    describe_machine,
    measure_throughput,
)
from localnet.network import LocalNetwork

ACCOUNTS: Final = (10_000, 100_000, 1_000_000)
ROUNDS: Final = 4
FILL_S: Final = 15.0
"""Seconds of unmeasured load on each network. LevelDB's memtables grow during this time, and on a
virtual machine the first access to a memory page costs as much as a tenth of a payment.
"""
WARM_UP_S: Final = 2.0
START_S_MAX: Final = 120.0
"""The timeout for starting a node."""
BATCH: Final = 200
CRASH_RATE: Final = 1_000
"""Payments per second while a validator is killed."""
RECEIPTS: Final = 50


class PrefilledNetwork:
    """A running network with a prefilled ledger, and its load generator."""

    def __init__(self, folder: Path, accounts: int) -> None:
        self.network = LocalNetwork.init(folder / f"accounts-{accounts}")
        prefill_ledgers(self.network, accounts)
        self.intervals: list[ThroughputResult] = []
        self._memory_mb = 0
        try:
            self.network.start_all(observer=False, timeout_s=START_S_MAX)
            self.network.raise_to_latest_level()
            self._load = LoadProcess(self.network)
            self._load.ask("adopt", accounts=accounts)
        except BaseException:
            self.network.stop()
            raise
        self._initial_disk_usage = self._measure_disk_usage()

    def warm_up(self) -> None:
        """Warm up the network with unmeasured full load."""
        measure_throughput(self.network, self._load, FILL_S, BATCH, RATE_MAX, WARM_UP_S)

    def measure_interval(self, seconds: float) -> None:
        """Measure one more interval of full load."""
        result = measure_throughput(self.network, self._load, seconds, BATCH, RATE_MAX, WARM_UP_S)
        self.intervals.append(result[0])
        self._update_peak_memory()

    def _update_peak_memory(self) -> None:
        """Update the peak anonymous memory. Linux does not track this peak, so it is sampled after
        each interval and each start.
        """
        samples_mb = [self.network.memory_mb(name) for name in self.network.running]
        self._memory_mb = max(self._memory_mb, *samples_mb)

    def collect_results(self) -> dict[str, Any]:
        """Take the remaining measurements, ending with a crash and restart, and return all
        results.
        """
        receipt = self._load.ask("prove", count=RECEIPTS)
        (bytes_before, settled_before) = self._initial_disk_usage
        (size, settled) = self._measure_disk_usage()
        start_s = self._time_restart_after_crash()
        self._update_peak_memory()
        return {
            "settled_per_s": round(median(interval.settled_per_s for interval in self.intervals)),
            "cpu_us_per_tx_per_node": round(
                fmean(interval.cpu_us_per_tx_per_node for interval in self.intervals), 1
            ),
            "cpu_ratio": round(fmean(interval.cpu_ratio for interval in self.intervals), 3),
            "memory_mb": self._memory_mb,
            "memory_with_files_mb": max(
                self.network.memory_mb(name, "VmHWM") for name in self.network.running
            ),
            "disk_mb_per_million": round((size - bytes_before) / (settled - settled_before)),
            "receipt_ms": round(receipt["p50_ms"], 2),
            "start_s": round(start_s, 2),
        }

    def _time_restart_after_crash(self) -> float:
        """Kill a validator under load, restart it, and return the seconds until it has caught up
        and is ready.
        """
        leader = self.network.find_leader()
        name = next(member for member in self.network.members if member != leader)
        self._load.ask("sign", count=4 * CRASH_RATE)
        self._load.send("steady", seconds=3, rate=CRASH_RATE, batch=10, dead=name)
        self._load.read_reply()  # wait for the load to start
        time.sleep(1.0)
        self.network.signal(name, signal.SIGKILL)
        self._load.read_reply()
        start_s = time.monotonic()
        self.network.start(name)
        self.network.wait_ready(name, START_S_MAX)
        return time.monotonic() - start_s

    def _measure_disk_usage(self) -> tuple[int, float]:
        """Return the size in bytes of one validator's database, and the number of payments that it
        has settled.
        """
        name = self.network.members[0]
        files = (self.network.node_folder(name) / "data" / "ledger").iterdir()
        settled = self.network.fetch_metrics(name)["tallystick_settled_total"]
        return sum(path.stat().st_size for path in files), settled

    def stop(self) -> None:
        self._load.close()
        self.network.stop()


def measure(folder: Path, sizes: tuple[int, ...], seconds: float, rounds: int) -> dict[str, Any]:
    machine_info = describe_machine()
    with ExitStack() as stack:
        networks: dict[int, PrefilledNetwork] = {}
        for accounts in sizes:
            log_progress(f"starting four nodes with {accounts:,} accounts")
            networks[accounts] = PrefilledNetwork(folder, accounts)
            stack.callback(networks[accounts].stop)
        log_progress("warming up each network")
        for network in networks.values():
            network.warm_up()
        for number in range(rounds):
            log_progress(f"full load on each network in turn: round {number + 1} of {rounds}")
            for network in networks.values():
                network.measure_interval(seconds)
        log_progress("verifying receipts and restarting one validator in each network")
        results = {
            str(accounts): network.collect_results() for accounts, network in networks.items()
        }
        first, last = networks[sizes[0]].intervals, networks[sizes[-1]].intervals
    ratios = [
        large.settled_per_s / small.settled_per_s for small, large in zip(first, last, strict=True)
    ]
    return {
        "accounts": results,
        "throughput_ratio": round(median(ratios), 3),
        "throughput_ratios": [round(ratio, 3) for ratio in sorted(ratios)],
        "machine": machine_info,
    }


def build_table(result: dict[str, Any]) -> Table:
    results = result["accounts"]
    table = Table("figure", *(f"{int(size):,} accounts" for size in results), "target")
    rows = (
        ("settled per second", "settled_per_s", ""),
        ("CPU ratio", "cpu_ratio", ""),
        ("peak memory per node, MB", "memory_mb", "≤ 500"),
        ("with mapped database files, MB", "memory_with_files_mb", ""),
        ("disk per million payments, MB", "disk_mb_per_million", ""),
        ("restart after a crash, s", "start_s", "≤ 10"),
        ("receipt verification, ms", "receipt_ms", "≤ 3"),
    )
    for title, name, target in rows:
        table.add_row(title, *(f"{figures[name]:,}" for figures in results.values()), target)
    blank = [""] * (len(results) - 1)
    table.add_row("throughput, last ÷ first", *blank, f"{result['throughput_ratio']:.2f}", "≥ 0.9")
    return table


def log_progress(text: str) -> None:
    Console(stderr=True).print(f"[dim]{text}[/]")


def main(arguments: list[str]) -> int:
    parser = argparse.ArgumentParser("bench growth", description=__doc__)
    parser.add_argument(
        "--accounts",
        type=int,
        nargs="+",
        default=ACCOUNTS,
        help="ledger sizes, each a multiple of 4",
    )
    parser.add_argument("--seconds", type=float, default=15.0, help="length of each interval")
    parser.add_argument(
        "--rounds", type=int, default=ROUNDS, help="number of intervals per network"
    )
    parser.add_argument("--json", type=Path, metavar="FILE")
    options = parser.parse_args(arguments)
    with tempfile.TemporaryDirectory(prefix="tallystick-growth-") as folder:
        sizes = tuple(options.accounts)
        result = measure(Path(folder), sizes, options.seconds, options.rounds)
        result["state_bytes_by_day"] = measure_state_growth(Path(folder, "controls"))
    Console().print(build_table(result))
    Console().print(describe_growth(result["state_bytes_by_day"]))
    if options.json:
        options.json.write_text(json.dumps(result, indent=1) + "\n")
    return 0
