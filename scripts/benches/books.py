"""Measure the books service's effect on the nodes, its lag, and its response times.

Four nodes, the load generator and the books service share this machine's CPUs. Intervals with and
without the service alternate, so that drift affects both equally. The service then indexes the
whole ledger from scratch, rebuilds its tables, and is queried about a very busy account
(`benches.busy_books`).
"""

import argparse
import json
import signal
import subprocess
import time
from contextlib import closing
from pathlib import Path
from statistics import fmean
from typing import Any

from rich.console import Console
from rich.table import Table

from benches.busy_books import measure_busy_account
from benches.load import percentile
from benches.measurement import (
    RATE_MAX,
    LoadProcess,
    ThroughputResult,
    describe_machine,
    measure_throughput,
)
from benches.runner import run_and_report
from localnet.network import BOOKS, TICKS_PER_S, LocalNetwork, ScriptError, tallystick_command
from tallystick.services.books.index.rebuild import READER_GRACE_S

BOOKS_SCHEDULE = (False, True, True, False) * 2
"""Whether the books service runs in each interval."""
RATE = 1_000
"""The payments per second at which the lag is measured."""
BATCH = 200
POLL_INTERVAL_S = 0.05


def print_status(text: str) -> None:
    Console(stderr=True).print(f"[dim]{text}[/]")


def measure_lag(network: LocalNetwork, loader: LoadProcess, seconds: int) -> list[float]:
    """Sample how far the books service is behind the nodes at `RATE` payments per second, in
    milliseconds of block time.
    """
    loader.ask("sign", count=RATE * (seconds + 4))
    loader.send("steady", seconds=seconds + 2, rate=RATE, batch=10, dead="")
    loader.read_reply()
    time.sleep(2.0)
    lags = []
    deadline = time.monotonic() + seconds - 1
    while time.monotonic() < deadline:
        indexed_ms = network.status(BOOKS)["time_ms"]
        latest_ms = network.status(network.members[0])["block_time_ms"]
        lags.append(float(max(0, latest_ms - indexed_ms)))
        time.sleep(POLL_INTERVAL_S)
    loader.read_reply()
    return lags


def measure_load_impact(
    network: LocalNetwork, loader: LoadProcess, seconds: float
) -> dict[bool, list[ThroughputResult]]:
    """Measure full load with and without the books service, alternating as in `BOOKS_SCHEDULE`."""
    results: dict[bool, list[ThroughputResult]] = {False: [], True: []}
    for with_books in BOOKS_SCHEDULE:
        if with_books and BOOKS not in network.running:
            network.start(BOOKS)
        elif not with_books and BOOKS in network.running:
            network.signal(BOOKS, signal.SIGTERM)
        books_process = network.running.pop(BOOKS, None)  # `Reading` must query only the nodes
        interval, _ = measure_throughput(network, loader, seconds, BATCH, RATE_MAX, warm_up_s=2.0)
        if books_process is not None:
            network.running[BOOKS] = books_process
        results[with_books].append(interval)
    return results


def measure_catch_up(network: LocalNetwork, settled_per_s: float) -> dict[str, float]:
    """Measure how fast an empty books service indexes the whole ledger on an idle network.

    Returns the payments per second from the first indexed row, that rate as a multiple of the
    network's throughput, and the follower's CPU time per payment.
    """
    if BOOKS in network.running:
        network.signal(BOOKS, signal.SIGTERM)
    for file in network.node_folder(BOOKS).glob("books.sqlite*"):
        file.unlink()
    network.start(BOOKS)
    deadline = time.monotonic() + 600
    while not (initial_payments := _count_indexed_payments(network)):
        time.sleep(0.01)
        if time.monotonic() > deadline:
            raise ScriptError("the books service did not start indexing")
    started_at = time.monotonic()
    initial_cpu_s = _read_follower_cpu_s(network)
    while _fetch_books_height(network) < network.status(network.members[0])["height"] - 2:
        if time.monotonic() > deadline:
            raise ScriptError("the books service did not catch up")
        time.sleep(0.05)
    payments = _count_indexed_payments(network) - initial_payments
    per_s = payments / (time.monotonic() - started_at)
    return {
        "caught_up_per_s": round(per_s),
        "times_the_network": round(per_s / settled_per_s, 1),
        "follower_us_per_payment": round(
            1e6 * (_read_follower_cpu_s(network) - initial_cpu_s) / payments, 1
        ),
    }


def _read_follower_cpu_s(network: LocalNetwork) -> float:
    """Return the CPU seconds used so far by the books service's follower process."""
    server_pid = network.running[BOOKS].pid
    (follower_pid,) = Path(f"/proc/{server_pid}/task/{server_pid}/children").read_text().split()
    fields = Path(f"/proc/{follower_pid}/stat").read_text().rpartition(")")[2].split()
    return (int(fields[11]) + int(fields[12])) / TICKS_PER_S


