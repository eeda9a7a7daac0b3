"""The books service returns the same results with and without its cache, at every height."""

from collections.abc import Callable, Iterator
from random import Random
from typing import Any

from tallystick.network.proofs.receipts import Status
from tallystick.network.wire.errors import Refused
from tallystick.network.wire.genesis import account_id
from tallystick.network.wire.reason_codes import RejectReason
from tallystick.services.books.cache.local_cache import QueryCache
from tallystick.services.books.cursor import Place
from tallystick.services.books.database import Database
from tallystick.services.books.projection.block_writer import BlockWriter
from tallystick.services.books.projection.table_generations import initialize_books
from tallystick.services.books.queries import (
    PaymentQuery,
    balances,
    entries,
    history,
    payments,
    statement,
)
from tallystick.services.books.read_snapshot import Books
from tallystick.services.books.store import payment_references
from tallystick.services.books.store.migration_runner import migrate
from tallystick.services.books.visibility import Viewer
from tallystick.services.personal_data.vault import Vault
from tests.books.ledgers import ALDER, BIRCH, CEDAR, Holder, Town, random_town

VIEWERS = (
    Viewer("supervisor", everything=True),
    Viewer("Alder", participant=ALDER),
    Viewer("Birch", participant=BIRCH),
)


def wanted_at(height: int) -> Iterator[PaymentQuery]:
    """Yield queries in both sort orders, for closed and open ranges, with filters that match many,
    few or no rows.
    """
    for newest_first in (True, False):
        page = {"limit": 3 if newest_first else 20, "newest_first": newest_first}
        yield PaymentQuery(**page)
        yield PaymentQuery(**page, before=Place(10, 2))
        yield PaymentQuery(**page, after=Place(10, 2), before=Place(height + 1, 0))
        yield PaymentQuery(**page, amount_min=250_00)
    yield PaymentQuery(limit=20, status=Status.REJECTED)
    yield PaymentQuery(asset="EUR", limit=5)
    yield PaymentQuery(reason=RejectReason.UNKNOWN_CREDITOR)
    yield PaymentQuery(other=CEDAR, limit=5)


async def answer(books: Books, work: Callable[..., Any], *args: Any) -> Any:
    try:
        return await books.ask(work, *args)
    except Refused as refused:
        return refused.reason


async def questions(books: Books, accounts: list[bytes], height: int) -> list[Any]:
    """Run every query at one height and return the results."""
    found = []
    for viewer in (*VIEWERS, Viewer("app", accounts=frozenset(accounts[:2]))):
        for wanted in wanted_at(height):
            found.append(await answer(books, payments, viewer, wanted))
            found.append(await answer(books, history, viewer, accounts[0], wanted))
        found.append(await answer(books, entries, viewer, PaymentQuery(limit=7)))
        for account in accounts:
            found.append(await answer(books, balances, viewer, account))
            found.append(await answer(books, balances, viewer, account, 9))
            found.append(await answer(books, statement, viewer, account, 5, 12))
            found.append(await answer(books, statement, viewer, account, 5, height, "USD"))
    return found


async def written_step_by_step(database: Database, town: Town, steps: int) -> Any:
    """Index the ledger in steps, and yield the height after each step."""
    await database.write(migrate)
    await database.write(initialize_books, town.genesis)
    writer, draw, at = BlockWriter(), Random(steps), 0
    while at < len(town.blocks):
        some = town.blocks[at : at + draw.randint(1, 2 * len(town.blocks) // steps)]
        await database.write(writer.write, some)
        at += len(some)
        yield at


async def test_what_is_remembered_is_what_would_be_found_now(database: Database) -> None:
    town = random_town(1, blocks=24, payments=8, customers=6)
    accounts = list(town.changed[-1])[:1]
    accounts += [account_id(town.ledger.chain, bank, 1) for bank in (ALDER, BIRCH, CEDAR)]
    memory = QueryCache()
    plain, kept = Books(database, town.genesis), Books(database, town.genesis, memory)
    async for height in written_step_by_step(database, town, 5):
        if height > 12:
            for _ in range(2):
                assert await questions(kept, accounts, height) == await questions(
                    plain, accounts, height
                )


async def test_an_account_that_is_opened_after_somebody_named_it_and_a_new_reference_show_at_once(
    database: Database,
    vault: Vault,
) -> None:
    town = Town()
    alice = town.open(ALDER)
    future = Holder(account_id(town.ledger.chain, BIRCH, 1), BIRCH, 200)
    town.seal(town.issues(alice, 100_00))
    town.seal(town.pays(alice, future, 1_00), town.pays(future, alice, 2_00))
    known = len(town.blocks)
    assert town.open(BIRCH).account == future.account
    await database.write(migrate)
    await database.write(initialize_books, town.genesis)
    writer = BlockWriter()
    plain = Books(database, town.genesis, vault=vault)
    kept = Books(database, town.genesis, QueryCache(), vault)

    async def same() -> list[Any]:
        closed = (
            PaymentQuery(before=Place(known, 9)),
            PaymentQuery(to_ms=town.blocks[known - 1].header.time_ms),
        )
        asked = [
            (payments, viewer, each) for viewer in VIEWERS for each in (PaymentQuery(), *closed)
        ]
        asked.append((history, VIEWERS[1], alice.account, PaymentQuery()))
        found = [await answer(kept, *question) for question in asked]
        assert found == [await answer(plain, *question) for question in asked]
        return found

    await database.write(writer.write, town.blocks[:known])
    before = await same()
    await database.write(writer.write, town.blocks[known:])
    after = await same()
    # Birch sees its customer's earlier payments
    assert len(after[6].lines) > len(before[6].lines) + 1
    line = after[-1].lines[0]
    await database.keep(
        payment_references.store_references, vault, [((alice.account, line.id), "INV-7")], 0
    )
    assert (await same())[-1].lines[0].reference == "INV-7"


async def test_an_asset_that_an_account_had_later_joins_the_sums_of_earlier_periods(
    database: Database,
) -> None:
    town = Town()
    alice = town.open(ALDER)
    town.seal(town.issues(alice, 100_00))
    early = len(town.blocks)
    town.seal(town.issues(alice, 1_00))
    known = len(town.blocks)
    town.seal(town.issues(alice, 5_00, "EUR"))
    await database.write(initialize_books, town.genesis)
    writer = BlockWriter()
    kept = Books(database, town.genesis, QueryCache())
    for blocks, codes in ((town.blocks[:known], ["USD"]), (town.blocks[known:], ["EUR", "USD"])):
        await database.write(writer.write, blocks)
        held = await kept.ask(balances, VIEWERS[0], alice.account, early)
        totals = await kept.ask(statement, VIEWERS[0], alice.account, 1, early)
        assert [each.asset.code for each in held] == [each.asset.code for each in totals] == codes


def test_what_is_remembered_is_bounded_and_the_oldest_goes_first() -> None:
    memory = QueryCache(bytes_max=100)
    for question in (b"1", b"2", b"3"):
        memory.keep(question, bytes(39))
        memory.recall(b"1", bytes)
    assert memory.recall(b"1", bytes)
    assert memory.recall(b"2", bytes) is None
    memory.keep(b"4", bytes(200))
    assert memory.recall(b"4", bytes) is None
