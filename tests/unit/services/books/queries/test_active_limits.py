"""The books service immediately reflects changes to limits, tiers and assets on the ledger."""

from sqlalchemy import Connection, select

from tallystick.network.proofs.governance_records import in_force, latest, replaced
from tallystick.network.wire.digest import ZERO
from tallystick.network.wire.transactions import NewAsset, NewLimit, NewTier
from tallystick.services.books.database import Database
from tallystick.services.books.projection.block_writer import BlockWriter
from tallystick.services.books.projection.table_generations import create_generation
from tallystick.services.books.queries import accounts_of, asset_codes, current_limits, usage
from tallystick.services.books.tables import tables_of
from tallystick.services.books.visibility import Viewer
from tests.books.ledgers import ALDER, BIRCH, CENTRAL, Holder, Town, filled_books

SUPERVISOR = Viewer("supervisor", everything=True)


def changed_town() -> tuple[Town, Holder]:
    """Return a ledger on which Alice tries to pay in GBP before it exists, then gets GBP, a higher
    tier and a new limit.
    """
    town = Town()
    alice, bob = town.open(ALDER), town.open(BIRCH)
    town.raise_level()
    town.seal(town.issues(alice, 900_00), town.pays(alice, bob, 1_00, "GBP"))
    now = latest(town.limits())[1, "USD", 3]
    pounds = tuple(NewLimit(rule, "GBP", 3, 50_00, 0, ZERO) for rule in (1, 4))
    wish = town.changes(
        assets=(NewAsset("GBP", CENTRAL, 10**9),),
        limits=(pounds[0], NewLimit(1, "USD", 3, 70_00, 0, replaced(now)), pounds[1]),
        tiers=(NewTier(alice.account, 3, ZERO),),
    )
    outcomes = town.seal(wish, town.issues(alice, 80_00, "GBP"))
    assert [each.status for each in outcomes] == [1, 1]
    paid = town.seal(town.pays(alice, bob, 30_00, "GBP"), town.pays(alice, bob, 71_00))
    assert [each.reason for each in paid] == [0, 120]
    return town, alice


async def test_limits_tiers_and_assets_are_those_of_the_ledger(database: Database) -> None:
    town, alice = changed_town()
    books = await filled_books(database, town)
    ledger = town.ledger
    assert set(await books.ask(current_limits)) == set(in_force(town.limits(), ledger.height + 1))
    assert await books.ask(asset_codes) == ("CHF", "EUR", "GBP", "JPY", "USD")
    used = {each.asset.code: each for each in await books.ask(usage, SUPERVISOR, alice.account)}
    assert (used["USD"].cap_minor, used["USD"].headroom_minor) == (70_00, 70_00)
    assert (used["GBP"].asset.exponent, used["GBP"].headroom_minor) == (2, 20_00)
    known = await books.ask(accounts_of, SUPERVISOR, ALDER)
    assert {each.account: each.tier for each in known}[alice.account] == 3


async def test_many_blocks_at_once_give_the_same_rows_as_one_by_one(database: Database) -> None:
    town, _ = changed_town()
    await filled_books(database, town)
    await database.write(create_generation, town.genesis, 2, "filling")
    writer = BlockWriter(2)
    for block in town.blocks:
        await database.write(writer.write, [block])

    def rows(connection: Connection) -> list[list[tuple[object, ...]]]:
        entries = [tables_of(generation).entries for generation in (1, 2)]
        ordered = [select(each).order_by(each.c.position, each.c.side) for each in entries]
        return [[tuple(row) for row in connection.execute(each)] for each in ordered]

    together, one_by_one = await database.read(rows)
    assert together == one_by_one
