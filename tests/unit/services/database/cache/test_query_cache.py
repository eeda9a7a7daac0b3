"""The books service returns the same results with and without its cache, at every height."""

from collections.abc import Callable, Iterator
from random import Random
from typing import Any

from tallystick.network.proofs.receipts import Status
from tallystick.network.wire.errors import Refused
from tallystick.network.wire.genesis import account_id
from tallystick.network.wire.reason_codes import RejectReason
from tallystick.services.books.index.projection.block_writer import BlockWriter
from tallystick.services.database.cache.local_cache import QueryCache
from tallystick.services.database.cursor import LedgerPosition
from tallystick.services.database.generations.table_generations import initialize_books
from tallystick.services.database.queries.account_history import history, read_balances
from tallystick.services.database.queries.filters import PaymentQuery
from tallystick.services.database.queries.payments import list_entries, list_payments
from tallystick.services.database.queries.statements import fetch_statement_totals
from tallystick.services.database.read_snapshot import Books
from tallystick.services.database.store import payment_references
from tallystick.services.database.visibility import Viewer
from tallystick.services.personal_data.vault import Vault
from tallystick.services.sql.connections import Database
from tests.books.ledgers import ALDER, BIRCH, CEDAR, AccountHolder, FakeLedger, build_random_ledger
from tests.books.migrated_schema import migrate_from_template

VIEWERS = (
    Viewer("supervisor", everything=True),
    Viewer("Alder", participant=ALDER),
    Viewer("Birch", participant=BIRCH),
)


def generate_queries(height: int) -> Iterator[PaymentQuery]:
    """Yield queries in both sort orders, for closed and open ranges, with filters that match many,
    few or no rows.
    """
    for newest_first in (True, False):
        page = {"limit": 3 if newest_first else 20, "newest_first": newest_first}
        yield PaymentQuery(**page)
        yield PaymentQuery(**page, before=LedgerPosition(10, 2))
        yield PaymentQuery(
            **page, after=LedgerPosition(10, 2), before=LedgerPosition(height + 1, 0)
        )
        yield PaymentQuery(**page, amount_min=250_00)
    yield PaymentQuery(limit=20, status=Status.REJECTED)
    yield PaymentQuery(asset="EUR", limit=5)
    yield PaymentQuery(reason=RejectReason.UNKNOWN_CREDITOR)
    yield PaymentQuery(other=CEDAR, limit=5)


async def query_or_reason(books: Books, query: Callable[..., Any], *args: Any) -> Any:
    try:
        return await books.run_query(query, *args)
    except Refused as error:
        return error.reason


async def run_all_queries(books: Books, accounts: list[bytes], height: int) -> list[Any]:
    """Run every query at one height and return the results."""
    results = []
    for viewer in (*VIEWERS, Viewer("app", accounts=frozenset(accounts[:2]))):
        for query in generate_queries(height):
            results.append(await query_or_reason(books, list_payments, viewer, query))
            results.append(await query_or_reason(books, history, viewer, accounts[0], query))
        results.append(await query_or_reason(books, list_entries, viewer, PaymentQuery(limit=7)))
        for account in accounts:
            results.append(await query_or_reason(books, read_balances, viewer, account))
            results.append(await query_or_reason(books, read_balances, viewer, account, 9))
            results.append(
                await query_or_reason(books, fetch_statement_totals, viewer, account, 5, 12)
            )
            results.append(
                await query_or_reason(
                    books, fetch_statement_totals, viewer, account, 5, height, "USD"
                )
            )
    return results


