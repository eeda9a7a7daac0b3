"""The `tallystick payees` commands, which manage the bank's payee directory.

The directory lets payment files identify payees by name, IBAN, or bank and account number. The
books service stores and validates the entries, and records who changed what and when.
`payment_file.payee_lookup` resolves the payees of a payment file.
"""

from collections.abc import Awaitable, Callable, Sequence
from pathlib import Path
from typing import TYPE_CHECKING, Annotated, Final, TypeVar

import typer

from tallystick.wallet.cli.option_groups import grouped
from tallystick.wallet.cli.options import Json, Reader
from tallystick.wallet.cli.output import (
    USAGE,
    escape_controls,
    moment,
    reporting_errors,
    show_json,
    show_table,
)
from tallystick.wallet.cli.wallet_factory import WalletOptions
from tallystick.wallet.errors import BadFile, NotFound
from tallystick.wallet.transport.network_file import read_bounded

if TYPE_CHECKING:
    from tallystick.wallet.client import Wallet
    from tallystick.wallet.core.payee_file import PayeeFile
    from tallystick.wallet.core.payment_columns import Fault
    from tallystick.wallet.history.payees import AddedPayees, KnownPayee, Payees

T = TypeVar("T")

SHOWN_MAX: Final = 50
"""Maximum number of errors printed to a terminal. --json lists all of them."""
_COLUMNS: Final = ("name", "IBAN or number", "bank", "account", "since", "by")

app = typer.Typer(no_args_is_help=True, help="Manage your bank's payee directory.")

Text = Annotated[
    str, typer.Argument(help="Name, IBAN, or BIC and account number, such as 'DEUTDEFF 1234567'.")
]
Replace = Annotated[
    bool,
    typer.Option(
        "--replace", help="Replace any existing entry with the same IBAN, account number or name."
    ),
]


def _ask(who: WalletOptions, call: "Callable[[Payees], Awaitable[T]]") -> T:
    async def with_payees(wallet: "Wallet") -> T:
        return await call(wallet.books.payees)

    return who.run(with_payees, key=False)


@app.command("list")
@grouped
def list_(
    text: Text = "",
    *,
    ended: Annotated[
        bool,
        typer.Option(
            "--all", help="Include replaced and removed entries, with who ended them and when."
        ),
    ] = False,
    reader: Reader,
    json: Json = False,
) -> None:
    """List your bank's payees, newest first, or look one up."""

    async def call(payees: "Payees") -> "Sequence[KnownPayee]":
        if text:
            return (await payees.find([text]))[text].payees
        return await payees.listed(ended=ended)

    with reporting_errors(json):
        found = _ask(reader, call)
        if json:
            show_json({"payees": found})
            return
        if not found:
            typer.echo("no such payee" if text else "the directory is empty")
            return
        ends = ("until", "ended by") if ended else ()
        show_table((*_COLUMNS, *ends), [_row(each, ended) for each in found])


@app.command()
@grouped
def add(
    payee: Annotated[
        str, typer.Argument(metavar="NAME", help="Payee's name, as used in your payment files.")
    ],
    account: Annotated[str, typer.Argument(help="Payee's ledger account (40 hex digits).")],
    *,
    iban: Annotated[str, typer.Option("--iban", help="Payee's IBAN.")] = "",
    bic: Annotated[
        str,
        typer.Option(
            "--bic",
            help="BIC of the payee's bank. Without --iban or --number, the entry is that bank's own "
            "account.",
        ),
    ] = "",
    number: Annotated[
        str,
        typer.Option("--number", help="Payee's account number at that bank, if there is no IBAN."),
    ] = "",
    replace: Replace = False,
    reader: Reader,
    json: Json = False,
) -> None:
    """Add a payee to the directory."""
    typed = {"name": payee, "account": account, "iban": iban, "bic": bic, "number": number}

    async def call(payees: "Payees") -> "AddedPayees":
        return await payees.add([typed], replace=replace)

    with reporting_errors(json):
        done = _ask(reader, call)
        if done.wrong:
            said = "; ".join(f"{each.field}: {each.sentence}" for each in done.wrong)
            raise BadFile(
                said, hint="Nothing was changed. Use --replace to replace a conflicting entry."
            )
        _show_added(done, json)


