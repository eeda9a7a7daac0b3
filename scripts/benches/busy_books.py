"""Measures the books service's response times for an account with millions of payments: its first
page, a monthly statement, and a search with no results.

The rows are inserted directly into a SQLite file, as `services.books.index.projection` would write
them. This takes a minute or two for five million payments. Every payment involves the busy account,
half incoming and half outgoing, over sixty days. The queries run in a separate process, so that
their memory use can be measured.
"""

import asyncio
import json
import resource
import sqlite3
import sys
from collections.abc import Awaitable, Callable
from contextlib import closing
from pathlib import Path
from time import perf_counter
from typing import Any, Final
from zoneinfo import ZoneInfo

from benches.measurement import BenchProcess, percentile
from tallystick.network.wire.genesis import Genesis, account_id, chain_of, genesis_hash
from tallystick.network.wire.ids import ParticipantId
from tallystick.services.database.cursor import INDEX_BITS
from tallystick.services.database.generations.table_generations import initialize_books
from tallystick.services.database.migration_runner import migrate
from tallystick.services.database.queries.account_history import history
from tallystick.services.database.queries.filters import PaymentQuery
from tallystick.services.database.queries.periods import parse_named_period
from tallystick.services.database.queries.statements import fetch_statement_totals
from tallystick.services.database.read_snapshot import Books
from tallystick.services.database.tables.ledger import CHUNK_ENTRIES
from tallystick.services.database.visibility import Viewer
from tallystick.services.sql.connections import SqliteDatabase
from vectors.examples import example_genesis

PAYMENTS_PER_BLOCK: Final = 500
CUSTOMERS: Final = 50_000
"""The number of counterparties, used in rotation. Even-numbered ones pay the busy account, and
odd-numbered ones are paid by it.
"""
DAYS: Final = 60
TIMED_RUNS: Final = 200
"""The number of timed runs of each query, after `WARM_UP_RUNS` warm-up runs."""
WARM_UP_RUNS: Final = 5
BUSY_NUMBER: Final = 1_000
"""The busy account's number in the tables. Its counterparties have the following numbers."""
SPARE_MINOR: Final = 10**9


def measure_busy_account(payments: int, folder: Path) -> dict[str, Any]:
    """Fill `folder/busy.sqlite` with `payments` payments and time the queries. Times are 95th
    percentiles in milliseconds.
    """
    path = folder / "busy.sqlite"
    payments = max(CUSTOMERS, payments - payments % CUSTOMERS)
    asyncio.run(create_empty_database(path, example_genesis()))
    fill_database(path, payments)
    with BenchProcess("benches.busy_books", path) as process:
        timings = process.read_reply()
    size_mb = path.stat().st_size / 1e6
    return {
        "payments": payments,
        **timings,
        "disk_mb_per_million": round(size_mb * 1e6 / payments),
    }


async def create_empty_database(path: Path, genesis: Genesis) -> None:
    """Create an empty books database for a network."""
    database = SqliteDatabase(path)
    await database.write(migrate)
    await database.write(initialize_books, genesis)
    await database.close()


def busy_account() -> bytes:
    """Return the id of the busy account, which is the first account that bank A opened."""
    return account_id(chain_of(genesis_hash(example_genesis())), ParticipantId(2), 1)


def fill_database(path: Path, payments: int) -> None:
    """Insert `payments` payments of 1.00. Payment x is between the busy account and customer x mod
    `CUSTOMERS`, so every running total is a function of x.
    """
    blocks = payments // PAYMENTS_PER_BLOCK
    params = _build_params(0, payments, 1, PAYMENTS_PER_BLOCK) | {"account": busy_account()}
    apart_ms = DAYS * 86_400_000 // blocks
    params |= {"apart_ms": apart_ms, "first_ms": example_genesis().created_ms + apart_ms}
    with closing(sqlite3.connect(path, isolation_level=None)) as connection:
        connection.execute("PRAGMA journal_mode=OFF")
        connection.execute("PRAGMA synchronous=OFF")
        indexes = connection.execute(
            "SELECT name, sql FROM sqlite_master WHERE tbl_name = 'payments_1' AND sql LIKE 'CREATE INDEX%'"
        ).fetchall()
        for name, _ in indexes:
            connection.execute(f"DROP INDEX {name}")
        connection.execute("BEGIN")
        for sql in (_ACCOUNTS_SQL, *_PAYMENTS_SQL, _STRETCHES_SQL):
            connection.execute(sql, params)
        for _, create_sql in indexes:
            connection.execute(create_sql)
        connection.execute("COMMIT")


def append_block(
    connection: sqlite3.Connection, height: int, time_ms: int, first: int, count: int
) -> None:
    """Add a block with `count` more payments to a filled database that has `first` payments."""
    params = _build_params(first, count, height, count) | {"apart_ms": 0, "first_ms": time_ms}
    with connection:
        connection.execute("BEGIN")
        for sql in _PAYMENTS_SQL:
            connection.execute(sql, params)


def _build_params(first: int, count: int, height: int, per_block: int) -> dict[str, int | bytes]:
    block = {"first": first, "n": count, "height": height, "per_block": per_block}
    return {"busy": BUSY_NUMBER, "customers": CUSTOMERS, "spare": SPARE_MINOR, **block}


