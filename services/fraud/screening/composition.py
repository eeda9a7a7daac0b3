"""Opens the databases that screening needs."""

from collections.abc import AsyncIterator
from contextlib import AsyncExitStack, asynccontextmanager
from dataclasses import replace

from tallystick.common.errors import OperationalError
from tallystick.services.database.read_snapshot import Books
from tallystick.services.fraud.config import FraudConfig
from tallystick.services.fraud.screening.screener import Screener
from tallystick.services.personal_data.vault import open_vault
from tallystick.services.runtime.books_config import load_config as load_books
from tallystick.services.runtime.books_database import open_books_reader


@asynccontextmanager
async def open_screener(config: FraudConfig, books: Books) -> AsyncIterator[Screener]:
    """Yield a screener without lists. It uses the key database only once a bank has a list."""
    if config.books is None:
        raise OperationalError("`books` is not set in fraud.toml, so there is no ledger to read")
    settings = load_books(config.books)
    async with AsyncExitStack() as stack:
        if settings.replica:
            # A replica may lack the latest names, and their payment would then be attested clear.
            books = open_books_reader(replace(settings, replica=""), config.books)
            stack.push_async_callback(books.database.close)
        vault = open_vault(settings, config.books)
        stack.callback(vault.close)
        yield Screener(
            books,
            vault,
            config.screening_threshold,
            config.require_payer_name,
            config.require_payee_name,
            config.screening_log,
        )
