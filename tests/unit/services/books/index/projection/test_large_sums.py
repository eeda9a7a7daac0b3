"""Totals do not overflow at 2**63. They can exceed the largest amount because the same money moves
repeatedly.
"""

from msgspec.structs import replace

from tallystick.network.wire.bounds import AMOUNT_MINOR_MAX
from tallystick.services.database.queries.bank_totals import list_bank_flows, list_throughput
from tallystick.services.database.queries.statements import fetch_statement_totals
from tallystick.services.database.visibility import Viewer
from tallystick.services.sql.connections import Database
from tests.books.ledgers import ALDER, BIRCH, START_MS, FakeLedger, load_books, make_test_genesis

SUPERVISOR = Viewer("supervisor", everything=True)
LARGE_MINOR = 9 * 10**18


def make_large_supply_ledger() -> FakeLedger:
    """Return a ledger on which nearly the maximum supply of an asset moves between two banks three
    times.
    """
    genesis = make_test_genesis()
    assets = tuple(replace(asset, supply_cap_minor=AMOUNT_MINOR_MAX) for asset in genesis.assets)
    rules = tuple(replace(rule, limit_minor=AMOUNT_MINOR_MAX) for rule in genesis.rules)
    ledger = FakeLedger(replace(genesis, assets=assets, rules=rules))
    alder, birch = ledger.get_root_holder(ALDER), ledger.get_root_holder(BIRCH)
    ledger.seal(ledger.make_issue(alder, LARGE_MINOR, "JPY"))
    for payer, payee in ((alder, birch), (birch, alder), (alder, birch)):
        ledger.now_ms += 26 * 3_600_000  # the 24-hour limit allows only one such payment
        (outcome,) = ledger.seal(ledger.make_transfer(payer, payee, LARGE_MINOR, "JPY"))
        assert outcome.status == 1
    return ledger


async def test_bank_totals_exceed_int64_without_overflow(database: Database) -> None:
    ledger = make_large_supply_ledger()
    books = await load_books(database, ledger)
    end_ms = ledger.now_ms + 1
    quarters = await books.run_query(list_throughput, SUPERVISOR, "JPY", START_MS, end_ms)
    assert sum(quarter.settled_minor for quarter in quarters) == 3 * LARGE_MINOR
    by_bank = {
        flow.participant: flow
        for flow in await books.run_query(list_bank_flows, SUPERVISOR, START_MS, end_ms)
    }
    assert by_bank[ALDER].out_minor == by_bank[BIRCH].in_minor == 2 * LARGE_MINOR


async def test_statement_totals_exceed_int64_without_overflow(database: Database) -> None:
    ledger = make_large_supply_ledger()
    books = await load_books(database, ledger)
    account = ledger.get_root_holder(ALDER).account
    (totals,) = await books.run_query(
        fetch_statement_totals, SUPERVISOR, account, 1, len(ledger.blocks)
    )
    assert (totals.in_minor, totals.out_minor, totals.closing_minor) == (
        2 * LARGE_MINOR,
        2 * LARGE_MINOR,
        0,
    )
