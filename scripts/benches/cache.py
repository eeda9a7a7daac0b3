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

from benches.busy_books import (
    BUSY_NUMBER,
    CUSTOMERS,
    SPARE_MINOR,
    busy_account,
    create_empty_database,
    fill_database,
)
from benches.measurement import BenchProcess, describe_machine
from benches.runner import run_and_report
from localnet.network import (
    BOOKS,
    LocalNetwork,
    ScriptError,
    find_free_ports,
    tallystick_command,
)
from servers.redis_server import start_server
from servers.server_folder import ServerDirectory, servers_root
from tallystick.services.books.database.cursor import INDEX_BITS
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
QUERIES_PER_KIND: Final = 100
"""The number of distinct queries of each kind. The n-th is sent 1/n as often as the first."""
QUOTA: Final = 50
"""The per-bank limit of the rate-limited server, in requests per second."""


@dataclass(slots=True)
class GrowingLedger:
    """Appends small blocks of payments to databases created by `busy_books.fill_database`."""

    paths: Sequence[Path]
    payments: int
    height: int
    time_ms: int
    stopped: Event = field(default_factory=Event)

    @contextmanager
    def keep_growing(self) -> Iterator[None]:
        writer = Thread(target=self._append_blocks)
        writer.start()
        try:
            yield
        finally:
            self.stopped.set()
            writer.join()
            self.stopped.clear()

    def _append_blocks(self) -> None:
        connections = [sqlite3.connect(path, timeout=30) for path in self.paths]
        while not self.stopped.wait(1 / BLOCKS_PER_S):
            self.height += 1
            self.time_ms += 1000 // BLOCKS_PER_S
            for connection in connections:
                with connection:
                    self._write_block(connection)
            self.payments += PER_BLOCK
        for connection in connections:
            connection.close()

    def _write_block(self, connection: sqlite3.Connection) -> None:
        payments = []
        entries = []
        rng = Random(self.height)
        for index in range(PER_BLOCK):
            payment_index, position = self.payments + index, (self.height << INDEX_BITS) + index
            is_outgoing, turn = payment_index % 2, payment_index // CUSTOMERS
            customer = BUSY_NUMBER + 1 + payment_index % CUSTOMERS
            parties = (BUSY_NUMBER, customer) if is_outgoing else (customer, BUSY_NUMBER)
            ids = rng.randbytes(32), rng.getrandbits(60), rng.getrandbits(60)
            payments.append((position, 0, 3, *parties, 1, 100, 1, 0, 0, *ids))
            moved, balance = (-100, SPARE_MINOR) if is_outgoing else (100, SPARE_MINOR + 100)
            sums = payment_index + 1, 100 * ((payment_index + 1) // 2)
            entries.append(
                (BUSY_NUMBER, 1, position, 1 - is_outgoing, customer, moved, balance, *sums)
            )
            paid = 100 * (turn + 1)
            balance, out = (paid, 0) if is_outgoing else (SPARE_MINOR - paid, paid)
            entries.append(
                (customer, 1, position, is_outgoing, BUSY_NUMBER, -moved, balance, turn + 1, out)
            )
        block = self.height, self.time_ms, rng.randbytes(32), PER_BLOCK
        connection.execute("INSERT INTO blocks_1 VALUES (?, ?, ?, ?)", block)
        connection.executemany(
            "INSERT INTO payments_1 (position, leg, kind, payer, payee, asset, amount_minor, "
            "status, reason, cause, id, id_end, digest_end) "
            "VALUES (?, ?, ?, ?, ?, ?, ?, ?, ?, ?, ?, ?, ?)",
            payments,
        )
        connection.executemany(
            "INSERT INTO entries_1 VALUES (?, ?, ?, ?, ?, ?, ?, ?, ?, 0)", entries
        )
        connection.execute("UPDATE generations SET height = ?", (self.height,))


def create_databases(network: LocalNetwork, payments: int) -> GrowingLedger:
    """Create two databases with the same data, one with indexes and one without. Every third
    customer belongs to bank B.
    """
    folder = network.node_folder(BOOKS)
    indexed, plain = folder / "indexed.sqlite", folder / "plain.sqlite"
    asyncio.run(create_empty_database(indexed, NetworkFile.load(network.folder).genesis))
    payments -= payments % CUSTOMERS
    fill_database(indexed, payments)
    with closing(sqlite3.connect(indexed)) as connection, connection:
        connection.execute(
            "UPDATE accounts_1 SET participant = 3 WHERE number > 1000 AND number % 3 = 0"
        )
        height, time_ms = connection.execute(
            "SELECT max(height), max(time_ms) FROM blocks_1"
        ).fetchone()
    shutil.copy(indexed, plain)
    with closing(sqlite3.connect(plain, isolation_level=None)) as connection:
        names = connection.execute(
            "SELECT name FROM sqlite_master WHERE type = 'index' AND sql IS NOT NULL"
        )
        for (name,) in names.fetchall():
            connection.execute(f"DROP INDEX {name}")
    return GrowingLedger((indexed, plain), payments, height, time_ms)


def list_accounts(network: LocalNetwork, bank: int) -> list[str]:
    """Return some of a bank's accounts in arbitrary order. Bank A's list starts with the busy
    account.
    """
    with closing(sqlite3.connect(network.node_folder(BOOKS) / "indexed.sqlite")) as connection:
        rows = connection.execute(
            "SELECT account FROM accounts_1 WHERE participant = ? AND number > 1000 LIMIT ?",
            (bank, QUERIES_PER_KIND),
        )
        account_ids = [account.hex() for (account,) in rows]
    return [busy_account().hex(), *account_ids] if bank == 2 else account_ids


def build_query_paths(network: LocalNetwork) -> dict[str, list[str]]:
    """Return the request paths for each kind of query, repeated according to their popularity."""
    account_ids = list_accounts(network, 2)
    busy_id = account_ids[0]
    hours = range(48)
    kinds = {
        "page of an account": [f"/v1/accounts/{account_id}/history" for account_id in account_ids],
        "search": [
            "/v1/payments",
            *(f"/v1/payments?amount_min={100 + offset}" for offset in range(1, 20)),
            *(f"/v1/payments?other={account_id}" for account_id in account_ids),
        ],
        "statement": [
            path
            for hour, account_id in zip(hours, account_ids[1:], strict=False)
            for path in (
                f"/v1/accounts/{busy_id}/statement?first_height={1 + hour}&last_height={1 + hour}",
                f"/v1/accounts/{account_id}/statement",
            )
        ],
    }
    rng = Random(1)
    return {
        kind: rng.choices(paths, [1 / (rank + 1) for rank in range(len(paths))], k=2_000)
        for kind, paths in kinds.items()
    }


def start_books_server(network: LocalNetwork, name: str, port: int, **settings: str | int) -> None:
    """Start a books service with the given settings, and wait until it responds."""
    config = network.node_folder(BOOKS) / f"{name}.toml"
    log = network.folder / f"{name}.log"
    base_lines = [
        line
        for line in (network.node_folder(BOOKS) / "books.toml").read_text().splitlines()
        if not line.startswith(("api_port", "database"))
    ]
    settings = {"api_port": port, "requests_per_s": 1_000_000, **settings}
    setting_lines = (
        f'{key} = "{value}"' if isinstance(value, str) else f"{key} = {value}"
        for key, value in settings.items()
    )
    config.write_text("\n".join([*base_lines, *setting_lines]) + "\n")
    command = tallystick_command("books", "run", "--no-follow", "--config", str(config))
    network.launch(name, command, log, announces=True).wait_for_announcement()


def measure_servers(
    network: LocalNetwork, readers: dict[str, BenchProcess], options: argparse.Namespace
) -> dict[str, dict[str, dict[str, float]]]:
    """Measure each server in turn, and return the results over all rounds by kind of query and
    server.
    """
    queries = build_query_paths(network)
    results = defaultdict[tuple[str, str], list[dict[str, Any]]](list)
    for reader in readers.values():
        for paths in queries.values():
            # Warm up with every query, as on a server that has been running for a while.
            common = {"paths": sorted(set(paths)), "principal": "bank-a", "per_s": 0}
            reader.ask("ask", connections=CONNECTIONS, seconds=0, **common)
    for _ in range(options.rounds):
        for kind, paths in queries.items():
            for name, reader in readers.items():
                common = {"paths": paths, "principal": "bank-a", "per_s": 0}
                cpu_s = network.cpu_s(name)
                concurrent = reader.ask(
                    "ask", connections=CONNECTIONS, seconds=options.seconds, **common
                )
                cpu_s = network.cpu_s(name) - cpu_s
                sequential = reader.ask("ask", connections=1, seconds=options.seconds, **common)
                if name != "plain" and (concurrent["failed"] or sequential["failed"]):
                    raise ScriptError(
                        f"{name} failed some requests of the kind '{kind}': {concurrent}, {sequential}"
                    )
                cpu_ms = 1_000 * cpu_s / max(1, concurrent["answers"])
                results[kind, name].append(
                    {**sequential, "per_s": concurrent["per_s"], "cpu_ms": cpu_ms}
                )
    return {
        kind: {
            name: {
                "p50_ms": round(median(sample["p50_ms"] for sample in results[kind, name]), 1),
                "p95_ms": round(median(sample["p95_ms"] for sample in results[kind, name]), 1),
                "per_s": round(fmean(sample["per_s"] for sample in results[kind, name])),
                "cpu_ms": round(fmean(sample["cpu_ms"] for sample in results[kind, name]), 2),
            }
            for name in readers
        }
        for kind in queries
    }


def measure_noisy_neighbour(network: LocalNetwork, port: int, seconds: float) -> dict[str, float]:
    """Measure bank B's throughput just below its quota, first while bank A does the same and then
    while A sends ten times its quota.
    """
    paths = [f"/v1/accounts/{account_id}/history" for account_id in list_accounts(network, 3)]
    flood = [f"/v1/accounts/{account_id}/history" for account_id in list_accounts(network, 2)]
    helpers = [BenchProcess("benches.http_load", network.folder, str(port)) for _ in range(2)]
    steady_client, greedy_client = helpers
    try:
        common = {"connections": CONNECTIONS, "seconds": seconds}
        steady = {"paths": paths, "principal": "bank-b", "per_s": 0.9 * QUOTA, **common}
        steady_client.ask("ask", **steady)
        results: dict[float, list[dict[str, Any]]] = {0.9: [], 10.0: []}
        admitted = []
        for quota_multiple in (0.9, 10.0, 10.0, 0.9):
            greedy_client.send(
                "ask", paths=flood, principal="bank-a", per_s=quota_multiple * QUOTA, **common
            )
            results[quota_multiple].append(steady_client.ask("ask", **steady))
            admitted.append(greedy_client.read_reply())
    finally:
        for helper in helpers:
            helper.close()
    baseline, contended = results.values()
    response_counts = [
        sum(sample["answers"] for sample in samples) for samples in (baseline, contended)
    ]
    return {
        "modest_per_s": round(fmean(sample["per_s"] for sample in baseline), 1),
        "beside_per_s": round(fmean(sample["per_s"] for sample in contended), 1),
        "kept": round(response_counts[1] / max(1, response_counts[0]), 3),
        "modest_p95_ms": round(median(sample["p95_ms"] for sample in baseline), 1),
        "beside_p95_ms": round(median(sample["p95_ms"] for sample in contended), 1),
        "greedy_per_s": round(max(sample["per_s"] for sample in admitted), 1),
        "refused": sum(sample["refused"] for sample in admitted),
    }


def measure(folder: Path, options: argparse.Namespace) -> dict[str, Any]:
    machine_info = describe_machine()
    network = LocalNetwork.init(folder / "network")
    redis_dir = ServerDirectory(servers_root(None) / "redis-of-a-bench")
    readers: dict[str, BenchProcess] = {}
    try:
        redis = start_server(redis_dir, find_free_ports(2, first=20_000))
        ledger = create_databases(network, options.payments)
        port = find_free_ports(len(SERVERS) + 1, first=20_100)
        indexed = {"database": "sqlite:///indexed.sqlite"}
        start_books_server(network, "plain", port, database="sqlite:///plain.sqlite", cache_mb=0)
        start_books_server(network, "indexes", port + 1, cache_mb=0, **indexed)
        start_books_server(network, "memory", port + 2, **indexed)
        start_books_server(network, "redis", port + 3, cache_mb=0, cache=redis.url, **indexed)
        start_books_server(
            network,
            "limited",
            port + 4,
            bank_requests_per_s=QUOTA,
            limits_store=redis.url,
            **indexed,
        )
        for number, name in enumerate(SERVERS):
            readers[name] = BenchProcess("benches.http_load", network.folder, str(port + number))
        with ledger.keep_growing():
            latencies = measure_servers(network, readers, options)
            fairness = measure_noisy_neighbour(network, port + 4, 2 * options.seconds)
    finally:
        for helper in readers.values():
            helper.close()
        network.stop()
        redis_dir.remove()
    return {
        "payments": ledger.payments,
        "answers": latencies,
        "crowded": fairness,
        "machine": machine_info,
    }


def build_table(result: dict[str, Any]) -> Table:
    result_table = Table(
        "query",
        "server",
        "p50",
        "p95",
        "responses/s",
        "CPU time",
        title="books service, repeated queries",
        title_justify="left",
    )
    for kind, servers in result["answers"].items():
        for name, stats in servers.items():
            result_table.add_row(
                kind,
                SERVERS[name],
                f"{stats['p50_ms']:.1f} ms",
                f"{stats['p95_ms']:.1f} ms",
                f"{stats['per_s']:,}",
                f"{stats['cpu_ms']:.2f} ms",
            )
            kind = ""
    fairness = result["crowded"]
    result_table.add_row(
        "a bank, while another sends 10 times its quota",
        "keeps",
        "",
        f"{fairness['beside_p95_ms']:.1f} ms",
        f"{fairness['kept']:.0%}",
        "",
    )
    return result_table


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
    return run_and_report(measure, build_table, options)
