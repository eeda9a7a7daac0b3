"""The SQL views for analysts match the ledger's state, and an analyst's role can read nothing
else.
"""

import re
from pathlib import Path

import pytest
from sqlalchemy import Connection, text

from tallystick.services.books.index.rebuild import rebuild_tables
from tallystick.services.database.generations.table_generations import initialize_books
from tallystick.services.sql.connections import Database, open_database
from tests.books.ledgers import EverydayScenario, build_everyday_scenario, load_books
from tests.books.postgres import Server

PAGE = Path(__file__).resolve().parents[5] / "docs/reference/audit-tables.md"


def fetch_rows(connection: Connection, statement: str) -> list[tuple[object, ...]]:
    return [tuple(row) for row in connection.execute(text(statement))]


@pytest.fixture(scope="module")
def scenario() -> EverydayScenario:
    return build_everyday_scenario()


async def test_reference_lists_all_columns_and_example_runs(
    database: Database, scenario: EverydayScenario
) -> None:
    def list_columns(connection: Connection, view: str) -> list[str]:
        return list(connection.execute(text(f"SELECT * FROM {view} LIMIT 0")).keys())

    await load_books(database, scenario.fake_ledger)
    page = PAGE.read_text("utf-8")
    sections = re.findall(r"^### `(v1_\w+)`\n\nColumns: ([^.]*)", page, re.MULTILINE)
    assert len(sections) == 6
    for view, section in sections:
        assert re.findall(r"`(\w+)`", section) == await database.read(list_columns, view)
    (query,) = re.findall(r"^SELECT [^;]*", page, re.MULTILINE)
    assert await database.read(
        fetch_rows, query.replace("01-06", "01-07").replace("01-05", "01-06")
    )


async def test_balances_view_matches_ledger(database: Database, scenario: EverydayScenario) -> None:
    await load_books(database, scenario.fake_ledger)
    balance_rows = await database.read(
        fetch_rows, "SELECT account, asset, balance_minor FROM v1_balances"
    )
    assert balance_rows
    for account, code, balance_minor in balance_rows:
        ledger_account = scenario.fake_ledger.ledger.account(bytes.fromhex(str(account)))
        assert ledger_account is not None
        assert ledger_account.balance(str(code)) == balance_minor


async def test_payments_view_has_one_readable_row_per_payment(
    database: Database, scenario: EverydayScenario
) -> None:
    await load_books(database, scenario.fake_ledger)
    height, index = scenario.places["SETTLED"]
    payment_rows = await database.read(
        fetch_rows,
        "SELECT time, kind, payer, payer_bank, payee, payee_bank, asset, amount_minor, exponent, status, reason"
        f" FROM v1_payments WHERE height = {height} AND index_in_block = {index}",
    )
    bob, alice = (f"{holder.account.hex()}" for holder in (scenario.bob, scenario.alice))
    assert payment_rows == [
        (
            "2026-01-06T08:00:07.000Z",
            "Transfer",
            bob,
            "Birch & Sons <Bank>",
            alice,
            "Alder Bank",
            "USD",
            100_00,
            2,
            "SETTLED",
            None,
        )
    ]
    reasons_query = "SELECT DISTINCT reason FROM v1_payments WHERE status <> 'SETTLED'"
    codes = {str(code) for (code,) in await database.read(fetch_rows, reasons_query)}
    assert codes == scenario.places.keys() - {"SETTLED"}


async def test_entries_sum_to_balance(database: Database, scenario: EverydayScenario) -> None:
    await load_books(database, scenario.fake_ledger)
    account = scenario.alice.account.hex()
    total_minor, balance_minor = (
        await database.read(
            fetch_rows,
            "SELECT sum(moved_minor), (SELECT balance_minor FROM v1_balances WHERE account = e.account AND asset = 'USD')"
            f" FROM v1_entries e WHERE account = '{account}' AND asset = 'USD' GROUP BY account",
        )
    )[0]
    assert total_minor == balance_minor == scenario.fake_ledger.balance(scenario.alice)


async def test_analyst_can_read_only_views_even_after_rebuild(
    server: Server, scenario: EverydayScenario
) -> None:
    url = server.create_database()
    database = open_database(url)
    await load_books(database, scenario.fake_ledger)
    server.sql("CREATE ROLE analyst LOGIN")
    await database.write(initialize_books, scenario.fake_ledger.genesis)  # simulate a restart
    analyst = open_database(url.replace("postgres@", "analyst@"))
    count = await analyst.read(fetch_rows, "SELECT count(*) FROM v1_payments")
    assert count != [(0,)]
    await rebuild_tables(
        database, scenario.fake_ledger.genesis, lambda height, goal: None, grace_s=0
    )
    assert await analyst.read(fetch_rows, "SELECT count(*) FROM v1_payments") == count
    for table in ("payments_2", "records", "webhooks"):
        with pytest.raises(Exception, match="lacks the required privileges"):
            await analyst.read(fetch_rows, f"SELECT count(*) FROM {table}")
    await analyst.close()
    await database.close()
