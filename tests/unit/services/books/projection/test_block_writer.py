"""Certified blocks are written as rows, and every balance matches the ledger's at every height."""

import pytest
from sqlalchemy import select

from tallystick.services.books.cursor import last_position_in
from tallystick.services.books.database import Database
from tallystick.services.books.read_snapshot import ReadSnapshot
from tests.books.ledgers import filled_books, random_town


def balances_at(look: ReadSnapshot, height: int) -> dict[tuple[bytes, str], int]:
    """Return the balance of every account and asset as of `height`."""
    tables = look.tables
    entries, accounts, assets = tables.entries, tables.accounts, tables.assets
    rows = look.connection.execute(
        select(accounts.c.account, assets.c.code, entries.c.balance_minor)
        .join_from(entries, accounts, entries.c.account == accounts.c.number)
        .join(assets, entries.c.asset == assets.c.number)
        .where(entries.c.position <= last_position_in(height), assets.c.exponent.is_not(None))
        .order_by(entries.c.position, entries.c.side)
    )
    return {(account, code): balance_minor for account, code, balance_minor in rows}


@pytest.mark.parametrize("seed", range(3))
async def test_rows_give_the_balances_of_the_contracts_at_every_height(
    database: Database, seed: int
) -> None:
    town = random_town(seed, blocks=12, payments=12, customers=6)
    books = await filled_books(database, town)
    held: dict[tuple[bytes, str], int] = {}
    for height, changed in enumerate(town.changed, start=1):
        for account, content in changed.items():
            held |= {(account, code): amount for code, amount in content.balances}
        found = await books.ask(balances_at, height)
        assert {key: amount for key, amount in found.items() if amount} == {
            key: amount for key, amount in held.items() if amount
        }
    assert held
