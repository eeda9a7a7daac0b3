"""The SQL views for analysts match the ledger's state, and an analyst's role can read nothing
else.
"""

import re
from pathlib import Path

import pytest
from sqlalchemy import Connection, text

from tallystick.services.books.database import Database, open_database
from tallystick.services.books.projection.table_generations import initialize_books
from tallystick.services.books.rebuild import rebuild
from tests.books.ledgers import Everyday, everyday, filled_books
from tests.books.postgres import Server

PAGE = Path(__file__).resolve().parents[5] / "docs/reference/sql-views.md"


def rows(connection: Connection, statement: str) -> list[tuple[object, ...]]:
    return [tuple(row) for row in connection.execute(text(statement))]


@pytest.fixture(scope="module")
def town() -> Everyday:
    return everyday()


async def test_the_reference_lists_every_column_and_its_query_runs(
    database: Database, town: Everyday
) -> None:
    def columns(connection: Connection, view: str) -> list[str]:
        return list(connection.execute(text(f"SELECT * FROM {view} LIMIT 0")).keys())

    await filled_books(database, town.town)
    page = PAGE.read_text("utf-8")
    sections = re.findall(r"^### `(v1_\w+)`\n([^#]*)", page, re.MULTILINE)
    assert len(sections) == 6
    for view, section in sections:
        assert re.findall(r"^\| `(\w+)`", section, re.MULTILINE) == await database.read(
            columns, view
        )
    (query,) = re.findall(r"^SELECT [^;]*", page, re.MULTILINE)
    assert await database.read(rows, query.replace("01-06", "01-07").replace("01-05", "01-06"))


async def test_balances_are_those_of_the_ledger(database: Database, town: Everyday) -> None:
    await filled_books(database, town.town)
    found = await database.read(rows, "SELECT account, asset, balance_minor FROM v1_balances")
    assert found
    for account, code, balance_minor in found:
        held = town.town.ledger.account(bytes.fromhex(str(account)))
        assert held is not None
        assert held.balance(str(code)) == balance_minor


async def test_a_payment_is_one_row_that_people_can_read(
    database: Database, town: Everyday
) -> None:
    await filled_books(database, town.town)
    height, index = town.places["SETTLED"]
    found = await database.read(
        rows,
        "SELECT time, kind, payer, payer_bank, payee, payee_bank, asset, amount_minor, exponent, status, reason"
        f" FROM v1_payments WHERE height = {height} AND index_in_block = {index}",
    )
    bob, alice = (f"{holder.account.hex()}" for holder in (town.bob, town.alice))
    assert found == [
        ("2026-01-06T08:00:07.000Z", "Transfer", bob, "Birch & Sons <Bank>", alice, "Alder Bank", "USD", 100_00, 2, "SETTLED", None)
    ]  # fmt: skip
    refused = "SELECT DISTINCT reason FROM v1_payments WHERE status <> 'SETTLED'"
    codes = {str(code) for (code,) in await database.read(rows, refused)}
    assert codes == town.places.keys() - {"SETTLED"}


async def test_entries_add_up_to_the_balance(database: Database, town: Everyday) -> None:
    await filled_books(database, town.town)
    account = town.alice.account.hex()
    moved, last = (
        await database.read(
            rows,
            "SELECT sum(moved_minor), (SELECT balance_minor FROM v1_balances WHERE account = e.account AND asset = 'USD')"
            f" FROM v1_entries e WHERE account = '{account}' AND asset = 'USD' GROUP BY account",
        )
    )[0]
    assert moved == last == town.town.balance(town.alice)


async def test_an_analyst_reads_the_views_and_nothing_else_also_after_a_rebuild(
    server: Server, town: Everyday
) -> None:
    url = server.new_database()
    database = open_database(url)
    await filled_books(database, town.town)
    server.sql("CREATE ROLE analyst LOGIN")
    await database.write(initialize_books, town.town.genesis)  # simulate a restart
    analyst = open_database(url.replace("postgres@", "analyst@"))
    count = await analyst.read(rows, "SELECT count(*) FROM v1_payments")
    assert count != [(0,)]
    await rebuild(database, town.town.genesis, lambda height, goal: None, left_s=0)
    assert await analyst.read(rows, "SELECT count(*) FROM v1_payments") == count
    for table in ("payments_2", "records", "webhooks"):
        with pytest.raises(Exception, match="lacks the required privileges"):
            await analyst.read(rows, f"SELECT count(*) FROM {table}")
    await analyst.close()
    await database.close()
