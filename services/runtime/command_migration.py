"""Migrates the books database for a command that runs before any service of this release."""

from sqlalchemy import Connection

from tallystick.services.database.generations.table_generations import initialize_books
from tallystick.services.database.migration_runner import (
    check_migration_allowed,
    has_pending_migrations,
    migrate,
)
from tallystick.services.database.read_snapshot import Books
from tallystick.services.runtime.books_config import BooksConfig


async def apply_pending_migrations(books: Books, config: BooksConfig) -> None:
    """Migrate as a starting service would, or raise `OperationalError` if that is turned off."""

    def migrate_store(connection: Connection) -> None:
        initialize_books(connection, books.genesis)
        migrate(connection)

    if await books.database.read(has_pending_migrations):
        await check_migration_allowed(books.database, config.migrate_at_start)
        await books.database.write_durably(migrate_store)
