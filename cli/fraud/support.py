"""The options and loaders that all fraud commands share."""

from collections.abc import Awaitable, Callable
from pathlib import Path
from typing import TYPE_CHECKING, Annotated, TypeVar

import typer

from tallystick.network.wire.errors import OperationalError, Refused

if TYPE_CHECKING:
    from tallystick.services.books.database.read_snapshot import Books
    from tallystick.services.fraud.config import FraudConfig
    from tallystick.wallet.keys.signers import LocalSigner

T = TypeVar("T")
Config = Annotated[Path, typer.Option("--config", help="Path to fraud.toml.")]
Keystore = Annotated[Path, typer.Option("--keystore", "-k", help="Path to your keystore file.")]
PasswordFile = Annotated[
    Path | None,
    typer.Option(
        "--password-file", help="File with the keystore password. If omitted, you are prompted."
    ),
]
Json = Annotated[bool, typer.Option("--json", help="Print the result as JSON.")]
DEFAULT_CONFIG = Path("fraud.toml")


def query_books(settings: "FraudConfig", query: "Callable[[Books], Awaitable[T]]") -> T:
    """Run `query` on the books database and return its result. Raise `OperationalError` if the
    database is unavailable.
    """
    import asyncio

    from tallystick.services.fraud.config import open_books_database

    async def run_query() -> T:
        books = open_books_database(settings)
        try:
            return await query(books)
        except Refused as error:
            raise OperationalError(error.detail) from None
        finally:
            await books.database.close()

    return asyncio.run(run_query())


def load_settings(path: Path) -> "FraudConfig":
    from tallystick.services.fraud.config import load_config

    return load_config(path)


def load_signer(keystore: Path, password_file: Path | None) -> "LocalSigner":
    from tallystick.wallet.errors import BadFile, BadKeystore
    from tallystick.wallet.keys.signers import LocalSigner
    from tallystick.wallet.transport.secret_file import read_secret_text

    try:
        if password_file is None:
            password: str = typer.prompt("Password", hide_input=True, err=True)
        else:
            password = read_secret_text(password_file)
        return LocalSigner.from_keystore(keystore, password)
    except (BadFile, BadKeystore) as error:
        raise OperationalError(str(error)) from None
