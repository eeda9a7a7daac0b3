"""Measure what the banks' feeds cost the validators, and the lag and size of feed books.

Four operators' validators settle payments between all banks at a steady rate. Intervals with and
without every bank polling its feed alternate. Then two of the banks run their books service
instead, beside the regulator's full books.

Twenty books services do not fit on one machine with the validators. The other banks therefore send
the same requests from one process (`benches.feed_load`), which verifies and stores nothing.
"""

import argparse
import time
from pathlib import Path
from statistics import fmean
from typing import Any

from rich.table import Table

from benches.measurement import (
    BenchProcess,
    LoadProcess,
    alternate,
    percentile,
    query_books,
    run_load,
    run_network,
)
from benches.runner import BenchParser, run_and_report
from localnet.errors import ScriptError
from localnet.network import BOOKS, LocalNetwork, find_free_ports, tallystick_command
from localnet.waiting import TIMEOUT_S, wait_until
from tallystick.common.clock import unix_ms
from tallystick.deploy.local_network.network_init import BANK_BOOKS, NetworkPlan, create_network

VALIDATORS = 4
WARM_UP_S = 2
BANKS_WITH_BOOKS = ("bank-a", "bank-b")
SAMPLE_INTERVAL_S = 0.05


def start_load(loader: LoadProcess, options: argparse.Namespace) -> None:
    """Start one interval's payments, and return after the warm-up."""
    loader.start_steady(options.rate, WARM_UP_S + options.seconds + 1, options.batch)
    time.sleep(WARM_UP_S)


def finish_load(loader: LoadProcess) -> None:
    tally = loader.read_reply()
    if failures := {key: tally[key] for key in ("rejected", "refused", "lost_calls") if tally[key]}:
        raise ScriptError(f"not every payment settled, so lower --rate: {failures}")


def read_totals(network: LocalNetwork) -> tuple[float, float]:
    """Return a validator's mean CPU seconds and settled payments so far."""
    names = network.members
    settled = fmean(network.fetch_metrics(name)["tallystick_settled_total"] for name in names)
    return fmean(map(network.cpu_s, names)), settled


def measure_cpu_us(
    network: LocalNetwork, loader: LoadProcess, options: argparse.Namespace
) -> float:
    """Return a validator's mean CPU time per payment during one interval."""
    start_load(loader, options)
    start_cpu_s, start_settled = read_totals(network)
    time.sleep(options.seconds)
    end_cpu_s, end_settled = read_totals(network)
    finish_load(loader)
    return round(1e6 * (end_cpu_s - start_cpu_s) / (end_settled - start_settled), 1)


def read_lag_ms(folder: Path) -> float:
    """Return the age of the newest indexed block."""
    times_ms = query_books(folder, "SELECT time_ms FROM blocks_1 ORDER BY height DESC LIMIT 1")
    return float(unix_ms() - max(times_ms, default=0))


def count_rows(folder: Path) -> int:
    tables = query_books(folder, "SELECT name FROM sqlite_master WHERE type = 'table'")
    return sum(query_books(folder, f'SELECT count(*) FROM "{table}"')[0] for table in tables)  # noqa: S608


def wait_for_books(folder: Path) -> None:
    start_ms = unix_ms()
    wait_until(
        lambda: unix_ms() - read_lag_ms(folder) >= start_ms,
        f"the books in {folder} did not catch up",
        5 * TIMEOUT_S,
        interval_s=0.05,
    )


def sample_lags_ms(
    folders: list[Path], loader: LoadProcess, options: argparse.Namespace
) -> list[float]:
    start_load(loader, options)
    lags_ms: list[float] = []
    deadline_s = time.monotonic() + options.seconds
    while time.monotonic() < deadline_s:
        lags_ms += map(read_lag_ms, folders)
        time.sleep(SAMPLE_INTERVAL_S)
    finish_load(loader)
    return lags_ms


def run_intervals(
    network: LocalNetwork, loader: LoadProcess, pollers: BenchProcess, options: argparse.Namespace
) -> dict[str, Any]:
    banks = [name for name in network.bank_ids if name.startswith("bank-")]

    def measure_interval(has_feeds: bool) -> float:
        pollers.ask("poll", banks=banks if has_feeds else [])
        return measure_cpu_us(network, loader, options)

    cpu_us = alternate(measure_interval)
    folders = [network.folder / BANK_BOOKS / bank for bank in BANKS_WITH_BOOKS]
    for folder in folders:
        command = tallystick_command("books", "run", "--config", str(folder / "books.toml"))
        network.launch(f"{folder.name} books", command, folder / "books.log")
    for folder in folders:
        wait_for_books(folder)
    pollers.ask("poll", banks=[bank for bank in banks if bank not in BANKS_WITH_BOOKS])
    lags_ms = sample_lags_ms(folders, loader, options)
    pollers.ask("poll", banks=[])
    network.start(BOOKS)
    for folder in (network.node_folder(BOOKS), *folders):
        wait_for_books(folder)
    return {
        "cpu_us": {"without": cpu_us[False], "with": cpu_us[True]},
        "lag_ms": {"p50": percentile(lags_ms, 50), "p99": percentile(lags_ms, 99)},
        "rows": {
            "feed": max(map(count_rows, folders)),
            "full": count_rows(network.node_folder(BOOKS)),
        },
        "payments": round(read_totals(network)[1]),
    }


def measure(folder: Path, options: argparse.Namespace) -> dict[str, Any]:
    base_port = find_free_ports(2 * VALIDATORS + options.banks + 4)
    plan = NetworkPlan(folder / "network", VALIDATORS, options.banks, base_port, confidential=True)
    create_network(plan, unix_ms())
    with (
        BenchProcess("benches.feed_load", plan.folder) as pollers,
        run_network(LocalNetwork(plan.folder), latest_level=True) as network,
        run_load(network) as loader,
    ):
        result = run_intervals(network, loader, pollers, options)
    return {"banks": options.banks, "rate": options.rate, **result}


def build_table(result: dict[str, Any]) -> Table:
    title = f"{result['banks']} banks' feeds at {result['rate']:,} payments a second"
    table = Table("figure", "value", "target", title=title, title_justify="left")
    cpu_us, lag_ms, rows = result["cpu_us"], result["lag_ms"], result["rows"]
    for name, values in cpu_us.items():
        summary = f"{fmean(values):,.0f} µs ({min(values):,.0f} to {max(values):,.0f})"
        table.add_row(f"a validator's CPU per payment, {name} feeds", summary, "")
    table.add_row(
        "with ÷ without", f"{fmean(cpu_us['with']) / fmean(cpu_us['without']):.2f}", "≤ 1.15"
    )
    lags = f"{lag_ms['p50']:,.0f} / {lag_ms['p99']:,.0f} ms"
    table.add_row("lag of feed books, p50 / p99", lags, "< 1,000 ms")
    table.add_row(
        f"rows after {result['payments']:,} payments, feed ÷ full books",
        f"{rows['feed'] / rows['full']:.2f} ({rows['feed']:,} / {rows['full']:,})",
        "≤ 0.2",
    )
    return table


def main(words: list[str]) -> int:
    parser = BenchParser("feeds", __doc__)
    parser.add_number("--banks", 20, "number of banks", len(BANKS_WITH_BOOKS))
    parser.add_number("--rate", 1_000, "payments per second", 1)
    parser.add_number("--batch", 10, "payments per request", 1)
    parser.add_number("--seconds", 8, "length of each interval", 1)
    options = parser.parse_args(words)
    if options.batch > options.rate:
        parser.error("--batch must not exceed --rate")
    return run_and_report(measure, build_table, options)
