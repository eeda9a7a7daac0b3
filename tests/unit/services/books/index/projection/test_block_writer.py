"""Certified blocks are written as rows, and every balance matches the ledger's at every height."""

import pytest
from sqlalchemy import select

from tallystick.contracts.protocol_levels import LEVELS
from tallystick.services.database.cursor import last_block_position
from tallystick.services.database.read_snapshot import ReadSnapshot
from tallystick.services.sql.connections import Database
from tests.books.ledgers import build_random_ledger, load_books


def query_balances(snapshot: ReadSnapshot, height: int) -> dict[tuple[bytes, str], int]:
    """Return the balance of every account and asset as of `height`."""
    tables = snapshot.tables
    entries, accounts, assets = tables.entries, tables.accounts, tables.assets
    rows = snapshot.connection.execute(
        select(accounts.c.account, assets.c.code, entries.c.balance_minor)
        .join_from(entries, accounts, entries.c.account == accounts.c.number)
        .join(assets, entries.c.asset == assets.c.number)
        .where(entries.c.position <= last_block_position(height), assets.c.exponent.is_not(None))
        .order_by(entries.c.position, entries.c.side)
    )
    return {(account, code): balance_minor for account, code, balance_minor in rows}


@pytest.mark.parametrize("level", LEVELS)
async def test_indexed_balances_match_ledger_at_every_height(
    database: Database, level: int
) -> None:
    ledger = build_random_ledger(level, blocks=12, payments=12, customer_count=6, level=level)
    books = await load_books(database, ledger)
    expected: dict[tuple[bytes, str], int] = {}
    for height, changed in enumerate(ledger.changed, start=1):
        for account, content in changed.items():
            expected |= {(account, code): amount for code, amount in content.balances}
        indexed = await books.run_query(query_balances, height)
        assert {key: amount for key, amount in indexed.items() if amount} == {
            key: amount for key, amount in expected.items() if amount
        }
    assert expected
