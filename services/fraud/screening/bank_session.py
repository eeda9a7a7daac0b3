"""Opens the books database for a command about one bank's screening."""

from collections.abc import Awaitable, Callable
from contextlib import closing
from dataclasses import replace
from typing import TypeVar

from tallystick.common.errors import OperationalError, require_present
from tallystick.services.compliance.cases.blocked_amount_queries import (
    BlockedAmount,
    list_blocked_amounts,
)
from tallystick.services.database.queries.name_lookup import lookup_account_bank
from tallystick.services.database.read_snapshot import Books
from tallystick.services.database.visibility import Viewer
from tallystick.services.fraud.config import FraudConfig
from tallystick.services.fraud.configured_data import query_books
from tallystick.services.fraud.screening.administration import resolve_bank
from tallystick.services.personal_data.vault import open_vault
from tallystick.services.runtime.books_config import load_config as load_books_config
from tallystick.services.runtime.command_migration import apply_pending_migrations

T = TypeVar("T")


def run_for_bank(
    settings: FraudConfig, bank: str, operation: Callable[[Books, int, FraudConfig], Awaitable[T]]
) -> T:
    """Apply pending migrations, and run `operation` with the database and the bank's number."""

    async def migrate_and_run_operation(books: Books) -> T:
        bank_id = await find_named_or_own_bank(books, settings, bank)
        books_file = require_present(settings.books, "the database is open without books.toml")
        await apply_pending_migrations(books, load_books_config(books_file))
        return await operation(books, bank_id, settings)

    return query_books(settings, migrate_and_run_operation)


async def find_named_or_own_bank(books: Books, settings: FraudConfig, name: str) -> int:
    """Return the number of the named bank, or without a name that of the attester's bank."""
    if name:
        return resolve_bank(await books.load_banks(), name)
    bank = await books.run_query(lookup_account_bank, bytes.fromhex(settings.account))
    if bank is None:
        raise OperationalError(
            "the books service does not know the `account` in fraud.toml; check that the service "
            "is running, or name your bank with --bank"
        )
    return bank


async def read_blocked_amounts(
    books: Books, bank: int, settings: FraudConfig
) -> list[BlockedAmount]:
    """Return a bank's blocked amounts. Their next steps need the vault to verify clearances."""
    books_file = require_present(settings.books, "the database is open without books.toml")
    viewer = Viewer("screening", participant=bank)
    with closing(open_vault(load_books_config(books_file), books_file)) as vault:
        return await books.run_query(
            lambda snapshot: list_blocked_amounts(replace(snapshot, vault=vault), viewer)
        )
