"""A confirmed upgrade leaves no migration for later."""

from contextlib import closing

from tallystick.deploy.upgrade.confirmation import confirm_upgrade
from tallystick.deploy.upgrade.consequences import UpgradePlan
from tallystick.services.database import online_migration
from tallystick.services.database.read_snapshot import Books
from tallystick.services.database.upgrade_confirmation import is_confirmation_due
from tallystick.services.database.wide_numbers import has_narrow_numbers
from tallystick.services.sql.connections import open_database
from tests.books.keys import create_vault
from tests.books.ledgers import FakeLedger
from tests.books.postgres import server
from tests.books.released_schemas import HEADS_OF_0_5, add_answered_message, create_schema

__all__ = ["server"]


async def test_large_tables_of_0_5_0_get_wide_message_numbers(server, tmp_path, monkeypatch):
    monkeypatch.setattr(online_migration, "LARGE_TABLE_BYTES", 0)
    database = open_database(server.create_database())
    try:
        await database.write(create_schema, HEADS_OF_0_5)
        await database.write(add_answered_message)
        assert await database.write(is_confirmation_due)
        assert await database.write(has_narrow_numbers)
        with closing(create_vault(tmp_path)) as vault:
            books = Books(database, FakeLedger().genesis, vault=vault)
            await confirm_upgrade(books, UpgradePlan([], [], [], tmp_path))
        assert not await database.write(has_narrow_numbers)
        assert not await database.write(is_confirmation_due)
    finally:
        await database.close()
