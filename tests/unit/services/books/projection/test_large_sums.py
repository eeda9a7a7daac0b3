"""Totals do not overflow at 2**63. They can exceed the largest amount because the same money moves
repeatedly.
"""

from msgspec.structs import replace

from tallystick.network.wire.bounds import AMOUNT_MINOR_MAX
from tallystick.services.books.database import Database
from tallystick.services.books.queries import flows, statement, throughput
from tallystick.services.books.visibility import Viewer
from tests.books.ledgers import ALDER, BIRCH, START_MS, Town, filled_books, town_genesis

SUPERVISOR = Viewer("supervisor", everything=True)
LARGE_MINOR = 9 * 10**18


def rich_town() -> Town:
    """Return a ledger on which nearly the maximum supply of an asset moves between two banks three
    times.
    """
    genesis = town_genesis()
    assets = tuple(replace(each, supply_cap_minor=AMOUNT_MINOR_MAX) for each in genesis.assets)
    rules = tuple(replace(each, limit_minor=AMOUNT_MINOR_MAX) for each in genesis.rules)
    town = Town(replace(genesis, assets=assets, rules=rules))
    alder, birch = town.root(ALDER), town.root(BIRCH)
    town.seal(town.issues(alder, LARGE_MINOR, "JPY"))
    for payer, payee in ((alder, birch), (birch, alder), (alder, birch)):
        town.now_ms += 26 * 3_600_000  # the 24-hour limit allows only one such payment
        (outcome,) = town.seal(town.pays(payer, payee, LARGE_MINOR, "JPY"))
        assert outcome.status == 1
    return town


async def test_what_banks_paid_within_days_is_added_up_whole(database: Database) -> None:
    town = rich_town()
    books = await filled_books(database, town)
    end_ms = town.now_ms + 1
    quarters = await books.ask(throughput, SUPERVISOR, "JPY", START_MS, end_ms)
    assert sum(each.settled_minor for each in quarters) == 3 * LARGE_MINOR
    by_bank = {each.participant: each for each in await books.ask(flows, SUPERVISOR, START_MS, end_ms)}  # fmt: skip
    assert by_bank[ALDER].out_minor == by_bank[BIRCH].in_minor == 2 * LARGE_MINOR


async def test_a_statement_says_how_much_went_out_in_all(database: Database) -> None:
    town = rich_town()
    books = await filled_books(database, town)
    account = town.root(ALDER).account
    (totals,) = await books.ask(statement, SUPERVISOR, account, 1, len(town.blocks))
    assert (totals.in_minor, totals.out_minor, totals.closing_minor) == (2 * LARGE_MINOR, 2 * LARGE_MINOR, 0)  # fmt: skip