_ACCOUNTS_SQL: Final = """
WITH RECURSIVE c(x) AS (SELECT 0 UNION ALL SELECT x + 1 FROM c WHERE x < :customers)
INSERT INTO accounts_1 (number, account, participant, serial, tier, opened, address)
SELECT :busy + x, CASE x WHEN 0 THEN :account ELSE randomblob(20) END, 2, x + 1, 2, 0, randomblob(20) FROM c
"""
_POSITION_SQL: Final = (
    f"((:height + (x - :first) / :per_block) << {INDEX_BITS}) + (x - :first) % :per_block"
)
_PAYMENTS_SQL: Final = f"""
WITH RECURSIVE h(x) AS (SELECT 0 UNION ALL SELECT x + 1 FROM h WHERE x < :n / :per_block - 1)
INSERT INTO blocks_1 (height, time_ms, link, transactions) SELECT :height + x, :first_ms + x * :apart_ms, randomblob(32), :per_block FROM h;

WITH RECURSIVE p(x) AS (SELECT :first UNION ALL SELECT x + 1 FROM p WHERE x < :first + :n - 1)
INSERT INTO payments_1 (position, leg, kind, payer, payee, asset, amount_minor, status, reason, cause, id, id_end, digest_end, findings)
SELECT {_POSITION_SQL}, 0, 3, iif(x % 2, :busy, :busy + 1 + x % :customers), iif(x % 2, :busy + 1 + x % :customers, :busy), 1, 100, 1, 0, 0,
randomblob(32), random(), random(), NULL FROM p;

WITH RECURSIVE p(x) AS (SELECT :first UNION ALL SELECT x + 1 FROM p WHERE x < :first + :n - 1)
INSERT INTO entries_1 (account, asset, position, side, other, amount_minor, balance_minor, number, out_minor, out_turns)
SELECT :busy, 1, {_POSITION_SQL}, 1 - x % 2, :busy + 1 + x % :customers, iif(x % 2, -100, 100), :spare + iif(x % 2, 0, 100), x + 1,
100 * ((x + 1) / 2), 0 FROM p;

WITH RECURSIVE p(x) AS (SELECT :first UNION ALL SELECT x + 1 FROM p WHERE x < :first + :n - 1),
c(x, k, j) AS (SELECT x, x % :customers, x / :customers FROM p)
INSERT INTO entries_1 (account, asset, position, side, other, amount_minor, balance_minor, number, out_minor, out_turns)
SELECT :busy + 1 + k, 1, {_POSITION_SQL}, k % 2, :busy, iif(k % 2, 100, -100), iif(k % 2, 100 * (j + 1), :spare - 100 * (j + 1)), j + 1,
iif(k % 2, 0, 100 * (j + 1)), 0 FROM c ORDER BY k, j;

UPDATE generations SET height = :height + :n / :per_block - 1
""".split(";")  # noqa: S608  # only our own text is inserted
_STRETCHES_SQL: Final = f"""
INSERT INTO stretches_1 (account, asset, position, lowest_minor, lowest_at)
SELECT account, asset, position, :spare, position FROM entries_1 WHERE account = :busy AND number % {CHUNK_ENTRIES} = 0
"""  # noqa: S608  # a constant


async def _time_queries(path: Path) -> dict[str, float]:
    """Return the 95th percentile latency of each query, and this process's peak memory."""
    database = SqliteDatabase(path)
    books = Books(database, example_genesis())
    bank = Viewer("bank A", participant=2)
    account = busy_account()
    month = await books.run_query(parse_named_period, "2023-12", ZoneInfo("Europe/Zurich"))

    async def query_first_page() -> None:
        page = await books.run_query(history, bank, account, PaymentQuery())
        _check_result(len(page.lines) == 50)

    async def query_monthly_statement() -> None:
        (totals,) = await books.run_query(
            fetch_statement_totals, bank, account, month.first_height, month.last_height
        )
        query = PaymentQuery(from_ms=month.begin_ms, to_ms=month.end_ms, newest_first=False)
        page = await books.run_query(history, bank, account, query)
        _check_result(len(page.lines) == 50 and totals.payments > 50)

    async def query_without_matches() -> None:
        page = await books.run_query(history, bank, account, PaymentQuery(amount_min=10**12))
        _check_result(not page.lines and page.searched_to is not None)

    results = {
        "first_page_ms": await _measure_p95_ms(query_first_page),
        "months_statement_ms": await _measure_p95_ms(query_monthly_statement),
        "finds_nothing_ms": await _measure_p95_ms(query_without_matches),
        "memory_mb": round(resource.getrusage(resource.RUSAGE_SELF).ru_maxrss / 1_000),
    }
    await database.close()
    return results


async def _measure_p95_ms(run_query: Callable[[], Awaitable[None]]) -> float:
    times = []
    for _ in range(WARM_UP_RUNS + TIMED_RUNS):
        started_at = perf_counter()
        await run_query()
        times.append((perf_counter() - started_at) * 1_000)
    return round(percentile(times[WARM_UP_RUNS:], 95), 1)


def _check_result(condition: bool) -> None:
    if not condition:
        raise SystemExit("the books service returned an unexpected result")


if __name__ == "__main__":
    print(json.dumps(asyncio.run(_time_queries(Path(sys.argv[1])))))
