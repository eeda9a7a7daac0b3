"""A books service's folder with its settings, database and keys."""

from contextlib import asynccontextmanager, closing
from pathlib import Path
from types import SimpleNamespace

from sqlalchemy import text

from tallystick.deploy.bank.record_kinds import KINDS
from tallystick.services.books.backup import key_reconciliation, restoration
from tallystick.services.books.backup.creation import create_backup
from tallystick.services.books.backup.restoration import RestoreSource
from tallystick.services.books.backup.stores import open_backup_store
from tallystick.services.books.people.erasure import erase_subject, load_subject_data
from tallystick.services.books.sync.alerts import BooksAlertKind, list_open_alerts_of_kind
from tallystick.services.database.read_snapshot import Books
from tallystick.services.database.store import payment_references
from tallystick.services.personal_data.key_upgrade import ALL_TABLES
from tallystick.services.personal_data.vault import open_vault
from tallystick.services.sql.connections import open_database
from tests.books.customers import build_books_with_two_customers
from tests.books.purges import purge_now


class Installation:
    """An installation with default settings. Its services run only inside `running`."""

    def __init__(self, url: str, folder: Path) -> None:
        self.url, self.folder, self.is_sqlite = url, folder, url.startswith("sqlite")
        self.genesis = None

    def open_key_vault(self):
        settings = SimpleNamespace(database=self.url, people_keys="")
        return closing(open_vault(settings, self.folder / "books.toml"))

    @asynccontextmanager
    async def running(self):
        database = open_database(self.url)
        try:
            with self.open_key_vault() as vault:
                if self.genesis is None:
                    vault.initialize()
                    books, self.erika, self.max = await build_books_with_two_customers(
                        database, vault
                    )
                    self.genesis = books.genesis
                books = Books(database, self.genesis, vault=vault)
                await key_reconciliation.prepare_databases(books)
                await key_reconciliation.check_keys_at_startup(books)
                yield books
        finally:
            await database.close()

    def back_up(self):
        with self.open_key_vault() as vault:
            folders = self.folder / "backups", self.folder / "key-backups"
            return create_backup(open_backup_store(self.url), vault.keys, *folders)

    async def restore(self, backup, **options):
        with self.open_key_vault() as vault:
            source = RestoreSource(backup.folder, **options)
            return await restoration.restore(self.url, vault, self.genesis, KINDS, source)

    async def erase_erika(self):
        async with self.running() as books:
            data = await load_subject_data(
                books, KINDS, *books.keys.search_persons("Erika Mustermann")
            )
            await erase_subject(books, KINDS, data.subject)
            await purge_now(books)
            return data.subject.ids

    def run_key_sql(self, *statements: str) -> None:
        with self.open_key_vault() as vault:
            vault.keys.write(
                lambda keys: [keys.execute(text(statement)) for statement in statements]
            )

    def lose_keys(self) -> None:
        if self.is_sqlite:
            (self.folder / "people-keys.sqlite").unlink()
        else:
            self.run_key_sql(*(f"DROP TABLE IF EXISTS {table.name}" for table in ALL_TABLES))

    def lose_store(self, server) -> None:
        if self.is_sqlite:
            (self.folder / "books.sqlite").write_bytes(b"not a database" * 100)
        else:
            server.sql("DROP TABLE people_keys_of, people_erased", f"books_{server.database_count}")

    async def state(self):
        """Start the books. Return the references that the search finds, and the open alerts."""
        async with self.running() as books:
            texts = ("Mustermann, Miete", "Rückzahlung an Erika", "Gebühr Max")
            matches = [
                reference
                for reference in texts
                if await books.database.read(
                    payment_references.find_payments_by_reference, books.keys, reference
                )
            ]
            return matches, sorted(
                await books.database.read(list_open_alerts_of_kind, BooksAlertKind.PEOPLE_KEYS)
            )
