"""The explicit migration of a bank's databases, which `books migrate` and an upgrade run."""

from contextlib import closing
from pathlib import Path

from tallystick.services.books.backup.key_reconciliation import prepare_databases
from tallystick.services.database.read_snapshot import Books
from tallystick.services.database.wide_numbers import widen_numbers
from tallystick.services.personal_data.vault import open_vault
from tallystick.services.runtime.books_config import BooksConfig
from tallystick.services.runtime.books_database import open_books_reader
from tallystick.services.sql.leases import create_lease_table


async def migrate_databases(settings: BooksConfig, config: Path) -> None:
    """Create or migrate the books database and the key database that `config` names."""
    books = open_books_reader(settings, config)
    try:
        with closing(open_vault(settings, config)) as vault:
            await migrate_open_databases(Books(books.database, books.genesis, vault=vault))
    finally:
        await books.database.close()


async def migrate_open_databases(books: Books) -> None:
    """Like `migrate_databases`, for `books` with its vault. Repeat it after an interruption."""
    await prepare_databases(books)
    await books.database.write_durably(create_lease_table)
    await widen_numbers(books.database)
