"""Measure disk use per block and per payment, on a node and in the books service, and project it to
a year.

LevelDB and SQLite reclaim space lazily, so a copy of each database is compacted before it is
measured. Empty blocks are measured first, and then the additional space for payments.
"""

import argparse
import json
import shutil
import signal
import sqlite3
import tempfile
import time
from contextlib import closing
from dataclasses import dataclass
from pathlib import Path
from typing import Any, Final

import plyvel
from rich.console import Console
from rich.table import Table

from benches.measurement import LoadProcess, describe_machine
from localnet.network import BOOKS, LocalNetwork, ScriptError

DAY_S: Final = 86_400


@dataclass(frozen=True, slots=True)
class DiskUsage:
    """The database sizes of one node and the books service at one moment."""

    blocks: int
    payments: int
    node: int
    books: int
    """The size in bytes, like `node`."""


def measure_disk_usage(network: LocalNetwork, restart: bool = True) -> DiskUsage:
    """Stop all processes and measure their databases. Restart them if `restart` is true."""
    name = network.members[0]
    height = int(network.status(name)["height"])
    settled = _count_settled_payments(network, name)
    deadline = time.monotonic() + 60
    while int(network.status(BOOKS)["height"]) < height:
        if time.monotonic() > deadline:
            raise ScriptError("the books service did not catch up")
        time.sleep(0.05)
    running = list(network.running)
    for process_name in running:
        network.signal(process_name, signal.SIGTERM)
    usage = DiskUsage(height, settled, *_measure_database_sizes(network, name))
    if restart:
        for process_name in running:
            network.start(process_name)
        for process_name in running:
            network.wait_ready(process_name, 120.0)
    return usage


def _count_settled_payments(network: LocalNetwork, name: str) -> int:
    return int(network.fetch_metrics(name)["tallystick_settled_total"])


def _measure_database_sizes(network: LocalNetwork, name: str) -> tuple[int, int]:
    with tempfile.TemporaryDirectory() as folder:
        copy = Path(folder) / "ledger"
        shutil.copytree(network.node_folder(name) / "data" / "ledger", copy)
        database = plyvel.DB(str(copy))
        database.compact_range()
        database.close()
        node_bytes = sum(
            path.stat().st_size for path in copy.glob("*.ldb")
        )  # excludes LevelDB's logs
        books_copy = Path(folder) / "books.sqlite"
        with closing(sqlite3.connect(network.node_folder(BOOKS) / "books.sqlite")) as connection:
            connection.execute("VACUUM INTO ?", (str(books_copy),))
        return node_bytes, books_copy.stat().st_size


def measure(folder: Path, idle_s: int, payments: int, rate: int) -> dict[str, Any]:
    machine_info = describe_machine()
    network = LocalNetwork.init(folder / "network")
    try:
        network.start_all(observer=False)
        network.start(BOOKS)
        network.wait_ready(BOOKS, 120.0)
        load = LoadProcess(network)
        try:
            load.ask("open")
            load.ask("sign", count=payments)
            empty = measure_disk_usage(network)
            time.sleep(idle_s)
            idle = measure_disk_usage(network)
            load.send("steady", seconds=payments / rate, rate=rate, batch=1, dead="")
            load.read_reply()
            load.read_reply()
            loaded = measure_disk_usage(network, restart=False)
        finally:
            load.close()
    finally:
        network.stop()
    settled, blocks = loaded.payments, loaded.blocks - idle.blocks
    result: dict[str, Any] = {
        "machine": machine_info,
        "payments": settled,
        "payments_per_block": round(settled / blocks, 1),
    }
    for service in ("node", "books"):
        sizes = [getattr(usage, service) for usage in (empty, idle, loaded)]
        per_block = (sizes[1] - sizes[0]) / (idle.blocks - empty.blocks)
        result[f"{service}_bytes_per_block"] = round(per_block)
        result[f"{service}_bytes_per_payment"] = round(
            (sizes[2] - sizes[1] - blocks * per_block) / settled
        )
    return result


def build_table(result: dict[str, Any]) -> Table:
    table = Table("", "node", "books service")
    for unit, label in (("block", "per block"), ("payment", "per payment")):
        sizes = (result[f"{service}_bytes_per_{unit}"] for service in ("node", "books"))
        table.add_row(label, *(f"{size:,} B" for size in sizes))
    sizes = (
        result[f"{service}_bytes_per_block"] * 365 * DAY_S / 1e9 for service in ("node", "books")
    )
    table.add_row(
        "one year of empty blocks, one per second", *(f"{size:,.0f} GB" for size in sizes)
    )
    return table


def main(words: list[str]) -> int:
    parser = argparse.ArgumentParser(prog="./scripts/bench disk", description=__doc__)
    parser.add_argument("--idle", type=int, default=120, help="seconds to run without payments")
    parser.add_argument("--payments", type=int, default=12_000)
    parser.add_argument("--rate", type=int, default=100, help="payments per second")
    parser.add_argument("--json", type=Path, help="write the results to this file as JSON")
    options = parser.parse_args(words)
    with tempfile.TemporaryDirectory() as folder:
        result = measure(Path(folder), options.idle, options.payments, options.rate)
    Console().print(build_table(result))
    if options.json is not None:
        options.json.write_text(json.dumps(result, indent=1) + "\n")
    return 0
