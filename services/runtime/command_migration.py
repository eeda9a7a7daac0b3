"""Migrates the books database for a command that runs before any service of this release."""

from tallystick.services.database.generations.store_initialization import initialize_store
from tallystick.services.database.migration_runner import (
    check_migration_allowed,
    has_pending_migrations,
)
from tallystick.services.database.read_snapshot import Books
from tallystick.services.runtime.books_config import BooksConfig


async def apply_pending_migrations(books: Books, config: BooksConfig) -> None:
    """Migrate as a starting service would, or raise `OperationalError` if that is turned off."""
    if await books.database.read(has_pending_migrations):
        await check_migration_allowed(books.database, config.migrate_at_start)
        await books.database.write_durably(initialize_store, books.genesis)
