"""Opens the books database for a command about one bank's screening."""

from collections.abc import Awaitable, Callable
from typing import TypeVar

from tallystick.common.errors import require_present
from tallystick.services.database.read_snapshot import Books
from tallystick.services.fraud.config import FraudConfig, query_books
from tallystick.services.fraud.screening.administration import require_migrated_tables, resolve_bank
from tallystick.services.runtime.books_config import load_config as load_books_config
from tallystick.services.runtime.command_migration import apply_pending_migrations

T = TypeVar("T")


def run_for_bank(
    settings: FraudConfig, bank: str, operation: Callable[[Books, int, FraudConfig], Awaitable[T]]
) -> T:
    """Apply pending migrations, and run `operation` with the database and the bank's number."""

    async def migrate_and_run_operation(books: Books) -> T:
        bank_id = resolve_bank(await books.load_banks(), bank)
        await books.database.read(require_migrated_tables)
        books_file = require_present(settings.books, "the database is open without books.toml")
        await apply_pending_migrations(books, load_books_config(books_file))
        return await operation(books, bank_id, settings)

    return query_books(settings, migrate_and_run_operation)
