"""The arguments and the error handling that the founding commands share."""

from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Annotated

import typer

from tallystick.cli.operator_support.output import fail, format_error
from tallystick.network.wire.errors import OperationalError
from tallystick.server.config import ConfigError
from tallystick.wallet.errors import WalletError

Exchange = Annotated[
    Path, typer.Argument(metavar="EXCHANGE", help="The folder with the ceremony's public files.")
]
Folder = Annotated[
    Path, typer.Option("--folder", metavar="DIR", help="Your institution's private folder.")
]
PasswordFile = Annotated[
    Path | None,
    typer.Option(metavar="FILE", help="File with the password or PIN of your account keys."),
]


@contextmanager
def exit_on_error(as_json: bool) -> Iterator[None]:
    """Print an error from a file, a key or the network, and exit with 1."""
    try:
        yield
    except WalletError as error:
        fail(as_json, f"{error.message.rstrip('.')}. {error.hint}".strip())
    except ConfigError as error:
        fail(as_json, *error.errors)
    except (OSError, OperationalError) as error:
        fail(as_json, format_error(error))
