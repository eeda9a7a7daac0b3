"""The options that several commands take, each written once. Most also come from the environment.

`Payer`, `Holder` and `Reader` are groups of them (see `option_groups`): a command gets what was said as one `Who`.
"""

from pathlib import Path
from typing import Annotated

import typer

from tallystick.wallet.cli.option_groups import Group
from tallystick.wallet.cli.wallet_factory import Who


def _plain_amount(text: str) -> str:
    """The text. A wrong command line if it has the separators of spreadsheets, which say different things in different countries."""
    if any(each in text for each in ",'’ \u00a0\u202f"):
        raise typer.BadParameter(
            f"{text!r}: type the amount with a point before the decimals and nothing between the thousands, such as 1000.00"
        )
    return text


Amount = Annotated[str, typer.Argument(help="Such as 4.00.", callback=_plain_amount)]
Network = Annotated[
    Path,
    typer.Option(
        "--network",
        "-n",
        envvar="TALLYSTICK_NETWORK",
        help="network.json, or the folder that holds it.",
    ),
]
As = Annotated[
    str,
    typer.Option(
        "--as",
        envvar="TALLYSTICK_AS",
        help="Participant whose keystore and token lie in the network's folder.",
    ),
]
Keystore = Annotated[
    Path | None,
    typer.Option("--keystore", "-k", envvar="TALLYSTICK_KEYSTORE", help="The key's file."),
]
PasswordFile = Annotated[
    Path | None,
    typer.Option(
        "--password-file",
        envvar="TALLYSTICK_PASSWORD_FILE",
        help="Asked for on the terminal if absent.",
    ),
]
TokenFile = Annotated[
    Path | None,
    typer.Option(
        "--token-file",
        "-t",
        envvar="TALLYSTICK_TOKEN_FILE",
        help="The API's bearer token, or a .toml file that says which issuer gives it to this app.",
    ),
]
Account = Annotated[
    str,
    typer.Option(
        "--account",
        "-a",
        envvar="TALLYSTICK_ACCOUNT",
        help="Whose keys sign, and who pays: 40 hex digits; default: the participant whose root key of genesis it is.",
    ),
]
Approvals = Annotated[
    Path | None,
    typer.Option(
        "--approvals",
        metavar="FILE",
        help="Sign and send nothing: write a request to this file, for an account that several people sign for (see `approval`).",
    ),
]
TransactionId = Annotated[
    str, typer.Option("--id", help="Hex, UETR or reference; random if absent.")
]
Out = Annotated[Path | None, typer.Option("--out", "-o", help="Keep the proof in this file.")]
Force = Annotated[bool, typer.Option("--force", help="Overwrite an existing file.")]
GenesisFile = Annotated[
    Path,
    typer.Option(
        "--genesis", "-g", envvar="TALLYSTICK_GENESIS", help="The network's genesis file."
    ),
]
Json = Annotated[bool, typer.Option("--json", help="One JSON document for machines.")]
Timeout = Annotated[
    float | None,
    typer.Option(
        "--timeout", min=0.0, help="Seconds to wait for an end; the deadline ends it anyway."
    ),
]

TIMEOUT_S = 60.0
"""For one payment at a terminal: a view change takes seconds, and whoever waits longer may ask again."""

HERE = Path("network.json")
GENESIS_HERE = Path("genesis.json")


def _payer(
    network: Network = HERE,
    name: As = "",
    keystore: Keystore = None,
    password_file: PasswordFile = None,
    token_file: TokenFile = None,
    account: Account = "",
    approvals: Approvals = None,
) -> Who:
    return Who(network, name, keystore, password_file, token_file, account, approvals)


def _holder(
    network: Network = HERE,
    name: As = "",
    keystore: Keystore = None,
    password_file: PasswordFile = None,
    token_file: TokenFile = None,
    account: Account = "",
) -> Who:
    return Who(network, name, keystore, password_file, token_file, account)


def _reader(network: Network = HERE, name: As = "", token_file: TokenFile = None) -> Who:
    return Who(network, name, token_file=token_file)


Payer = Annotated[Who, Group(_payer)]
"""Who signs and sends."""
Holder = Annotated[Who, Group(_holder)]
"""Whose account is read. The key says which one, if no account is named."""
Reader = Annotated[Who, Group(_reader)]
"""Who asks; needs no key."""
