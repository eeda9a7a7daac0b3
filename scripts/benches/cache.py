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
import tomllib
from collections import defaultdict
from collections.abc import Iterable, Iterator, Sequence
from contextlib import ExitStack, closing, contextmanager
from functools import partial
from itertools import product
from pathlib import Path
from random import Random
from statistics import fmean, median
from threading import Event, Thread
from typing import Final

from rich.console import Group

from benches.busy_books import (
    CUSTOMERS,
    append_block,
    busy_account,
    create_empty_database,
    fill_database,
)
from benches.http_load import HttpLoad
from benches.measurement import alternate
from benches.runner import BenchParser, Result, build_run_table, run_and_report
from localnet.errors import ScriptError
from localnet.network import (
    BOOKS,
    LocalNetwork,
    find_free_ports,
    get_first_port,
    tallystick_command,
)
from servers.redis_server import start_server
from servers.server_folder import ServerDirectory, servers_root
from tallystick.deploy.sandbox.founding import format_toml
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
ROWS: Final = {
    "p50": "{p50_ms} ms",
    "p95": "{p95_ms} ms",
    "per second": "{per_s:,.0f}",
    "CPU": "{cpu_ms} ms",
}


@contextmanager
def keep_growing(paths: Sequence[Path], payments: int) -> Iterator[list[int]]:
    """Append small blocks to databases that `busy_books.fill_database` filled with `payments`
    payments. Yield the list of the appended blocks' heights.
    """
    heights, stopped = list[int](), Event()

    def append_blocks() -> None:
        with ExitStack() as stack:
            databases = [
                stack.enter_context(closing(sqlite3.connect(path, timeout=30))) for path in paths
            ]
            last_block = databases[0].execute("SELECT max(height), max(time_ms) FROM blocks_1")
            height, time_ms = last_block.fetchone()
            while not stopped.wait(1 / BLOCKS_PER_S):
                height, time_ms = height + 1, time_ms + 1000 // BLOCKS_PER_S
                for database in databases:
                    append_block(
                        database, height, time_ms, payments + PER_BLOCK * len(heights), PER_BLOCK
                    )
                heights.append(height)

    writer = Thread(target=append_blocks)
    writer.start()
    try:
        yield heights
    finally:
        stopped.set()
        writer.join()


def create_databases(network: LocalNetwork, payments: int) -> tuple[Path, Path]:
    """Create two databases with the same data, one with indexes and one without. Every third
    customer belongs to bank B.
    """
    folder = network.node_folder(BOOKS)
    indexed, plain = folder / "indexed.sqlite", folder / "plain.sqlite"
    asyncio.run(create_empty_database(indexed, NetworkFile.load(network.folder).genesis))
    fill_database(indexed, payments)
    with closing(sqlite3.connect(indexed)) as connection, connection:
        connection.execute(
            "UPDATE accounts_1 SET participant = 3 WHERE number > 1000 AND number % 3 = 0"
        )
    shutil.copy(indexed, plain)
    with closing(sqlite3.connect(plain, isolation_level=None)) as connection:
        names = connection.execute(
            "SELECT name FROM sqlite_master WHERE type = 'index' AND sql IS NOT NULL"
        )
        for (name,) in names.fetchall():
            connection.execute(f"DROP INDEX {name}")
    return indexed, plain


def list_accounts(network: LocalNetwork, bank: int) -> list[str]:
    """Return some of a bank's accounts in arbitrary order. Bank A's list starts with the busy
    account.
    """
    sql = "SELECT account FROM accounts_1 WHERE participant = ? AND number > 1000 LIMIT ?"
    with closing(sqlite3.connect(network.node_folder(BOOKS) / "indexed.sqlite")) as connection:
        account_ids = [row[0].hex() for row in connection.execute(sql, (bank, QUERIES_PER_KIND))]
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


def format_requests(network: LocalNetwork, bank: str, paths: Iterable[str]) -> list[str]:
    head = f"HTTP/1.1\r\nHost: books\r\nAuthorization: Bearer {network.token(bank)}"
    return [f"GET {path} {head}\r\n\r\n" for path in paths]


def start_books_server(network: LocalNetwork, name: str, port: int, **settings: str | int) -> None:
    """Start a books service with the given settings, and wait until it responds."""
    config = network.node_folder(BOOKS) / f"{name}.toml"
    base = tomllib.loads(config.with_name("books.toml").read_text())
    base |= {"api_port": port, "requests_per_s": 1_000_000, "database": "sqlite:///indexed.sqlite"}
    config.write_text(format_toml(base | settings))
    command = tallystick_command("books", "run", "--no-follow", "--config", str(config))
    network.launch(
        name, command, config.with_suffix(".log"), announces=True
    ).wait_for_announcement()


def summarize_samples(samples: list[Result]) -> Result:
    return {
        "p50_ms": round(median(sample["p50_ms"] for sample in samples), 1),
        "p95_ms": round(median(sample["p95_ms"] for sample in samples), 1),
        "per_s": round(fmean(sample["per_s"] for sample in samples), 1),
        "cpu_ms": round(fmean(sample.get("cpu_ms", 0) for sample in samples), 2),
    }