@app.command()
@grouped
def remove(payee: Text, *, reader: Reader, json: Json = False) -> None:
    """Remove a payee from the directory. Past payments still show the payee's name."""

    async def call(payees: "Payees") -> "KnownPayee":
        found = (await payees.find([payee]))[payee].payees
        if not found:
            raise NotFound(f"the directory has no payee {payee!r}", hint="tallystick payees list")
        if len(found) > 1:
            several = ", ".join(each.own or each.party.account for each in found)
            raise BadFile(
                f"{payee!r} matches several payees: {several}",
                hint="Specify one of the matching payees by the identifier shown.",
            )
        await payees.remove(found[0].id)
        return found[0]

    with reporting_errors(json):
        gone = _ask(reader, call)
        if json:
            show_json({"removed": gone})
        else:
            typer.echo(escape_controls(f"removed {gone.name}, {gone.party.account}"))


@app.command("import")
@grouped
def import_(
    file: Annotated[
        Path,
        typer.Argument(
            help="CSV, xlsx or ods file with the columns name, account, and either iban or bic and "
            "number."
        ),
    ],
    *,
    replace: Replace = False,
    dry_run: Annotated[
        bool,
        typer.Option("--dry-run", help="Show what would be imported, without changing anything."),
    ] = False,
    encoding: Annotated[
        str,
        typer.Option(
            "--encoding", help="Encoding of a text file that is not Unicode, such as windows-1250."
        ),
    ] = "",
    reader: Reader,
    json: Json = False,
) -> None:
    """Import payees from a file.

    If any line is invalid, nothing is imported. Importing the same file again creates no
    duplicates.
    """
    from tallystick.wallet.core.payee_file import parse_payees
    from tallystick.wallet.core.payment_table import FILE_BYTES_MAX

    with reporting_errors(json):
        payees = parse_payees(read_bounded(file, FILE_BYTES_MAX), encoding)
        _stop_at(file, payees.faults, json)
        for warning in payees.warnings:
            typer.secho(escape_controls(f"{file}: {warning}"), fg="yellow", err=True)
        if payees.others and not json:
            typer.secho(
                f"ignored columns: {escape_controls(', '.join(payees.others))}",
                fg="yellow",
                err=True,
            )
        if not payees.lines:
            raise BadFile(
                f"{file}: there are no payees below the header row", hint="Nothing was changed."
            )
        typed = [line.texts for line in payees.lines]

        async def call(directory: "Payees") -> "AddedPayees":
            return await directory.add(typed, replace=replace, check=dry_run)

        done = _ask(reader, call)
        _stop_at(file, _faults(payees, done), json)
        _show_added(done, json, dry_run)


def _faults(payees: "PayeeFile", done: "AddedPayees") -> "Sequence[Fault]":
    """Convert the errors that the books service reported for imported payees to errors that point
    to a line and column of the payee file.
    """
    return [
        payees.fault(payees.lines[each.place].line, each.field, each.sentence)
        for each in done.wrong
    ]


def _stop_at(file: Path, faults: "Sequence[Fault]", json: bool) -> None:
    if not faults:
        return
    if json:
        sentence = f"{file}: {len(faults)} error{'s' * (len(faults) != 1)}; nothing was changed"
        told = [
            {"line": each.line, "column": each.column, "sentence": str(each)} for each in faults
        ]
        show_json(
            {
                "error": {
                    "code": "BAD_FILE",
                    "sentence": sentence,
                    "hint": "See the `faults` list.",
                },
                "faults": told,
            }
        )
        raise typer.Exit(USAGE)
    for fault in faults[:SHOWN_MAX]:
        typer.secho(escape_controls(f"{file}: {fault}"), fg="red", err=True)
    if len(faults) > SHOWN_MAX:
        typer.echo(f"… and {len(faults) - SHOWN_MAX} more; --json lists all", err=True)
    typer.echo("Nothing was changed. Correct the lines.", err=True)
    raise typer.Exit(USAGE)


def _show_added(done: "AddedPayees", json: bool, dry_run: bool = False) -> None:
    if json:
        show_json(
            {
                "dry_run": dry_run,
                "added": done.added,
                "known": done.known,
                "replaced": done.replaced,
            }
        )
        return
    typer.echo(f"{'would add' if dry_run else 'added'}: {done.added}")
    if done.known:
        typer.echo(f"already in the directory: {done.known}")
    if done.replaced:
        typer.echo(
            f"earlier entries {'that would be replaced' if dry_run else 'replaced'}: "
            f"{done.replaced}"
        )


def _row(payee: "KnownPayee", ended: bool) -> list[str]:
    until = payee.ended_ms
    ends = ("" if until is None else moment(until)[:16], payee.ended_by or "") if ended else ()
    return [
        payee.name,
        payee.own,
        payee.party.bank,
        payee.party.account,
        moment(payee.added_ms)[:16],
        payee.author,
        *ends,
    ]