async def index_in_steps(database: Database, fake_ledger: FakeLedger, steps: int) -> Any:
    """Index the ledger in steps, and yield the height after each step."""
    await database.write(migrate_from_template)
    await database.write(initialize_books, fake_ledger.genesis)
    writer, rng, height = BlockWriter(), Random(steps), 0
    while height < len(fake_ledger.blocks):
        blocks = fake_ledger.blocks[
            height : height + rng.randint(1, 2 * len(fake_ledger.blocks) // steps)
        ]
        await database.write(writer.write, blocks)
        height += len(blocks)
        yield height


async def test_cached_results_match_uncached_at_every_height(database: Database) -> None:
    fake_ledger = build_random_ledger(1, blocks=24, payments=8, customer_count=6)
    accounts = list(fake_ledger.changed[-1])[:1]
    accounts += [account_id(fake_ledger.ledger.chain, bank, 1) for bank in (ALDER, BIRCH, CEDAR)]
    cache = QueryCache()
    uncached, cached = (
        Books(database, fake_ledger.genesis),
        Books(database, fake_ledger.genesis, cache),
    )
    async for height in index_in_steps(database, fake_ledger, 5):
        if height > 12:
            for _ in range(2):
                assert await run_all_queries(cached, accounts, height) == await run_all_queries(
                    uncached, accounts, height
                )


async def test_cache_reflects_late_account_opening_and_new_reference(
    database: Database,
    vault: Vault,
) -> None:
    fake_ledger = FakeLedger()
    alice = fake_ledger.open(ALDER)
    future_holder = AccountHolder(account_id(fake_ledger.ledger.chain, BIRCH, 1), BIRCH, 200)
    fake_ledger.seal(fake_ledger.make_issue(alice, 100_00))
    fake_ledger.seal(
        fake_ledger.make_transfer(alice, future_holder, 1_00),
        fake_ledger.make_transfer(future_holder, alice, 2_00),
    )
    known_height = len(fake_ledger.blocks)
    assert fake_ledger.open(BIRCH).account == future_holder.account
    await database.write(migrate_from_template)
    await database.write(initialize_books, fake_ledger.genesis)
    writer = BlockWriter()
    uncached = Books(database, fake_ledger.genesis, vault=vault)
    cached = Books(database, fake_ledger.genesis, QueryCache(), vault)

    async def query_and_compare() -> list[Any]:
        closed_queries = (
            PaymentQuery(before=LedgerPosition(known_height, 9)),
            PaymentQuery(to_ms=fake_ledger.blocks[known_height - 1].header.time_ms),
        )
        queries = [
            (list_payments, viewer, query)
            for viewer in VIEWERS
            for query in (PaymentQuery(), *closed_queries)
        ]
        queries.append((history, VIEWERS[1], alice.account, PaymentQuery()))
        results = [await query_or_reason(cached, *args) for args in queries]
        assert results == [await query_or_reason(uncached, *args) for args in queries]
        return results

    await database.write(writer.write, fake_ledger.blocks[:known_height])
    before = await query_and_compare()
    await database.write(writer.write, fake_ledger.blocks[known_height:])
    after = await query_and_compare()
    # Birch sees its customer's earlier payments
    assert len(after[6].lines) > len(before[6].lines) + 1
    line = after[-1].lines[0]
    await database.write_durably(
        payment_references.store_references, vault, [((alice.account, line.id), "INV-7")], 0
    )
    assert (await query_and_compare())[-1].lines[0].reference == "INV-7"


async def test_newly_added_asset_appears_in_cached_earlier_periods(
    database: Database,
) -> None:
    fake_ledger = FakeLedger()
    alice = fake_ledger.open(ALDER)
    fake_ledger.seal(fake_ledger.make_issue(alice, 100_00))
    early_height = len(fake_ledger.blocks)
    fake_ledger.seal(fake_ledger.make_issue(alice, 1_00))
    known_height = len(fake_ledger.blocks)
    fake_ledger.seal(fake_ledger.make_issue(alice, 5_00, "EUR"))
    await database.write(initialize_books, fake_ledger.genesis)
    writer = BlockWriter()
    cached = Books(database, fake_ledger.genesis, QueryCache())
    for blocks, codes in (
        (fake_ledger.blocks[:known_height], ["USD"]),
        (fake_ledger.blocks[known_height:], ["EUR", "USD"]),
    ):
        await database.write(writer.write, blocks)
        balance_rows = await cached.run_query(
            read_balances, VIEWERS[0], alice.account, early_height
        )
        totals = await cached.run_query(
            fetch_statement_totals, VIEWERS[0], alice.account, 1, early_height
        )
        assert (
            [row.asset.code for row in balance_rows] == [row.asset.code for row in totals] == codes
        )


def test_cache_is_bounded_and_evicts_least_recently_used() -> None:
    cache = QueryCache(bytes_max=100)
    for key in (b"1", b"2", b"3"):
        cache.store(key, bytes(39))
        cache.lookup(b"1", bytes)
    assert cache.lookup(b"1", bytes)
    assert cache.lookup(b"2", bytes) is None
    cache.store(b"4", bytes(200))
    assert cache.lookup(b"4", bytes) is None
