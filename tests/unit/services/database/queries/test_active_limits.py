"""The books service immediately reflects changes to limits, tiers and assets on the ledger."""

from sqlalchemy import Connection, select

from tallystick.network.proofs.governance_records import (
    latest_limits,
    limits_in_force,
    setting_digest,
)
from tallystick.network.wire.digest import ZERO
from tallystick.network.wire.transactions import NewAsset, NewLimit, NewTier
from tallystick.services.books.index.projection.block_writer import BlockWriter
from tallystick.services.database.generations.table_generations import create_generation
from tallystick.services.database.queries.account_lookup import get_limit_usage, list_accounts
from tallystick.services.database.queries.active_limits import get_current_limits, list_asset_codes
from tallystick.services.database.tables.ledger import define_generation_tables
from tallystick.services.database.visibility import Viewer
from tallystick.services.sql.connections import Database
from tests.books.ledgers import ALDER, BIRCH, CENTRAL, AccountHolder, FakeLedger, load_books

SUPERVISOR = Viewer("supervisor", everything=True)


def make_changed_ledger() -> tuple[FakeLedger, AccountHolder]:
    """Return a ledger on which Alice tries to pay in GBP before it exists, then gets GBP, a higher
    tier and a new limit.
    """
    ledger = FakeLedger()
    alice, bob = ledger.open(ALDER), ledger.open(BIRCH)
    ledger.seal(ledger.make_issue(alice, 900_00), ledger.make_transfer(alice, bob, 1_00, "GBP"))
    current_limit = latest_limits(ledger.limits())[1, "USD", 3]
    gbp_limits = tuple(NewLimit(rule, "GBP", 3, 50_00, 0, ZERO) for rule in (1, 4))
    change = ledger.changes(
        assets=(NewAsset("GBP", CENTRAL, 10**9),),
        limits=(
            gbp_limits[0],
            NewLimit(1, "USD", 3, 70_00, 0, setting_digest(current_limit)),
            gbp_limits[1],
        ),
        tiers=(NewTier(alice.account, 3, ZERO),),
    )
    outcomes = ledger.seal(change, ledger.make_issue(alice, 80_00, "GBP"))
    assert [outcome.status for outcome in outcomes] == [1, 1]
    payment_outcomes = ledger.seal(
        ledger.make_transfer(alice, bob, 30_00, "GBP"), ledger.make_transfer(alice, bob, 71_00)
    )
    assert [outcome.reason for outcome in payment_outcomes] == [0, 120]
    return ledger, alice


async def test_limits_tiers_and_assets_match_ledger(database: Database) -> None:
    network, alice = make_changed_ledger()
    books = await load_books(database, network)
    ledger = network.ledger
    assert set(await books.run_query(get_current_limits)) == set(
        limits_in_force(network.limits(), ledger.height + 1)
    )
    assert await books.run_query(list_asset_codes) == ("CHF", "EUR", "GBP", "JPY", "USD")
    usage_by_asset = {
        asset_usage.asset.code: asset_usage
        for asset_usage in await books.run_query(get_limit_usage, SUPERVISOR, alice.account)
    }
    assert (usage_by_asset["USD"].cap_minor, usage_by_asset["USD"].headroom_minor) == (70_00, 70_00)
    assert (usage_by_asset["GBP"].asset.exponent, usage_by_asset["GBP"].headroom_minor) == (
        2,
        20_00,
    )
    accounts = await books.run_query(list_accounts, SUPERVISOR, ALDER)
    assert {account.account: account.tier for account in accounts}[alice.account] == 3


async def test_batched_and_single_block_writes_give_same_rows(database: Database) -> None:
    ledger, _ = make_changed_ledger()
    await load_books(database, ledger)
    await database.write(create_generation, ledger.genesis, 2, "filling")
    writer = BlockWriter(2)
    for block in ledger.blocks:
        await database.write(writer.write, [block])

    def read_entries(connection: Connection) -> list[list[tuple[object, ...]]]:
        entries = [define_generation_tables(generation).entries for generation in (1, 2)]
        queries = [select(table).order_by(table.c.position, table.c.side) for table in entries]
        return [[tuple(row) for row in connection.execute(query)] for query in queries]

    batched, one_by_one = await database.read(read_entries)
    assert batched == one_by_one
