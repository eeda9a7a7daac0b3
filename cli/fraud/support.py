"""The options and loaders that all fraud commands share."""

import asyncio
import json
import re
import shlex
from pathlib import Path
from typing import Annotated, Final

import typer

from tallystick.common.errors import OperationalError
from tallystick.common.key_source import KeySource, parse_key_argument, parse_key_source
from tallystick.services.fraud.config import FraudConfig
from tallystick.services.fraud.shared_files import LogConflict, synchronize_directories
from tallystick.wallet.errors import WalletError
from tallystick.wallet.keys.external import ExternalSigner, open_signer
from tallystick.wallet.keys.signers import LocalSigner
from tallystick.wallet.transport.secret_file import read_secret_text

Config = Annotated[Path, typer.Option("--config", help="Path to fraud.toml.")]
Keystore = Annotated[
    Path,
    typer.Option(
        "--keystore",
        "-k",
        metavar="KEY",
        parser=parse_key_argument,
        help="Your keystore file, pkcs11: URI or command:.",
    ),
]
PasswordFile = Annotated[
    Path | None,
    typer.Option(
        "--password-file", help="File with the keystore password. If omitted, you are prompted."
    ),
]
DEFAULT_CONFIG = Path("fraud.toml")
ACCOUNTS_FILE: Final = "compliance-accounts.json"
"""Records the accounts that set-up has opened, by their purpose."""


def format_config_option(config: Path) -> str:
    """Return the option that a suggested command needs to find this fraud.toml."""
    return "" if config == DEFAULT_CONFIG else f" --config {shlex.quote(str(config))}"


def read_opened_accounts(config: Path) -> dict[str, str]:
    """Return the accounts that set-up has opened for this fraud.toml, in hex by their purpose."""
    path = config.with_name(ACCOUNTS_FILE)
    try:
        accounts = json.loads(path.read_bytes())
    except FileNotFoundError:
        return {}
    except ValueError:
        accounts = None
    if not isinstance(accounts, dict) or not all(
        re.fullmatch("[0-9a-f]{40}", str(account)) for account in accounts.values()
    ):
        raise OperationalError(f"{path} is corrupt; restore it from a backup")
    return accounts


def share_directories(settings: FraudConfig, changed: Path | None = None) -> FraudConfig:
    """Merge the models and rules with those in the books database, and return `settings`.

    `changed` is the directory in which the command has just recorded a decision.
    """
    for path, error in asyncio.run(synchronize_directories(settings)).items():
        if path == changed and isinstance(error, LogConflict):
            raise error
        if path == settings.books:
            consequence = (
                "The decision takes effect only when a fraud service or a later command imports "
                f"{changed}."
                if changed
                else "Only the local directories are read."
            )
            typer.echo(f"warning: {error}. {consequence}", err=True)
        elif isinstance(error, LogConflict):
            typer.echo(f"warning: {error}", err=True)
    return settings


def load_signer(
    keystore: str | KeySource, password_file: Path | None
) -> LocalSigner | ExternalSigner:
    def read_password() -> str:
        if password_file is None:
            prompt = "Password" if isinstance(parse_key_source(keystore), Path) else "PIN"
            return str(typer.prompt(prompt, hide_input=True, err=True))
        return read_secret_text(password_file)

    try:
        return open_signer(keystore, read_password)
    except WalletError as error:
        raise OperationalError(str(error)) from None
