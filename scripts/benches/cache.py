"""Measure the books service's response times for repeated queries while blocks arrive: without
indexes, with indexes, with an in-process cache, and with Redis.

Four servers with the same data are measured in turn. Each is queried for account pages, searches
and statements, with popular queries repeated more often. Then a server with per-bank rate limits is
measured while one bank sends ten times its quota and another stays within it.
"""

import argparse
import asyncio
import shutil
import sqlite3
from collections import defaultdict
from collections.abc import Iterator, Sequence
from contextlib import closing, contextmanager
from dataclasses import dataclass, field
from pathlib import Path
from random import Random
from statistics import fmean, median
from threading import Event, Thread
from typing import Any, Final

from rich.table import Table

from benches.busy_books import BUSY_NUMBER, CUSTOMERS, SPARE_MINOR, begin, busy_account, fill
from benches.measurement import BenchProcess, machine
from benches.runner import show
from localnet.network import (
    BOOKS,
    LocalNetwork,
    ScriptError,
    free_ports,
    tallystick,
)
from servers.redis_server import server_in
from servers.server_folder import ServerDirectory, servers_root
from tallystick.services.books.cursor import INDEX_BITS
from tallystick.wallet.transport.network_file import NetworkFile

SERVERS: Final = {
    "plain": "without indexes",
    "indexes": "with indexes",
    "memory": "in-process cache",
    "redis": "Redis only",
}
CONNECTIONS: Final = 8
BLOCKS_PER_S: Final = 4
PER_BLOCK: Final = 50
FAVOURITES: Final = 100
"""The number of distinct queries of each kind. The n-th is sent 1/n as often as the first."""
QUOTA: Final = 50
"""The per-bank limit of the rate-limited server, in requests per second."""


