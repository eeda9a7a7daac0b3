"""Indexing of the valid and invalid accounts, codes and addresses in payments, and which writer may
write.
"""

import pytest
from msgspec.structs import replace
from sqlalchemy import Connection, select

from tallystick.common.errors import OperationalError
from tallystick.network.wire.genesis import account_id
from tallystick.services.books.index.projection.block_writer import BlockWriter, ConcurrentWriter
from tallystick.services.database.generations.address_index import derive_address
from tallystick.services.database.generations.table_generations import (
    initialize_books,
    read_generation_state,
)
from tallystick.services.database.read_snapshot import ReadSnapshot
from tallystick.services.database.tables.ledger import CHUNK_ENTRIES
from tallystick.services.sql.connections import Database
from tests.books.ledgers import (
    ALDER,
    BIRCH,
    CENTRAL,
    FakeLedger,
    build_everyday_scenario,
    load_books,
)
from tests.sim.crypto import derive_spend_public_key


def query_account_row(snapshot: ReadSnapshot, account: bytes) -> dict[str, object]:
    table = snapshot.tables.accounts
    row = snapshot.connection.execute(select(table).where(table.c.account == account)).one()
    return dict(row._mapping)


def query_spenders(snapshot: ReadSnapshot, account: bytes) -> set[bytes]:
    """Return the addresses that can spend from the account with a single signature."""
    keys, accounts = snapshot.tables.keys, snapshot.tables.accounts
    query = select(keys.c.address).join_from(keys, accounts, keys.c.account == accounts.c.number)
    return set(snapshot.connection.scalars(query.where(accounts.c.account == account)))


async def test_account_referenced_before_opening_is_updated_when_opened(
    database: Database,
) -> None:
    future_account = build_everyday_scenario().alice.account  # account ids are deterministic
    ledger = FakeLedger()
    root = ledger.get_root_holder(ALDER)
    ledger.seal(ledger.make_issue(root, 10_00), ledger.make_transfer(root, future_account, 1_00))
    books = await load_books(database, ledger)
    assert (await books.run_query(query_account_row, future_account))["participant"] is None
    indexed_count = len(ledger.blocks)
    alice = ledger.open(ALDER)
    ledger.seal(ledger.make_transfer(root, alice, 1_00))
    await database.write(BlockWriter().write, ledger.blocks[indexed_count:])
    row = await books.run_query(query_account_row, future_account)
    assert alice.account == future_account
    assert (row["participant"], row["serial"], row["tier"]) == (ALDER, 1, 2)
    assert row["opened"] == (indexed_count + 1) << 20


async def test_account_is_found_by_key_address(database: Database) -> None:
    ledger = FakeLedger()
    alice, bob = ledger.open(ALDER), ledger.open(BIRCH)
    ledger.seal(ledger.make_open_account(ALDER, alice.key))  # a second account with her key
    ledger.seal(ledger.make_key_replacement(bob, alice.key))
    books = await load_books(database, ledger)
    alice_address, bob_address = (
        derive_address(derive_spend_public_key(holder.key)) for holder in (alice, bob)
    )
    assert (await books.run_query(query_account_row, alice.account))["address"] == alice_address
    assert (await books.run_query(query_account_row, bob.account))["address"] == bob_address
    second_account = account_id(ledger.ledger.chain, ALDER, 2)
    assert (await books.run_query(query_account_row, second_account))["address"] == second_account
    for account in (alice.account, bob.account, second_account):
        assert await books.run_query(query_spenders, account) == {alice_address}


def test_address_matches_ethereum_derivation() -> None:
    public_key = bytes.fromhex("0279be667ef9dcbbac55a06295ce870b07029bfcdb2dce28d959f2815b16f81798")
    assert derive_address(public_key).hex() == "7e5f4552091a69125d5dfcb7b8c2659029395bdf"


