"""Migrations keep the store's schema up to date, and user data survives an interrupted
migration.
"""

import asyncio
from contextlib import closing
from importlib import import_module
from pathlib import Path
from pkgutil import iter_modules
from shutil import copytree
from types import SimpleNamespace

import pytest
from alembic import command
from alembic.autogenerate import compare_metadata
from alembic.config import Config
from alembic.runtime.migration import MigrationContext
from alembic.script import ScriptDirectory
from sqlalchemy import insert, inspect, select

from localnet.waiting import TIMEOUT_S
from tallystick.common.errors import OperationalError
from tallystick.services.books.backup.key_reconciliation import prepare_databases
from tallystick.services.database import migration_runner, migrations, online_migration, tables
from tallystick.services.database.migration_runner import (
    VERSION_TABLE,
    check_migration_allowed,
    migrate,
)
from tallystick.services.database.read_snapshot import Books
from tallystick.services.database.store import notes
from tallystick.services.database.tables.gateway import MESSAGES
from tallystick.services.database.tables.user_data import NOTES, STORE_METADATA
from tallystick.services.database.visibility import Viewer
from tallystick.services.personal_data.payee_directory import PAYEES
from tallystick.services.personal_data.vault import open_vault
from tallystick.services.sql.connections import open_database
from tallystick.services.sql.postgres_hosts import connect
from tests.books.ledgers import build_random_ledger

NOTE = {"account": bytes(20), "people": b"p", "sealed": b"asked twice", "written_ms": 1}


async def test_migrations_match_table_definitions(database):
    for module in iter_modules(tables.__path__):
        import_module(f"{tables.__name__}.{module.name}")

    def diff_schema(connection):
        context = MigrationContext.configure(connection, opts={"version_table": VERSION_TABLE})
        return compare_metadata(context, STORE_METADATA)

    await database.write(migrate)
    assert PAYEES.metadata is STORE_METADATA
    assert await database.read(diff_schema) == []


async def test_released_store_is_upgraded_with_its_messages(database):
    released_heads = ("erasures", "sanctions_screening", "iso_legacy_orders", "passed1", "payees")
    row = {"file": 1, "key": bytes(32), "name": "pacs.008.001.08", "state": 1, "came_ms": 1}

    def create_released_store(connection):
        config = Config()
        config.set_main_option("script_location", str(Path(migrations.__file__).parent))
        config.attributes |= {"connection": connection, "vault": None}
        for revision in released_heads:
            command.upgrade(config, revision)
        connection.execute(insert(MESSAGES), row | {"people": b"", "sealed": b"message"})

    await database.write(create_released_store)
    await database.write(migrate)
    query = select(MESSAGES.c.sealed, MESSAGES.c.end_to_end_token, MESSAGES.c.reference_token)
    rows = await database.read(lambda connection: connection.execute(query).all())
    assert rows == [(b"message", None, None)]


async def test_migration_is_idempotent(database):
    await database.write(migrate)
    await database.write(lambda connection: connection.execute(insert(NOTES), NOTE) and None)
    await database.write(migrate)
    rows = await database.read(lambda connection: connection.execute(select(NOTES.c.sealed)).all())
    assert rows == [(b"asked twice",)]


async def test_interrupted_migration_rolls_back(database):
    def migrate_then_fail(connection):
        migrate(connection)
        raise KeyError("the power went")

    with pytest.raises(KeyError):
        await database.write(migrate_then_fail)
    assert await database.read(lambda connection: inspect(connection).get_table_names()) == []
    await database.write(migrate)


NEXT_REVISION = """
import sqlalchemy as sa
from alembic import op

revision = "next"
down_revision = "{head}"


def upgrade():
    op.add_column("notes", sa.Column("colour", sa.String(8)))
"""


def test_head_is_the_newest_revision():
    assert ScriptDirectory(str(migration_runner.MIGRATIONS)).get_heads() == [migration_runner.HEAD]


def add_next_revision(patch, folder):
    """Replace the migrations with a copy that has one further revision."""
    scripts = copytree(migration_runner.MIGRATIONS, folder / "migrations")
    (scripts / "versions/next.py").write_text(NEXT_REVISION.format(head=migration_runner.HEAD))
    patch.setattr(migration_runner, "MIGRATIONS", scripts)
    patch.setattr(migration_runner, "HEAD", "next")


async def test_release_refuses_the_next_schema(database, vault, tmp_path, monkeypatch):
    books = Books(database, build_random_ledger(1, 0, 0, 2).genesis, vault=vault)
    await prepare_databases(books)
    with monkeypatch.context() as next_release:
        add_next_revision(next_release, tmp_path)
        with pytest.raises(OperationalError, match="run `tallystick books migrate`"):
            await check_migration_allowed(database, False)
        await prepare_databases(books)
        await check_migration_allowed(database, False)
    with pytest.raises(OperationalError, match="migrated by a newer release"):
        await check_migration_allowed(database, True)
    with pytest.raises(OperationalError, match="migrated by a newer release"):
        await prepare_databases(books)


async def test_blocked_migration_lets_other_transactions_pass(server, tmp_path, monkeypatch):
    database = open_database(url := server.create_database())
    await database.write(migrate)
    add_next_revision(monkeypatch, tmp_path)
    monkeypatch.setattr(online_migration, "RETRY_DELAY_S", 0.1)
    backup = await connect(url, "read-write", {})
    async with asyncio.timeout(TIMEOUT_S), backup.transaction():
        await backup.execute("LOCK notes IN ACCESS SHARE MODE")
        migration = asyncio.create_task(database.write(migrate))
        while not await backup.fetchval("SELECT count(*) FROM pg_locks WHERE NOT granted"):
            assert not migration.done()
        await database.write(lambda connection: connection.execute(NOTES.delete()))
        assert not migration.done()
    await migration
    assert await backup.fetch("SELECT colour FROM notes") == []
    await backup.close()
    await database.close()


async def test_several_services_migrate_one_database_at_once(server, tmp_path):
    url, genesis = server.create_database(), build_random_ledger(1, 0, 0, 2).genesis
    settings = SimpleNamespace(database=url, people_keys="")

    async def start():
        database = open_database(url)
        with closing(open_vault(settings, tmp_path / "books.toml")) as vault:
            await prepare_databases(Books(database, genesis, vault=vault))
            await database.close()
            return vault.cipher_for_identifiers.fingerprint

    assert len(set(await asyncio.gather(start(), start(), start()))) == 1


async def test_notes_support_largest_participant_id(database, vault):
    """Participant ids go up to 2³², but PostgreSQL's `integer` ends at 2³¹."""
    await database.write(migrate)
    bank = Viewer("token:bank", participant=2**32 - 1)
    note = await database.write_durably(
        notes.add_note, vault, bank, bytes(20), None, "called him", 1
    )
    assert await database.read(notes.list_notes, vault, bank, bytes(20), None) == [note]