@dataclass(slots=True)
class Ledger:
    """Keeps appending small blocks of payments to databases created by `busy_books.fill`."""

    paths: Sequence[Path]
    payments: int
    height: int
    time_ms: int
    stopped: Event = field(default_factory=Event)

    @contextmanager
    def growing(self) -> Iterator[None]:
        writer = Thread(target=self._grow)
        writer.start()
        try:
            yield
        finally:
            self.stopped.set()
            writer.join()
            self.stopped.clear()

    def _grow(self) -> None:
        files = [sqlite3.connect(path, timeout=30) for path in self.paths]
        while not self.stopped.wait(1 / BLOCKS_PER_S):
            self.height += 1
            self.time_ms += 1000 // BLOCKS_PER_S
            for file in files:
                with file:
                    self._write(file)
            self.payments += PER_BLOCK
        for file in files:
            file.close()

    def _write(self, file: sqlite3.Connection) -> None:
        payments, entries, draw = [], [], Random(self.height)
        for index in range(PER_BLOCK):
            x, place = self.payments + index, (self.height << INDEX_BITS) + index
            pays, turn = x % 2, x // CUSTOMERS
            customer = BUSY_NUMBER + 1 + x % CUSTOMERS
            parties = (BUSY_NUMBER, customer) if pays else (customer, BUSY_NUMBER)
            ids = draw.randbytes(32), draw.getrandbits(60), draw.getrandbits(60)
            payments.append((place, 0, 3, *parties, 1, 100, 1, 0, 0, *ids))
            moved, balance = (-100, SPARE_MINOR) if pays else (100, SPARE_MINOR + 100)
            sums = x + 1, 100 * ((x + 1) // 2)
            entries.append((BUSY_NUMBER, 1, place, 1 - pays, customer, moved, balance, *sums))
            paid = 100 * (turn + 1)
            balance, out = (paid, 0) if pays else (SPARE_MINOR - paid, paid)
            entries.append((customer, 1, place, pays, BUSY_NUMBER, -moved, balance, turn + 1, out))
        block = self.height, self.time_ms, draw.randbytes(32), PER_BLOCK
        file.execute("INSERT INTO blocks_1 VALUES (?, ?, ?, ?)", block)
        file.executemany(
            "INSERT INTO payments_1 (position, leg, kind, payer, payee, asset, amount_minor, "
            "status, reason, cause, id, id_end, digest_end) "
            "VALUES (?, ?, ?, ?, ?, ?, ?, ?, ?, ?, ?, ?, ?)",
            payments,
        )
        file.executemany("INSERT INTO entries_1 VALUES (?, ?, ?, ?, ?, ?, ?, ?, ?, 0)", entries)
        file.execute("UPDATE generations SET height = ?", (self.height,))


def filled(network: LocalNetwork, payments: int) -> Ledger:
    """Create two databases with the same data, one with indexes and one without. Every third
    customer belongs to bank B.
    """
    folder = network.folder_of(BOOKS)
    indexed, plain = folder / "indexed.sqlite", folder / "plain.sqlite"
    asyncio.run(begin(indexed, NetworkFile.load(network.folder).genesis))
    payments -= payments % CUSTOMERS
    fill(indexed, payments)
    with closing(sqlite3.connect(indexed)) as file, file:
        file.execute("UPDATE accounts_1 SET participant = 3 WHERE number > 1000 AND number % 3 = 0")
        height, time_ms = file.execute("SELECT max(height), max(time_ms) FROM blocks_1").fetchone()
    shutil.copy(indexed, plain)
    with closing(sqlite3.connect(plain, isolation_level=None)) as file:
        names = file.execute(
            "SELECT name FROM sqlite_master WHERE type = 'index' AND sql IS NOT NULL"
        )
        for (name,) in names.fetchall():
            file.execute(f"DROP INDEX {name}")
    return Ledger((indexed, plain), payments, height, time_ms)


def accounts(network: LocalNetwork, bank: int) -> list[str]:
    """Return some of a bank's accounts in arbitrary order. Bank A's list starts with the busy
    account.
    """
    with closing(sqlite3.connect(network.folder_of(BOOKS) / "indexed.sqlite")) as file:
        rows = file.execute(
            "SELECT account FROM accounts_1 WHERE participant = ? AND number > 1000 LIMIT ?",
            (bank, FAVOURITES),
        )
        found = [account.hex() for (account,) in rows]
    return [busy_account().hex(), *found] if bank == 2 else found


def questions(network: LocalNetwork) -> dict[str, list[str]]:
    """Return the request paths for each kind of query, repeated according to their popularity."""
    own = accounts(network, 2)
    busy, hours = own[0], range(48)
    kinds = {
        "page of an account": [f"/v1/accounts/{each}/history" for each in own],
        "search": [
            "/v1/payments",
            *(f"/v1/payments?amount_min={100 + least}" for least in range(1, 20)),
            *(f"/v1/payments?other={each}" for each in own),
        ],
        "statement": [
            path
            for hour, each in zip(hours, own[1:], strict=False)
            for path in (
                f"/v1/accounts/{busy}/statement?first_height={1 + hour}&last_height={1 + hour}",
                f"/v1/accounts/{each}/statement",
            )
        ],
    }
    draw = Random(1)
    return {
        kind: draw.choices(paths, [1 / (place + 1) for place in range(len(paths))], k=2_000)
        for kind, paths in kinds.items()
    }


def serve(network: LocalNetwork, name: str, port: int, **settings: str | int) -> None:
    """Start a books service with the given settings, and wait until it responds."""
    config, log = network.folder_of(BOOKS) / f"{name}.toml", network.folder / f"{name}.log"
    kept = [
        line
        for line in (network.folder_of(BOOKS) / "books.toml").read_text().splitlines()
        if not line.startswith(("api_port", "database"))
    ]
    settings = {"api_port": port, "requests_per_s": 1_000_000, **settings}
    said = (f'{key} = "{value}"' if isinstance(value, str) else f"{key} = {value}" for key, value in settings.items())  # fmt: skip
    config.write_text("\n".join([*kept, *said]) + "\n")
    command = tallystick("books", "run", "--no-follow", "--config", str(config))
    network.launch(name, command, log, announces=True).wait_for_announcement()


def take_turns(
    network: LocalNetwork, readers: dict[str, BenchProcess], options: argparse.Namespace
) -> dict[str, dict[str, dict[str, float]]]:
    """Measure each server in turn, and return the results over all rounds by kind of query and
    server.
    """
    asked, found = questions(network), defaultdict[tuple[str, str], list[dict[str, Any]]](list)
    for reader in readers.values():
        for paths in asked.values():
            # Warm up with every query, as on a server that has been running for a while.
            common = {"paths": sorted(set(paths)), "principal": "bank-a", "per_s": 0}
            reader.ask("ask", connections=CONNECTIONS, seconds=0, **common)
    for _ in range(options.rounds):
        for kind, paths in asked.items():
            for name, reader in readers.items():
                common = {"paths": paths, "principal": "bank-a", "per_s": 0}
                cpu_s = network.cpu_s(name)
                many = reader.ask("ask", connections=CONNECTIONS, seconds=options.seconds, **common)
                cpu_s = network.cpu_s(name) - cpu_s
                one = reader.ask("ask", connections=1, seconds=options.seconds, **common)
                if name != "plain" and (many["failed"] or one["failed"]):
                    raise ScriptError(
                        f"{name} failed some requests of the kind '{kind}': {many}, {one}"
                    )
                cpu_ms = 1_000 * cpu_s / max(1, many["answers"])
                found[kind, name].append({**one, "per_s": many["per_s"], "cpu_ms": cpu_ms})
    return {
        kind: {
            name: {
                "p50_ms": round(median(each["p50_ms"] for each in found[kind, name]), 1),
                "p95_ms": round(median(each["p95_ms"] for each in found[kind, name]), 1),
                "per_s": round(fmean(each["per_s"] for each in found[kind, name])),
                "cpu_ms": round(fmean(each["cpu_ms"] for each in found[kind, name]), 2),
            }
            for name in readers
        }
        for kind in asked
    }


def measure_noisy_neighbour(network: LocalNetwork, port: int, seconds: float) -> dict[str, float]:
    """Measure bank B's throughput just below its quota, first while bank A does the same and then
    while A sends ten times its quota.
    """
    paths = [f"/v1/accounts/{each}/history" for each in accounts(network, 3)]
    flood = [f"/v1/accounts/{each}/history" for each in accounts(network, 2)]
    helpers = [BenchProcess("benches.http_load", network.folder, str(port)) for _ in range(2)]
    usual, greedy = helpers
    try:
        common = {"connections": CONNECTIONS, "seconds": seconds}
        steady = {"paths": paths, "principal": "bank-b", "per_s": 0.9 * QUOTA, **common}
        usual.ask("ask", **steady)
        found: dict[float, list[dict[str, Any]]] = {0.9: [], 10.0: []}
        admitted = []
        for times in (0.9, 10.0, 10.0, 0.9):
            greedy.send("ask", paths=flood, principal="bank-a", per_s=times * QUOTA, **common)
            found[times].append(usual.ask("ask", **steady))
            admitted.append(greedy.answer())
    finally:
        for helper in helpers:
            helper.close()
    modest, beside = found.values()
    answers = [sum(each["answers"] for each in some) for some in (modest, beside)]
    return {
        "modest_per_s": round(fmean(each["per_s"] for each in modest), 1),
        "beside_per_s": round(fmean(each["per_s"] for each in beside), 1),
        "kept": round(answers[1] / max(1, answers[0]), 3),
        "modest_p95_ms": round(median(each["p95_ms"] for each in modest), 1),
        "beside_p95_ms": round(median(each["p95_ms"] for each in beside), 1),
        "greedy_per_s": round(max(each["per_s"] for each in admitted), 1),
        "refused": sum(each["refused"] for each in admitted),
    }


def measure(folder: Path, options: argparse.Namespace) -> dict[str, Any]:
    before, network = machine(), LocalNetwork.init(folder / "network")
    kept = ServerDirectory(servers_root(None) / "redis-of-a-bench")
    readers: dict[str, BenchProcess] = {}
    try:
        redis = server_in(kept, free_ports(2, first=20_000))
        ledger = filled(network, options.payments)
        port = free_ports(len(SERVERS) + 1, first=20_100)
        indexed = {"database": "sqlite:///indexed.sqlite"}
        serve(network, "plain", port, database="sqlite:///plain.sqlite", cache_mb=0)
        serve(network, "indexes", port + 1, cache_mb=0, **indexed)
        serve(network, "memory", port + 2, **indexed)
        serve(network, "redis", port + 3, cache_mb=0, cache=redis.url, **indexed)
        serve(
            network,
            "limited",
            port + 4,
            bank_requests_per_s=QUOTA,
            limits_store=redis.url,
            **indexed,
        )
        for number, name in enumerate(SERVERS):
            readers[name] = BenchProcess("benches.http_load", network.folder, str(port + number))
        with ledger.growing():
            answers = take_turns(network, readers, options)
            shares = measure_noisy_neighbour(network, port + 4, 2 * options.seconds)
    finally:
        for helper in readers.values():
            helper.close()
        network.stop()
        kept.remove()
    return {"payments": ledger.payments, "answers": answers, "crowded": shares, "machine": before}


def table(result: dict[str, Any]) -> Table:
    show = Table("query", "server", "p50", "p95", "responses/s", "CPU time", title="books service, repeated queries", title_justify="left")  # fmt: skip
    for kind, servers in result["answers"].items():
        for name, found in servers.items():
            show.add_row(
                kind,
                SERVERS[name],
                f"{found['p50_ms']:.1f} ms",
                f"{found['p95_ms']:.1f} ms",
                f"{found['per_s']:,}",
                f"{found['cpu_ms']:.2f} ms",
            )
            kind = ""
    shares = result["crowded"]
    show.add_row("a bank, while another sends 10 times its quota", "keeps", "", f"{shares['beside_p95_ms']:.1f} ms", f"{shares['kept']:.0%}", "")  # fmt: skip
    return show


def main(arguments: list[str]) -> int:
    parser = argparse.ArgumentParser(
        "bench cache", description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument(
        "--payments", type=int, default=1_000_000, help="number of payments in the ledger"
    )
    parser.add_argument("--seconds", type=float, default=3.0, help="length of each interval")
    parser.add_argument("--rounds", type=int, default=3, help="number of intervals per server")
    parser.add_argument("--json", type=Path, metavar="FILE")
    options = parser.parse_args(arguments)
    return show(measure, table, options)