def measure_servers(
    network: LocalNetwork, clients: dict[str, HttpLoad], options: argparse.Namespace
) -> Result:
    """Measure each server in turn, and return the results by kind of query and server."""
    queries = {
        kind: format_requests(network, "bank-a", paths)
        for kind, paths in build_query_paths(network).items()
    }
    samples = defaultdict[tuple[str, str], list[Result]](list)
    for client, requests in product(clients.values(), queries.values()):
        # Warm up with every query, as on a server that has been running for a while.
        client.ask("run", requests=sorted(set(requests)), connections=CONNECTIONS, seconds=0)
    for _, kind, name in product(range(options.rounds), queries, clients):
        run = partial(clients[name].ask, "run", requests=queries[kind], seconds=options.seconds)
        started_cpu_s = network.cpu_s(name)
        concurrent = run(connections=CONNECTIONS)
        cpu_ms = 1_000 * (network.cpu_s(name) - started_cpu_s) / max(1, concurrent["answers"])
        sequential = run(connections=1)
        if name != "plain" and (concurrent["failed"] or sequential["failed"]):
            raise ScriptError(f"{name} failed some requests ({kind}): {concurrent}, {sequential}")
        samples[kind, name].append(sequential | {"per_s": concurrent["per_s"], "cpu_ms": cpu_ms})
    return {
        kind: {name: summarize_samples(samples[kind, name]) for name in clients} for kind in queries
    }


def measure_noisy_neighbour(network: LocalNetwork, port: int, seconds: float) -> Result:
    """Measure bank B's throughput just below its quota, first while bank A does the same and then
    while A sends ten times its quota.
    """

    def build_job(bank: str, quota_share: float) -> Result:
        paths = map(
            "/v1/accounts/{}/history".format, list_accounts(network, network.bank_ids[bank])
        )
        load = {"connections": CONNECTIONS, "seconds": seconds, "per_s": quota_share * QUOTA}
        return {"requests": format_requests(network, bank, paths), **load}

    def measure_interval(is_greedy: bool) -> Result:
        neighbour.send("run", **build_job("bank-a", 10.0 if is_greedy else 0.9))
        sample = client.ask("run", **steady_job)
        neighbour_samples.append(neighbour.read_reply())
        return sample

    steady_job, neighbour_samples = build_job("bank-b", 0.9), list[Result]()
    with HttpLoad(network, port) as client, HttpLoad(network, port) as neighbour:
        client.ask("run", **steady_job)
        results = alternate(measure_interval, 1)
    baseline, contended = map(summarize_samples, results)
    counts = [sum(sample["answers"] for sample in samples) for samples in results]
    return {
        "modest_per_s": baseline["per_s"],
        "beside_per_s": contended["per_s"],
        "kept": round(counts[1] / max(1, counts[0]), 3),
        "modest_p95_ms": baseline["p95_ms"],
        "beside_p95_ms": contended["p95_ms"],
        "greedy_per_s": round(max(sample["per_s"] for sample in neighbour_samples), 1),
        "refused": sum(sample["refused"] for sample in neighbour_samples),
    }


def measure(folder: Path, options: argparse.Namespace) -> Result:
    network, payments = (
        LocalNetwork.init(folder / "network"),
        options.payments // CUSTOMERS * CUSTOMERS,
    )
    redis_dir = ServerDirectory(servers_root(None) / "redis-of-a-bench")
    with ExitStack() as stack:
        stack.callback(redis_dir.remove)
        stack.callback(network.stop)
        redis = start_server(redis_dir, find_free_ports(2, get_first_port() + 1_500)).url
        databases = create_databases(network, payments)
        port = find_free_ports(len(SERVERS) + 1, get_first_port() + 1_600)
        start_books_server(network, "plain", port, database="sqlite:///plain.sqlite", cache_mb=0)
        start_books_server(network, "indexes", port + 1, cache_mb=0)
        start_books_server(network, "memory", port + 2)
        start_books_server(network, "redis", port + 3, cache_mb=0, cache=redis)
        start_books_server(
            network, "limited", port + 4, bank_requests_per_s=QUOTA, limits_store=redis
        )
        clients = {
            name: stack.enter_context(HttpLoad(network, port + n)) for n, name in enumerate(SERVERS)
        }
        with keep_growing(databases, payments) as heights:
            latencies = measure_servers(network, clients, options)
            fairness = measure_noisy_neighbour(network, port + 4, 2 * options.seconds)
    return {
        "payments": payments + PER_BLOCK * len(heights),
        "answers": latencies,
        "crowded": fairness,
    }


def render(result: Result) -> Group:
    tables = (
        build_run_table(kind, {SERVERS[name]: run for name, run in runs.items()}, ROWS)
        for kind, runs in result["answers"].items()
    )
    fairness = "Beside a bank that sends 10 times its quota, a bank keeps {kept:.0%} of its rate"
    return Group(
        *tables, (fairness + ", at a p95 of {beside_p95_ms} ms.").format_map(result["crowded"])
    )


def main(words: list[str]) -> int:
    parser = BenchParser("cache", __doc__)
    parser.add_number("--payments", 1_000_000, "number of payments in the ledger", CUSTOMERS)
    parser.add_number("--seconds", 3.0, "length of each interval")
    parser.add_number("--rounds", 3, "number of intervals per server", 1)
    return run_and_report(measure, render, parser.parse_args(words))
