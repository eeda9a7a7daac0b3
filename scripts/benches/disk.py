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

from benches.measurement import Loader, machine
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


def measure_disk_usage(network: LocalNetwork, goes_on: bool = True) -> DiskUsage:
    """Stop all processes and measure their databases. Restart them if `goes_on` is true."""
    name = network.members[0]
    height, settled = int(network.status(name)["height"]), _payments(network, name)
    until = time.monotonic() + 60
    while int(network.status(BOOKS)["height"]) < height:
        if time.monotonic() > until:
            raise ScriptError("the books service did not catch up")
        time.sleep(0.05)
    running = list(network.running)
    for each in running:
        network.signal(each, signal.SIGTERM)
    found = DiskUsage(height, settled, *_sizes(network, name))
    if goes_on:
        for each in running:
            network.start(each)
        for each in running:
            network.wait_ready(each, 120.0)
    return found


def _payments(network: LocalNetwork, name: str) -> int:
    return int(network.metrics(name)["tallystick_settled_total"])


def _sizes(network: LocalNetwork, name: str) -> tuple[int, int]:
    with tempfile.TemporaryDirectory() as folder:
        copy = Path(folder) / "ledger"
        shutil.copytree(network.folder_of(name) / "data" / "ledger", copy)
        database = plyvel.DB(str(copy))
        database.compact_range()
        database.close()
        node = sum(path.stat().st_size for path in copy.glob("*.ldb"))  # excludes LevelDB's logs
        books = Path(folder) / "books.sqlite"
        with closing(sqlite3.connect(network.folder_of(BOOKS) / "books.sqlite")) as connection:
            connection.execute("VACUUM INTO ?", (str(books),))
        return node, books.stat().st_size


def measure(folder: Path, idle_s: int, payments: int, rate: int) -> dict[str, Any]:
    before = machine()
    network = LocalNetwork.init(folder / "network")
    try:
        network.start_all(observer=False)
        network.start(BOOKS)
        network.wait_ready(BOOKS, 120.0)
        load = Loader(network)
        try:
            load.ask("open")
            load.ask("sign", count=payments)
            empty = measure_disk_usage(network)
            time.sleep(idle_s)
            idle = measure_disk_usage(network)
            load.send("steady", seconds=payments / rate, rate=rate, batch=1, dead="")
            load.answer()
            load.answer()
            paid = measure_disk_usage(network, goes_on=False)
        finally:
            load.close()
    finally:
        network.stop()
    settled, blocks = paid.payments, paid.blocks - idle.blocks
    found: dict[str, Any] = {
        "machine": before,
        "payments": settled,
        "payments_per_block": round(settled / blocks, 1),
    }
    for who in ("node", "books"):
        sizes = [getattr(each, who) for each in (empty, idle, paid)]
        per_block = (sizes[1] - sizes[0]) / (idle.blocks - empty.blocks)
        found[f"{who}_bytes_per_block"] = round(per_block)
        found[f"{who}_bytes_per_payment"] = round(
            (sizes[2] - sizes[1] - blocks * per_block) / settled
        )
    return found


def table(result: dict[str, Any]) -> Table:
    show = Table("", "node", "books service")
    for what, name in (("block", "per block"), ("payment", "per payment")):
        sizes = (result[f"{who}_bytes_per_{what}"] for who in ("node", "books"))
        show.add_row(name, *(f"{size:,} B" for size in sizes))
    sizes = (result[f"{who}_bytes_per_block"] * 365 * DAY_S / 1e9 for who in ("node", "books"))
    show.add_row("one year of empty blocks, one per second", *(f"{size:,.0f} GB" for size in sizes))
    return show


def main(words: list[str]) -> int:
    parser = argparse.ArgumentParser(prog="./scripts/bench disk", description=__doc__)
    parser.add_argument("--idle", type=int, default=120, help="seconds to run without payments")
    parser.add_argument("--payments", type=int, default=12_000)
    parser.add_argument("--rate", type=int, default=100, help="payments per second")
    parser.add_argument("--json", type=Path, help="write the results to this file as JSON")
    options = parser.parse_args(words)
    with tempfile.TemporaryDirectory() as folder:
        result = measure(Path(folder), options.idle, options.payments, options.rate)
    Console().print(table(result))
    if options.json is not None:
        options.json.write_text(json.dumps(result, indent=1) + "\n")
    return 0
