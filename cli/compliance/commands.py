"""The `tallystick compliance` commands, which set up one bank's controls and check them."""

import asyncio
from collections.abc import Iterable
from enum import StrEnum
from functools import partial
from pathlib import Path
from typing import Annotated

import typer

from tallystick.cli.change.commands import confirm_signing
from tallystick.cli.command_groups import top_level_group
from tallystick.cli.fraud.commands import check_model_library
from tallystick.cli.fraud.support import Config
from tallystick.cli.operator_support.options import Json
from tallystick.cli.operator_support.output import fail, print_result
from tallystick.cli.wallet_support.options import Holder
from tallystick.common.errors import OperationalError, format_error
from tallystick.deploy.compliance.fraud_folder import DEFAULT_CONFIG
from tallystick.deploy.compliance.setup_options import SetupOptions
from tallystick.network.wire.errors import Refused
from tallystick.wallet.errors import WalletError

compliance_app = top_level_group("compliance")
compliance_app.callback()(check_model_library)


class IfMissing(StrEnum):
    """What happens to a payment that could not be screened."""

    HOLD = "hold"
    REJECT = "reject"
    REPORT = "report"


Officers = Annotated[
    list[str] | None,
    typer.Option(
        "--officer",
        metavar="NAME=PUBLIC_KEY",
        help="A compliance officer, with the key that `keys new` printed. Repeatable.",
    ),
]
Lists = Annotated[
    list[str] | None,
    typer.Option(
        "--list",
        metavar="NAME=PATH",
        help="A sanctions list to import: ofac-sdn, ofac-consolidated, un, or any other name for "
        "an OpenSanctions file. Repeatable.",
    ),
]
Embargoes = Annotated[
    list[str] | None,
    typer.Option("--embargo", metavar="COUNTRIES", help="Embargoed countries, such as IR,KP."),
]
Thresholds = Annotated[
    list[str] | None,
    typer.Option(
        "--threshold",
        metavar="ASSET=AMOUNT",
        help="The legal reporting threshold of an asset. The starter monitoring rules use the "
        "first threshold. Repeatable.",
    ),
]
BooksFile = Annotated[
    Path | None,
    typer.Option(
        "--books", help="Your books.toml. The default is books/books.toml next to network.json."
    ),
]
ServiceToken = Annotated[
    Path | None,
    typer.Option(help="File with the fraud service's token. The default is this command's token."),
]
AttesterKey = Annotated[
    str,
    typer.Option(
        metavar="KEY",
        help="The attester's existing key: a pkcs11: URI with a pin-source, or a command:. Paths "
        "in it are relative to fraud.toml. The default is a new keystore.",
    ),
]
Missing = Annotated[
    IfMissing | None,
    typer.Option(
        help="What happens to a payment that could not be screened. By default, new rules hold "
        "the payment and existing rules are unchanged."
    ),
]


@compliance_app.command("init")
def init(
    *,
    officers: Officers = None,
    lists: Lists = None,
    embargoes: Embargoes = None,
    thresholds: Thresholds = None,
    books: BooksFile = None,
    service_token: ServiceToken = None,
    attester_key: AttesterKey = "",
    listen: Annotated[str, typer.Option(help="HOST:PORT of the service's health checks.")] = "",
    if_missing: Missing = None,
    no_model: Annotated[bool, typer.Option("--no-model", help="Skip model training.")] = False,
    yes: Annotated[bool, typer.Option("--yes", help="Skip the confirmation prompt.")] = False,
    config: Config = DEFAULT_CONFIG,
    bank: Holder,
    as_json: Json = False,
) -> None:
    """Set up sanctions screening, monitoring and fraud scoring for your bank.

    Sign with the bank's root account. The command keeps anything that is already set up. Rerun the
    command after an interruption or after the network has added an asset.
    """
    from tallystick.deploy.compliance.bank_setup import BankSetup

    steps: list[str] = []

    def report(step: str) -> None:
        steps.append(step)
        typer.echo(step, err=as_json)

    try:
        options = SetupOptions(
            config=config,
            network=bank.network,
            own_token=bank.token_file or bank.folder / "tokens" / f"{bank.name}.jwt",
            officers=_parse_pairs("--officer", officers),
            lists=_parse_pairs("--list", lists),
            embargoes=embargoes or [],
            thresholds=_parse_pairs("--threshold", thresholds),
            books=books,
            service_token=service_token,
            attester_key=attester_key,
            listen=listen,
            if_missing=if_missing.value if if_missing else "",
            train_model=not no_model,
        )
        commands = BankSetup(
            options,
            open_wallet=partial(bank.create_wallet, key=True),
            report=report,
            notify=partial(typer.echo, err=True),
            confirm=None if yes else confirm_signing,
        ).run()
    except WalletError as error:
        message = f"{error.message.rstrip('.')}."
        fail(f"{message} {error.hint}" if error.hint else message)
    except (OSError, OperationalError, Refused) as error:
        fail(format_error(error))
    document = {"config": str(config), "steps": steps, "next": commands}
    print_result(as_json, document, "Next:", *(f"  {command}" for command in commands))


@compliance_app.command("check")
def check(
    bank: Annotated[
        str, typer.Option(help="Your bank's name or number. The default is the attester's bank.")
    ] = "",
    config: Config = DEFAULT_CONFIG,
    as_json: Json = False,
) -> None:
    """List the gaps in your compliance setup, with a fix for each. Exits with 1 if a sanctioned
    party could be paid or if payments cannot be screened. The command is read-only.
    """

    from tallystick.deploy.compliance.checks import check_bank
    from tallystick.deploy.doctor.findings import Verdict

    if not config.exists():
        fail(f"{config} does not exist; run `tallystick compliance init`, or pass --config")
    try:
        findings = asyncio.run(check_bank(config, bank))
    except (OSError, OperationalError, Refused) as error:
        fail(format_error(error))
    documents = [
        {
            "subject": finding.subject,
            "severity": finding.severity.name.lower(),
            "message": finding.message,
            "remedy": finding.remedy or None,
        }
        for finding in findings
    ]
    lines = []
    for finding in findings:
        remedy = f"\n        → {finding.remedy}" if finding.remedy else ""
        lines.append(
            f"{finding.severity.name.lower():<8}{finding.subject}: {finding.message}{remedy}"
        )
    is_protected = all(finding.severity is not Verdict.ERROR for finding in findings)
    print_result(as_json, {"protected": is_protected, "findings": documents}, *lines)
    raise typer.Exit(0 if is_protected else 1)


def _parse_pairs(option: str, values: Iterable[str] | None) -> dict[str, str]:
    """Parse the NAME=VALUE values of a repeatable option."""
    pairs: dict[str, str] = {}
    for text in values or ():
        name, _, value = (part.strip() for part in text.partition("="))
        if not name or not value:
            raise OperationalError(f"{option} {text!r}: expected a name, = and a value")
        if name in pairs:
            raise OperationalError(f"{option}: {name!r} is given twice")
        pairs[name] = value
    return pairs
