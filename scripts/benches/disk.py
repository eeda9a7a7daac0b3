"""Measure disk use per block and per payment, on a node and in the books service, and project it to
a year.

LevelDB and SQLite reclaim space lazily, so each database's live rows are copied to a new one, which
is measured. Empty blocks are measured first, and then the additional space for payments.
"""

import argparse
import signal
import sqlite3
import tempfile
import time
from contextlib import closing
from pathlib import Path
from typing import Final

import plyvel
from rich.table import Table

from benches.measurement import run_load, run_network
from benches.runner import BenchParser, Result, run_and_report
from localnet.network import BOOKS, LocalNetwork
from localnet.waiting import wait_until

YEAR_S: Final = 365 * 86_400
SERVICES: Final = ("node", "books")


def measure_disk_usage(network: LocalNetwork) -> dict[str, int]:
    """Stop all processes, measure the databases of one node and the books service, and restart."""
    name = network.members[0]
    height = int(network.status(name)["height"])
    settled = int(network.fetch_metrics(name)["tallystick_settled_total"])
    wait_until(lambda: network.status(BOOKS)["height"] >= height, "the books did not catch up")
    running = list(network.running)
    for process in running:
        network.signal(process, signal.SIGTERM)
    node_bytes, books_bytes = _measure_database_sizes(network, name)
    for process in running:
        network.start(process)
    for process in running:
        network.wait_ready(process)
    return {"blocks": height, "payments": settled, "node": node_bytes, "books": books_bytes}


def measure_live_bytes(ledger: Path) -> int:
    """Return the size of a new LevelDB database with the same rows.

    Compacting the original is not enough, because that can keep deleted and overwritten rows.
    """
    with (
        tempfile.TemporaryDirectory() as folder,
        closing(plyvel.DB(str(ledger))) as source,
        closing(plyvel.DB(folder, create_if_missing=True)) as copy,
    ):
        for key, value in source.iterator():
            copy.put(key, value)
        copy.compact_range()
        return sum(path.stat().st_size for path in Path(folder).glob("*.ldb"))  # without the logs


def _measure_database_sizes(network: LocalNetwork, name: str) -> tuple[int, int]:
    node_bytes = measure_live_bytes(network.node_folder(name) / "data" / "ledger")
    with tempfile.TemporaryDirectory() as folder:
        books_copy = Path(folder) / "books.sqlite"
        with closing(sqlite3.connect(network.node_folder(BOOKS) / "books.sqlite")) as connection:
            connection.execute("VACUUM INTO ?", (str(books_copy),))
        return node_bytes, books_copy.stat().st_size


def measure(folder: Path, options: argparse.Namespace) -> Result:
    network = LocalNetwork.init(folder / "network")
    with run_network(network, books=True), run_load(network) as load:
        load.ask("sign", count=options.payments + 2 * options.rate)
        empty = measure_disk_usage(network)
        time.sleep(options.idle)
        idle = measure_disk_usage(network)
        load.start_steady(options.rate, options.payments / options.rate, batch=1)
        load.read_reply()
        loaded = measure_disk_usage(network)
    settled, blocks = loaded["payments"], loaded["blocks"] - idle["blocks"]
    result: Result = {"payments": settled, "payments_per_block": round(settled / blocks, 1)}
    for service in SERVICES:
        per_block = (idle[service] - empty[service]) / (idle["blocks"] - empty["blocks"])
        per_payment = (loaded[service] - idle[service] - blocks * per_block) / settled
        result[f"{service}_bytes_per_block"] = round(per_block)
        result[f"{service}_bytes_per_payment"] = round(per_payment)
    return result


def build_table(result: Result) -> Table:
    table = Table("", "per block", "per payment", "one year of empty blocks, one per second")
    for service in SERVICES:
        block, payment = (result[f"{service}_bytes_per_{unit}"] for unit in ("block", "payment"))
        table.add_row(service, f"{block:,} B", f"{payment:,} B", f"{block * YEAR_S / 1e9:,.0f} GB")
    return table


def main(words: list[str]) -> int:
    parser = BenchParser("disk", __doc__)
    parser.add_number("--idle", 120, "seconds to run without payments", 1)
    parser.add_number("--payments", 12_000, "number of payments", 1)
    parser.add_number("--rate", 100, "payments per second", 1)
    return run_and_report(measure, build_table, parser.parse_args(words))