async def test_entries_with_unknown_asset_codes_share_one_placeholder_asset(
    database: Database,
) -> None:
    ledger = FakeLedger()
    alice, bob = ledger.open(ALDER), ledger.open(BIRCH)
    ledger.seal(*(ledger.make_transfer(alice, bob, 1, code) for code in ("XYZ", "XYX", "XYZ")))

    def query_assets(snapshot: ReadSnapshot) -> tuple[list[int], list[str]]:
        entries, payments, assets = (
            snapshot.tables.entries,
            snapshot.tables.payments,
            snapshot.tables.assets,
        )
        codes_query = select(assets.c.code).join_from(
            payments, assets, payments.c.asset == assets.c.number
        )
        return (
            list(snapshot.connection.scalars(select(entries.c.asset))),
            list(snapshot.connection.scalars(codes_query.order_by(payments.c.position))),
        )

    books = await load_books(database, ledger)
    assert await books.run_query(query_assets) == ([0, 0, 0], ["XYZ", "XYX", "XYZ"])


async def test_each_entry_chunk_records_lowest_balance(database: Database) -> None:
    ledger = FakeLedger()
    root, alice = ledger.get_root_holder(CENTRAL), ledger.open(ALDER)
    for amount in (5_00, 3_00):
        ledger.seal(
            ledger.make_issue(root, 10_000_00),
            *(ledger.make_transfer(root, alice, amount) for _ in range(600)),
        )
    books = await load_books(database, ledger)

    def check_chunks(snapshot: ReadSnapshot) -> int:
        entries, chunks = snapshot.tables.entries, snapshot.tables.stretches
        balances = select(entries.c.balance_minor, entries.c.position).order_by(entries.c.position)
        for row in snapshot.connection.execute(select(chunks)):
            account_balances = balances.where(
                entries.c.account == row.account, entries.c.asset == row.asset
            )
            lines = [
                tuple(entry)
                for entry in snapshot.connection.execute(account_balances.limit(CHUNK_ENTRIES))
            ]
            assert lines[-1][1] == row.position
            assert min(lines) == (row.lowest_minor, row.lowest_at)
        return len(snapshot.connection.execute(select(chunks)).all())

    assert await books.run_query(check_chunks) == 2


async def test_concurrent_writers_never_write_block_twice(database: Database) -> None:
    ledger = build_everyday_scenario().fake_ledger
    await database.write(initialize_books, ledger.genesis)
    first, second = BlockWriter(), BlockWriter()
    await database.write(first.write, ledger.blocks[:3])
    with pytest.raises(ConcurrentWriter) as exc_info:
        await database.write(second.write, ledger.blocks[:3])
    assert exc_info.value.height == 3
    await database.write(second.write, ledger.blocks[3:6])
    with pytest.raises(ConcurrentWriter):
        await database.write(first.write, ledger.blocks[3:])
    await database.write(first.write, ledger.blocks[6:])


async def test_writer_rewrites_blocks_after_lost_transaction(
    database: Database,
) -> None:
    ledger = build_everyday_scenario().fake_ledger
    await database.write(initialize_books, ledger.genesis)
    writer = BlockWriter()

    def write_then_fail(connection: Connection) -> None:
        writer.write(connection, ledger.blocks[4:8])
        raise ConnectionResetError

    await database.write(writer.write, ledger.blocks[:4])
    with pytest.raises((ConnectionResetError, OperationalError)):
        await database.write(write_then_fail)
    await database.write(writer.write, ledger.blocks[4:])
    state = await database.write(read_generation_state)
    assert state is not None
    assert state.height == len(ledger.blocks)


async def test_database_of_another_network_is_refused(database: Database) -> None:
    genesis = FakeLedger().genesis
    await database.write(initialize_books, genesis)
    await database.write(initialize_books, genesis)
    with pytest.raises(OperationalError, match="another network"):
        await database.write(initialize_books, replace(genesis, name="another town"))
