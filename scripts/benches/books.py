"""Measure the books service's effect on the nodes, its lag, and its indexing rate.

Four nodes, the load generator and the books service share this machine's CPUs. Intervals with and
without the service alternate, so that drift affects both equally. The service then indexes the
whole ledger from scratch, and rebuilds its tables.
"""

import argparse
import signal
import time
from functools import partial
from pathlib import Path
from statistics import fmean

from benches.measurement import (
    LoadProcess,
    alternate,
    measure_throughput,
    percentile,
    query_books,
    run_load,
    run_network,
)
from benches.runner import BenchParser, Result, build_figure_table, log_progress, run_and_report
from localnet.network import BOOKS, LocalNetwork, query_tallystick
from localnet.process_usage import TICKS_PER_S
from localnet.waiting import wait_until
from tallystick.services.books.index.rebuild import READER_GRACE_S

RATE = 1_000
"""The payments per second at which the lag is measured."""
BATCH = 200
POLL_INTERVAL_S = 0.05
ROWS = (
    (
        f"lag at {RATE:,} payments/s, p50 / p95",
        "{lag_ms[p50]:,.0f} / {lag_ms[p95]:,.0f} ms",
        "< 1,000 ms",
    ),
    ("throughput with the service ÷ without", "{kept:.2f}", "≥ 0.95"),
    ("payments/s with / without", "{settled_per_s[with]:,} / {settled_per_s[without]:,}", ""),
    ("indexing rate ÷ network throughput", "{times_the_network} ({caught_up_per_s:,}/s)", "≥ 3"),
    ("follower CPU time", "{follower_us_per_payment} µs per payment", ""),
    ("rebuild of a million payments", "{rebuild_s_per_million:,.0f} s", "< 60 s"),
    ("disk for a million payments", "{disk_mb_per_million:,} MB", ""),
)


def measure_lag(network: LocalNetwork, loader: LoadProcess, seconds: int) -> list[float]:
    """Sample how far the books service is behind the nodes at `RATE` payments per second, in
    milliseconds of block time.
    """
    loader.start_steady(RATE, seconds + 2)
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


def measure_rate(network: LocalNetwork, load: LoadProcess, seconds: int, with_books: bool) -> float:
    """Return the payments settled per second under full load, with or without the service."""
    if with_books and BOOKS not in network.running:
        network.start(BOOKS)
    elif not with_books and BOOKS in network.running:
        network.signal(BOOKS, signal.SIGTERM)
    return measure_throughput(network, load, seconds, BATCH, warm_up_s=2.0)[0].settled_per_s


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
    count_payments = partial(_count_indexed_payments, network)
    initial_payments = wait_until(
        count_payments, "the books service did not start indexing", 600, interval_s=0.05
    )
    started_at, initial_cpu_s = time.monotonic(), _read_follower_cpu_s(network)
    wait_until(
        lambda: _fetch_books_height(network) >= network.status(network.members[0])["height"] - 2,
        "the books service did not catch up",
        600,
        interval_s=0.05,
    )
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
    totals = query_books(network.node_folder(BOOKS), "SELECT sum(transactions) FROM v1_blocks")
    return sum(filter(None, totals))


def measure_rebuild(network: LocalNetwork) -> dict[str, float]:
    """Rebuild the tables of the books service, and return the seconds and megabytes per million
    payments.
    """
    config = network.node_folder(BOOKS) / "books.toml"
    network.signal(BOOKS, signal.SIGTERM)
    millions = _count_indexed_payments(network) / 1e6
    size = (network.node_folder(BOOKS) / "books.sqlite").stat().st_size
    seconds = query_tallystick(network.folder, "books", "rebuild", "--config", str(config))[
        "seconds"
    ]
    return {
        # The final wait for readers of the old tables does not depend on the number of payments.
        "rebuild_s_per_million": round((seconds - READER_GRACE_S) / millions + READER_GRACE_S, 1),
        "disk_mb_per_million": round(size / 1e6 / millions),
        "payments": round(1e6 * millions),
    }


def measure(folder: Path, options: argparse.Namespace) -> Result:
    with run_network(LocalNetwork.init(folder / "network"), books=True) as network:
        with run_load(network) as load:
            log_progress(f"{RATE:,} payments per second for {options.seconds} s")
            lags = measure_lag(network, load, options.seconds)
            log_progress("full load, with and without the books service")
            rates = alternate(partial(measure_rate, network, load, options.seconds))
        rate_without, rate_with = map(fmean, rates)
        log_progress("indexing the ledger from scratch, and rebuilding the tables")
        indexing = measure_catch_up(network, rate_without) | measure_rebuild(network)
    return {
        "lag_ms": {"p50": percentile(lags, 50), "p95": percentile(lags, 95)},
        "settled_per_s": {"without": round(rate_without), "with": round(rate_with)},
        "kept": round(rate_with / rate_without, 3),
        **indexing,
    }


def main(words: list[str]) -> int:
    parser = BenchParser("books", __doc__)
    parser.add_number("--seconds", 15, "length of each interval", 1)
    render = partial(build_figure_table, "books service with four nodes", ROWS)
    return run_and_report(measure, render, parser.parse_args(words))
