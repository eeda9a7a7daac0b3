"""The `tallystick iso report` command, which writes an account's daily statement or report as ISO
20022 messages.
"""

from datetime import UTC, date, datetime
from pathlib import Path
from typing import Annotated

import typer

from tallystick.cli.extras import BOOKS
from tallystick.cli.operator_support.options import BooksConfigFile, Json
from tallystick.cli.operator_support.output import fail, print_result
from tallystick.network.iso20022.field_formats import FORMATS
from tallystick.network.iso20022.identifier_codes import find_bic_error, parse_free_form_bic

KINDS = ("camt.052", "camt.053", "camt.054")


def report(
    config: BooksConfigFile,
    account: Annotated[
        str,
        typer.Option(help="Account id as 40 hex digits, or bank and account number such as 2-17."),
    ],
    day: Annotated[
        str, typer.Option(help="Date in the books service's time zone, such as 2026-12-23.")
    ],
    kind: Annotated[
        str,
        typer.Option(
            help="camt.053 for a completed day, camt.052 for any day including today, or camt.054 "
            "for entries only."
        ),
    ] = KINDS[1],
    folder: Annotated[
        Path,
        typer.Option(
            metavar="DIR", help="Output directory. One file is written per currency and page."
        ),
    ] = Path(),
    bic: Annotated[
        str, typer.Option(help="Your bank's BIC. If omitted, messages use the bank's name.")
    ] = "",
    as_json: Json = False,
) -> None:
    """Write an account's report for one day, with the opening balance, entries and closing balance
    in each currency.

    Running the command again overwrites the report files. The books service can keep running during
    this command.
    """
    import asyncio

    if not BOOKS.is_installed():
        fail(BOOKS.install_hint())
    from tallystick.services.iso.reports.report_files import write_reports

    message_type = kind[: len("camt.053")]  # without any version suffix
    if message_type not in KINDS:
        raise typer.BadParameter(f"{kind} is not one of {', '.join(KINDS)}", param_hint="--kind")
    try:
        report_date = date.fromisoformat(day)
    except ValueError:
        raise typer.BadParameter(
            f"{day} is not a date such as 2026-12-23", param_hint="--day"
        ) from None
    bic = parse_free_form_bic(bic) or bic
    bic_error = (FORMATS["bic"].find_schema_error(bic) or find_bic_error(bic)) if bic else None
    if bic_error is not None:
        raise typer.BadParameter(f"{bic} {bic_error}", param_hint="--bic")
    files = asyncio.run(
        write_reports(config, account, report_date, message_type, folder, bic, datetime.now(UTC))
    )
    names = [str(file) for file in files]
    empty_message = (
        "no file written: the account has never held a currency that ISO 20022 messages can "
        "represent"
    )
    print_result(as_json, {"files": names}, *(names or [empty_message]))
