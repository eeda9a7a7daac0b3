"""Indexing of the valid and invalid accounts, codes and addresses in payments, and which writer may
write.
"""

import pytest
from msgspec.structs import replace
from sqlalchemy import Connection, select

from tallystick.network.wire.errors import OperationalError
from tallystick.network.wire.genesis import account_id
from tallystick.services.books.database import Database
from tallystick.services.books.projection.address_index import address_of
from tallystick.services.books.projection.block_writer import BlockWriter, ConcurrentWriter
from tallystick.services.books.projection.table_generations import (
    generation_state,
    initialize_books,
)
from tallystick.services.books.read_snapshot import ReadSnapshot
from tallystick.services.books.tables import CHUNK_ENTRIES
from tests.books.ledgers import ALDER, BIRCH, CENTRAL, Town, everyday, filled_books
from tests.sim.crypto import spend_public


def account_row(look: ReadSnapshot, account: bytes) -> dict[str, object]:
    table = look.tables.accounts
    row = look.connection.execute(select(table).where(table.c.account == account)).one()
    return dict(row._mapping)


def spenders_of(look: ReadSnapshot, account: bytes) -> set[bytes]:
    """Return the addresses that can spend from the account with a single signature."""
    keys, accounts = look.tables.keys, look.tables.accounts
    found = select(keys.c.address).join_from(keys, accounts, keys.c.account == accounts.c.number)
    return set(look.connection.scalars(found.where(accounts.c.account == account)))


async def test_an_account_that_was_named_too_early_is_known_once_it_is_opened(
    database: Database,
) -> None:
    future = everyday().alice.account  # account ids are deterministic
    town = Town()
    root = town.root(ALDER)
    town.seal(town.issues(root, 10_00), town.pays(root, future, 1_00))
    books = await filled_books(database, town)
    assert (await books.ask(account_row, future))["participant"] is None
    known = len(town.blocks)
    alice = town.open(ALDER)
    town.seal(town.pays(root, alice, 1_00))
    await database.write(BlockWriter().write, town.blocks[known:])
    row = await books.ask(account_row, future)
    assert alice.account == future
    assert (row["participant"], row["serial"], row["tier"]) == (ALDER, 1, 2)
    assert row["opened"] == (known + 1) << 20


async def test_an_account_is_found_by_the_address_of_its_key(database: Database) -> None:
    town = Town()
    alice, bob = town.open(ALDER), town.open(BIRCH)
    town.seal(town.opens(ALDER, alice.key))  # a second account with her key
    town.seal(town.replaces_keys(bob, alice.key))
    books = await filled_books(database, town)
    hers, his = (address_of(spend_public(each.key)) for each in (alice, bob))
    assert (await books.ask(account_row, alice.account))["address"] == hers
    assert (await books.ask(account_row, bob.account))["address"] == his
    again = account_id(town.ledger.chain, ALDER, 2)
    assert (await books.ask(account_row, again))["address"] == again
    for account in (alice.account, bob.account, again):
        assert await books.ask(spenders_of, account) == {hers}


def test_an_address_is_the_one_that_wallets_show() -> None:
    one = bytes.fromhex("0279be667ef9dcbbac55a06295ce870b07029bfcdb2dce28d959f2815b16f81798")
    assert address_of(one).hex() == "7e5f4552091a69125d5dfcb7b8c2659029395bdf"


async def test_invented_codes_share_one_entry_each_account(database: Database) -> None:
    town = Town()
    alice, bob = town.open(ALDER), town.open(BIRCH)
    town.seal(*(town.pays(alice, bob, 1, code) for code in ("XYZ", "XYX", "XYZ")))

    def found(look: ReadSnapshot) -> tuple[list[int], list[str]]:
        entries, payments, assets = look.tables.entries, look.tables.payments, look.tables.assets
        named = select(assets.c.code).join_from(
            payments, assets, payments.c.asset == assets.c.number
        )
        return (
            list(look.connection.scalars(select(entries.c.asset))),
            list(look.connection.scalars(named.order_by(payments.c.position))),
        )

    books = await filled_books(database, town)
    assert await books.ask(found) == ([0, 0, 0], ["XYZ", "XYX", "XYZ"])


async def test_each_stretch_of_entries_has_its_lowest_balance(database: Database) -> None:
    town = Town()
    root, alice = town.root(CENTRAL), town.open(ALDER)
    for amount in (5_00, 3_00):
        town.seal(
            town.issues(root, 10_000_00), *(town.pays(root, alice, amount) for _ in range(600))
        )
    books = await filled_books(database, town)

    def compared(look: ReadSnapshot) -> int:
        entries, stretches = look.tables.entries, look.tables.stretches
        balances = select(entries.c.balance_minor, entries.c.position).order_by(entries.c.position)
        for row in look.connection.execute(select(stretches)):
            its = balances.where(entries.c.account == row.account, entries.c.asset == row.asset)
            lines = [tuple(each) for each in look.connection.execute(its.limit(CHUNK_ENTRIES))]
            assert lines[-1][1] == row.position
            assert min(lines) == (row.lowest_minor, row.lowest_at)
        return len(look.connection.execute(select(stretches)).all())

    assert await books.ask(compared) == 2


async def test_two_writers_never_write_one_block_twice(database: Database) -> None:
    town = everyday().town
    await database.write(initialize_books, town.genesis)
    first, second = BlockWriter(), BlockWriter()
    await database.write(first.write, town.blocks[:3])
    with pytest.raises(ConcurrentWriter) as stopped:
        await database.write(second.write, town.blocks[:3])
    assert stopped.value.height == 3
    await database.write(second.write, town.blocks[3:6])
    with pytest.raises(ConcurrentWriter):
        await database.write(first.write, town.blocks[3:])
    await database.write(first.write, town.blocks[6:])


async def test_a_writer_whose_transaction_was_lost_writes_the_same_blocks_again(
    database: Database,
) -> None:
    town = everyday().town
    await database.write(initialize_books, town.genesis)
    writer = BlockWriter()

    def lost(connection: Connection) -> None:
        writer.write(connection, town.blocks[4:8])
        raise ConnectionResetError

    await database.write(writer.write, town.blocks[:4])
    with pytest.raises((ConnectionResetError, OperationalError)):
        await database.write(lost)
    await database.write(writer.write, town.blocks[4:])
    found = await database.write(generation_state)
    assert found is not None
    assert found.height == len(town.blocks)


async def test_books_of_another_network_are_refused(database: Database) -> None:
    genesis = Town().genesis
    await database.write(initialize_books, genesis)
    await database.write(initialize_books, genesis)
    with pytest.raises(OperationalError, match="another network"):
        await database.write(initialize_books, replace(genesis, name="another town"))
