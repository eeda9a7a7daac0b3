"""The options of `pay --file`, and where it writes. Paths are checked before anything is signed."""

from dataclasses import dataclass
from pathlib import Path
from typing import Annotated, Final

import typer

from tallystick.common.atomic_files import check_writable
from tallystick.wallet.cli.option_groups import Group
from tallystick.wallet.errors import BadFile

JOURNAL: Final = ".journal"
RESULTS: Final = ".results.csv"


@dataclass(frozen=True, slots=True)
class FileJob:
    """The command's options."""

    file: Path
    skip_bad: bool = False
    results: Path | None = None
    receipts: Path | None = None
    valid_for_s: int | None = None
    timeout_s: float | None = None
    ignored: tuple[str, ...] = ()
    """Columns of the file that do not matter."""
    new_payments: bool = False
    """What looks like a payment of before is another one."""
    dry_run: bool = False
    pay_rejected: bool = False
    """Only the lines that were rejected, under new ids."""
    sheet: str = ""
    """Which one of a workbook to pay; empty if there is one only."""
    payees: str = ""
    """The code that a dry run has shown for the payees from the bank's directory."""
    may_wait: bool = False
    """Whether a line to which a rule objects is held for manual review instead of rejected."""

    @property
    def journal(self) -> Path:
        return self.file.with_name(self.file.name + JOURNAL)

    @property
    def results_file(self) -> Path:
        return self.results or self.file.with_name(self.file.name + RESULTS)

    def check_paths(self) -> None:
        """Make the folder for receipts, and raise what would keep the results from being written: `OSError`, or `BadFile` if they would
        replace what they are about."""
        if self.results_file.resolve() in (self.file.resolve(), self.journal.resolve()):
            raise BadFile(
                f"{self.results_file}: the results would replace the file that they are about",
                hint="Name another file by --results.",
            )
        check_writable(self.journal)
        check_writable(self.results_file, private=True)
        if self.receipts is not None:
            try:
                self.receipts.mkdir(parents=True, exist_ok=True)
            except FileExistsError:
                sentence = f"{self.receipts} is a file, and receipts need a folder"
                raise BadFile(sentence, hint="Name a folder by --receipts.") from None
            check_writable(self.receipts / "receipt.json")


def _job(
    file: Annotated[
        Path | None,
        typer.Option(
            "--file",
            "-f",
            help="CSV, xlsx or ods with the columns id, creditor, amount, asset[, account, settle_by].",
        ),
    ] = None,
    skip_bad: Annotated[
        bool,
        typer.Option("--skip-bad", help="With --file: pay the good lines although others are bad."),
    ] = False,
    ignore_column: Annotated[
        list[str] | None,
        typer.Option(
            metavar="NAME",
            help="With --file: a column of the file that does not matter; may be repeated.",
        ),
    ] = None,
    sheet: Annotated[
        str,
        typer.Option(
            metavar="NAME",
            help="With --file: the sheet of a workbook to pay, if several have payments.",
        ),
    ] = "",
    dry_run: Annotated[
        bool,
        typer.Option(
            "--dry-run", help="With --file: show what would be paid; signs and sends nothing."
        ),
    ] = False,
    new_payments: Annotated[
        bool,
        typer.Option(
            "--new-payments",
            help="With --file: what looks like a payment of before under another id is a new one.",
        ),
    ] = False,
    pay_rejected: Annotated[
        bool,
        typer.Option(
            "--pay-rejected",
            help="With --file: pay only the lines that were rejected, under new ids; each is paid once.",
        ),
    ] = False,
    payees: Annotated[
        str,
        typer.Option(
            metavar="CODE",
            help="With --file: you have seen whom it names by your bank's directory; the dry run shows the code.",
        ),
    ] = "",
    results: Annotated[
        Path | None,
        typer.Option(
            help="With --file: where to write the results, as CSV or, if it ends in .xlsx, for Excel; default beside it."
        ),
    ] = None,
    receipts: Annotated[
        Path | None, typer.Option(help="With --file: keep every receipt in this folder.")
    ] = None,
) -> FileJob | None:
    """None without a file."""
    if file is None:
        if dry_run:
            raise typer.BadParameter("--dry-run goes with --file")
        return None
    return FileJob(
        file,
        skip_bad,
        results,
        receipts,
        ignored=tuple(ignore_column or ()),
        new_payments=new_payments,
        dry_run=dry_run,
        sheet=sheet,
        pay_rejected=pay_rejected,
        payees=payees,
    )


FileOptions = Annotated[FileJob | None, Group(_job)]
"""What `pay` takes beside a file; the validity and the time-out are those of one payment too."""
