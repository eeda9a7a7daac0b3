"""Opens the books database and its key database for a command, and reports the command's errors."""

import json
from collections.abc import Awaitable, Callable, Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path
from typing import TYPE_CHECKING, NoReturn, TypeVar

from tallystick.cli.operator_support.output import fail, format_error, print_text
from tallystick.network.wire.errors import OperationalError, Refused

if TYPE_CHECKING:
    from tallystick.services.books.config import BooksConfig
    from tallystick.services.books.database.read_snapshot import Books
    from tallystick.services.personal_data.vault import PersonId

T = TypeVar("T")


class CommandError(OperationalError):
    """An error with its own code in the JSON output."""

    def __init__(self, code: str, *messages: str, hint: str = "") -> None:
        super().__init__("; ".join(messages))
        self.code, self.messages, self.hint = code, messages, hint


@contextmanager
def exit_on_expected_errors(as_json: bool) -> Iterator[None]:
    """Turn an expected error into a message and exit code 1."""
    from tallystick.wallet.errors import BadFile

    try:
        yield
    except CommandError as error:
        _fail(as_json, error.code, error.messages, error.hint)
    except (OSError, BadFile) as error:
        _fail(as_json, BadFile.code, [format_error(error)])
    except OperationalError as error:
        _fail(as_json, "FAILED", [str(error)])
    except Refused as refusal:
        _fail(as_json, refusal.reason.code, [refusal.detail])


def _fail(as_json: bool, code: str, messages: Sequence[str], hint: str = "") -> NoReturn:
    """Print the error to standard error and exit. With `as_json`, also print an error document to
    standard output, in the format of the wallet commands.
    """
    if as_json:
        error = {"code": code, "sentence": "; ".join(messages), "hint": hint}
        print_text(json.dumps({"error": error}, indent=2))
    fail(as_json, *messages)


def run_with_books(
    config: Path, as_json: bool, operation: "Callable[[Books, BooksConfig], Awaitable[T]]"
) -> T:
    """Open the books database from a configuration file, apply pending migrations, and run the
    given async function on it.
    """
    import asyncio

    from sqlalchemy import inspect

    from tallystick.services.books.backup.key_reconciliation import prepare_databases
    from tallystick.services.books.config import database_url, load_config
    from tallystick.services.books.database.read_snapshot import Books
    from tallystick.services.books.database.tables import GENERATIONS
    from tallystick.services.db.connections import NOT_INITIALIZED, open_database
    from tallystick.services.personal_data.vault import open_vault
    from tallystick.wallet.transport.network_file import NetworkFile

    async def run() -> T:
        settings = load_config(config)
        genesis = NetworkFile.load(settings.network).genesis
        # Never a replica: one that lags could hide a record that a legal hold protects.
        database = open_database(database_url(settings, config.parent.resolve()))
        vault = open_vault(settings, config)
        try:
            if not await database.read(lambda store: inspect(store).has_table(GENERATIONS.name)):
                raise OperationalError(NOT_INITIALIZED)
            books = Books(database, genesis, vault=vault)
            await prepare_databases(books)
            return await operation(books, settings)
        finally:
            await database.close()
            vault.close()

    with exit_on_expected_errors(as_json):
        return asyncio.run(run())


def read_erased_key_ids(certificates: Sequence[Path]) -> list["PersonId"]:
    """Return the ids of the keys that these erasure certificates report as destroyed."""
    from tallystick.services.personal_data.erasure_certificate import read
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
