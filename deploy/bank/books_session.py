"""Opens the books database and its key database for a command."""

from collections.abc import Awaitable, Callable, Sequence
from pathlib import Path
from typing import TYPE_CHECKING, TypeVar

from tallystick.common.errors import OperationalError
from tallystick.services.personal_data.erasure_certificate import read
from tallystick.wallet.transport.network_file import NetworkFile

if TYPE_CHECKING:
    from tallystick.services.database.read_snapshot import Books
    from tallystick.services.personal_data.vault import PersonId
    from tallystick.services.runtime.books_config import BooksConfig

T = TypeVar("T")


def run_with_books(config: Path, operation: "Callable[[Books, BooksConfig], Awaitable[T]]") -> T:
    """Open the books database from a configuration file, apply pending migrations, and run the
    given async function on it.
    """
    import asyncio

    from sqlalchemy import inspect

    from tallystick.services.books.backup.key_reconciliation import prepare_databases
    from tallystick.services.database.migration_runner import check_migration_allowed
    from tallystick.services.database.read_snapshot import Books
    from tallystick.services.database.tables.permanent import GENERATIONS
    from tallystick.services.personal_data.vault import open_vault
    from tallystick.services.runtime.books_config import database_url, load_config
    from tallystick.services.sql.connections import open_database
    from tallystick.services.sql.errors import NotInitialized

    async def run() -> T:
        settings = load_config(config)
        genesis = NetworkFile.load(settings.network).genesis
        # Never a replica: one that lags could hide a record that a legal hold protects.
        database = open_database(database_url(settings, config.parent.resolve()))
        vault = open_vault(settings, config)
        try:
            if not await database.read(lambda store: inspect(store).has_table(GENERATIONS.name)):
                raise NotInitialized
            books = Books(database, genesis, vault=vault)
            await check_migration_allowed(database, settings.migrate_at_start)
            await prepare_databases(books)
            return await operation(books, settings)
        finally:
            await database.close()
            vault.close()

    return asyncio.run(run())


def read_erased_key_ids(certificates: Sequence[Path]) -> list["PersonId"]:
    """Return the ids of the keys that these erasure certificates report as destroyed."""
    from tallystick.services.personal_data.vault import PersonId

    ids = []
    for path in certificates:
        try:
            certificate = read(path.read_bytes())
        except OperationalError as error:
            raise OperationalError(f"{path}: {error}") from None
        if not certificate.key_ids:
            raise OperationalError(
                f"erasure certificate {path} was written by an earlier release and does not "
                "say which encryption keys were destroyed; repeat that erasure with "
                "`tallystick personal-data erase`"
            )
        ids += [PersonId(bytes.fromhex(key_id)) for key_id in certificate.key_ids]
    return ids