def _fetch_books_height(network: LocalNetwork) -> int:
    """Return the height of the books service, or 0 while it is starting."""
    try:
        return int(network.status(BOOKS)["height"])
    except OSError:
        return 0


def _count_indexed_payments(network: LocalNetwork) -> int:
    """Return the number of indexed payments, read directly from the SQLite file."""
    import sqlite3

    file = network.node_folder(BOOKS) / "books.sqlite"
    try:
        with closing(sqlite3.connect(f"file:{file}?mode=ro", uri=True)) as database:
            row = database.execute("SELECT sum(transactions) FROM v1_blocks").fetchone()
            return int(row[0] or 0)
    except sqlite3.OperationalError:
        return 0


def measure_rebuild(network: LocalNetwork) -> dict[str, float]:
    """Rebuild the tables of the books service, and return the seconds and megabytes per million
    payments.
    """
    config = network.node_folder(BOOKS) / "books.toml"
    network.signal(BOOKS, signal.SIGTERM)
    millions = _count_indexed_payments(network) / 1e6
    size = (network.node_folder(BOOKS) / "books.sqlite").stat().st_size
    process = subprocess.run(
        tallystick_command("books", "rebuild", "--config", str(config), "--json"),
        capture_output=True,
        text=True,
        check=False,
    )
    if process.returncode:
        raise ScriptError(f"the rebuild failed: {process.stderr.strip()[-500:]}")
    seconds = json.loads(process.stdout)["seconds"]
    return {
        # The final wait for readers of the old tables does not depend on the number of payments.
        "rebuild_s_per_million": round((seconds - READER_GRACE_S) / millions + READER_GRACE_S, 1),
        "disk_mb_per_million": round(size / 1e6 / millions),
        "payments": round(1e6 * millions),
    }


def measure(folder: Path, options: argparse.Namespace) -> dict[str, Any]:
    machine_info = describe_machine()
    network = LocalNetwork.init(folder / "network")
    loader = None
    try:
        network.start_all(observer=False)
        network.start(BOOKS)
        network.wait_ready(BOOKS)
        loader = LoadProcess(network)
        loader.ask("open")
        print_status(f"{RATE:,} payments per second for {options.seconds} s")
        lags = measure_lag(network, loader, options.seconds)
        print_status(
            f"full load for {len(BOOKS_SCHEDULE)} intervals of {options.seconds} s, with and without the "
            "books service"
        )
        results = measure_load_impact(network, loader, options.seconds)
        rates = {
            with_books: fmean(interval.settled_per_s for interval in results[with_books])
            for with_books in results
        }
        loader.close()
        loader = None
        print_status("indexing the ledger from scratch")
        catch_up_stats = measure_catch_up(network, rates[False])
        print_status("rebuilding the tables")
        rebuild_stats = measure_rebuild(network)
    finally:
        if loader is not None:
            loader.close()
        network.stop()
    print_status(f"querying a busy account with {options.payments:,} payments")
    return {
        "lag_ms": {"p50": percentile(lags, 50), "p95": percentile(lags, 95)},
        "settled_per_s": {"without": round(rates[False]), "with": round(rates[True])},
        "kept": round(rates[True] / rates[False], 3),
        **catch_up_stats,
        **rebuild_stats,
        "busy": measure_busy_account(options.payments, folder),
        "machine": machine_info,
    }


def build_table(result: dict[str, Any]) -> Table:
    result_table = Table(
        "figure", "value", "target", title="books service with four nodes", title_justify="left"
    )
    lags, rates = result["lag_ms"], result["settled_per_s"]
    result_table.add_row(
        f"lag at {RATE:,} payments/s, p50 / p95",
        f"{lags['p50']:,.0f} / {lags['p95']:,.0f} ms",
        "< 1,000 ms",
    )
    result_table.add_row(
        "throughput with the service ÷ without",
        f"{result['kept']:.2f} ({rates['with']:,} / {rates['without']:,})",
        "≥ 0.95",
    )
    result_table.add_row(
        "indexing rate ÷ network throughput",
        f"{result['times_the_network']:.1f} ({result['caught_up_per_s']:,} per second)",
        "≥ 3",
    )
    result_table.add_row(
        "follower CPU time", f"{result['follower_us_per_payment']} µs per payment", ""
    )
    result_table.add_row(
        "rebuild of a million payments", f"{result['rebuild_s_per_million']:,.0f} s", "< 60 s"
    )
    result_table.add_row("disk for a million payments", f"{result['disk_mb_per_million']:,} MB", "")
    for name, value in result["busy"].items():
        result_table.add_row(f"busy account: {name.replace('_', ' ')}", f"{value:,}", "")
    return result_table


def main(arguments: list[str]) -> int:
    parser = argparse.ArgumentParser(
        "bench books", description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("--seconds", type=int, default=15, help="length of each interval")
    parser.add_argument(
        "--payments", type=int, default=5_000_000, help="number of payments of the busy account"
    )
    parser.add_argument("--json", type=Path, metavar="FILE")
    options = parser.parse_args(arguments)
    return run_and_report(measure, build_table, options)
