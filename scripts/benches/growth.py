"""Measure how performance changes with ledger size, on networks with 10,000, 100,000 and 1,000,000
accounts.

Payers and payees are drawn uniformly from all accounts, so caching hot accounts does not help. The
networks run at the same time and are loaded in turn, because a shared machine's speed drifts more
within minutes than ledger size affects it. Each interval is long enough to include its share of
LevelDB compactions, which come in bursts. Finally, one validator of each network is killed under
load and restarted once the others are idle. `benches.grown_ledger` creates the accounts.
"""

import argparse
import signal
import time
from contextlib import ExitStack
from pathlib import Path
from statistics import fmean, median
from typing import Any, Final

from rich.table import Table

from benches.grown_ledger import prefill_ledgers
from benches.measurement import LoadProcess, ThroughputResult, measure_throughput, run_network
from benches.runner import BenchParser, Result, build_run_table, log_progress, run_and_report
from localnet.network import LocalNetwork

FILL_S: Final = 15.0
"""Seconds of unmeasured load on each network. LevelDB's memtables grow during this time, and on a
virtual machine the first access to a memory page costs as much as a tenth of a payment.
"""
WARM_UP_S: Final = 2.0
BATCH: Final = 200
CRASH_RATE: Final = 1_000
"""Payments per second while a validator is killed."""
RECEIPTS: Final = 50
ROWS: Final = {
    "settled per second": "{settled_per_s:,}",
    "CPU ratio": "{cpu_ratio}",
    "peak memory per node, MB (target: ≤ 500)": "{memory_mb:,}",
    "with mapped database files, MB": "{memory_with_files_mb:,}",
    "disk per million payments, MB": "{disk_mb_per_million:,}",
    "restart after a crash, s (target: ≤ 10)": "{start_s}",
    "receipt verification, ms (target: ≤ 3)": "{receipt_ms}",
}


class PrefilledNetwork:
    """A running network with a prefilled ledger, and its load generator."""

    def __init__(self, stack: ExitStack, folder: Path, accounts: int) -> None:
        self.network = LocalNetwork.init_at_genesis(folder / f"accounts-{accounts}")
        prefill_ledgers(self.network, accounts)
        self.intervals: list[ThroughputResult] = []
        self._memory_mb = 0
        stack.enter_context(run_network(self.network))
        self._load = stack.enter_context(LoadProcess(self.network.folder))
        self._load.ask("adopt", accounts=accounts)
        self._initial_disk_usage = self._measure_disk_usage()

    def run_full_load(self, seconds: float) -> ThroughputResult:
        return measure_throughput(self.network, self._load, seconds, BATCH, warm_up_s=WARM_UP_S)[0]

    def measure_interval(self, seconds: float) -> None:
        self.intervals.append(self.run_full_load(seconds))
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
        self._load.start_steady(CRASH_RATE, 3, dead=name)
        time.sleep(1.0)
        self.network.signal(name, signal.SIGKILL)
        self._load.read_reply()
        start_s = time.monotonic()
        node = self.network.start(name)
        node.wait_ready(lambda: self.network.get(name, "/readyz"), interval_s=0.05)
        return time.monotonic() - start_s

    def _measure_disk_usage(self) -> tuple[int, float]:
        """Return the size in bytes of one validator's database, and the number of payments that it
        has settled.
        """
        name = self.network.members[0]
        files = (self.network.node_folder(name) / "data" / "ledger").iterdir()
        settled = self.network.fetch_metrics(name)["tallystick_settled_total"]
        return sum(path.stat().st_size for path in files), settled


def measure(folder: Path, options: argparse.Namespace) -> Result:
    with ExitStack() as stack:
        networks: dict[str, PrefilledNetwork] = {}
        for accounts in options.accounts:
            log_progress(f"starting four nodes with {accounts:,} accounts")
            networks[str(accounts)] = PrefilledNetwork(stack, folder, accounts)
        log_progress("warming up each network")
        for network in networks.values():
            network.run_full_load(FILL_S)
        for number in range(options.rounds):
            log_progress(f"full load on each network: round {number + 1} of {options.rounds}")
            for network in networks.values():
                network.measure_interval(options.seconds)
        log_progress("verifying receipts and restarting one validator in each network")
        results = {size: network.collect_results() for size, network in networks.items()}
    intervals = [network.intervals for network in networks.values()]
    ratios = [
        last.settled_per_s / first.settled_per_s
        for first, last in zip(intervals[0], intervals[-1], strict=True)
    ]
    return {
        "accounts": results,
        "throughput_ratio": round(median(ratios), 3),
        "throughput_ratios": [round(ratio, 3) for ratio in sorted(ratios)],
    }


def render(result: Result) -> Table:
    runs = {f"{int(size):,} accounts": run for size, run in result["accounts"].items()}
    title = f"throughput, last ÷ first: {result['throughput_ratio']:.2f} (target: ≥ 0.9)"
    return build_run_table(title, runs, ROWS)


def main(words: list[str]) -> int:
    parser = BenchParser("growth", __doc__)
    parser.add_number("--accounts", [10_000, 100_000, 1_000_000], "ledger sizes, multiples of 4", 4)
    parser.add_number("--seconds", 15.0, "length of each interval")
    parser.add_number("--rounds", 4, "number of intervals per network", 1)
    return run_and_report(measure, render, parser.parse_args(words))
