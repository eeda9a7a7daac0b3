"""Output of `pay --file`: the results file, the receipts and the terminal summary.

Results files are opened in spreadsheets, so text is escaped to prevent formula injection. A write
failure after sending is only a warning, because the exit code must reflect the payments' outcomes.
"""

import codecs
import csv
import io
import re
from collections import Counter
from collections.abc import Sequence
from contextlib import suppress
from decimal import Decimal
from itertools import chain
from operator import itemgetter
from pathlib import Path
from typing import Any, Final

import typer

from tallystick.common.atomic_files import write_output
from tallystick.network.wire.errors import Refused
from tallystick.network.wire.reason_codes import RejectReason
from tallystick.wallet.cli.outcome_output import outcome_document
from tallystick.wallet.cli.output import bad_path, escape_controls, show_json, show_table
from tallystick.wallet.cli.payment_file.journal import FILE_BYTES_MAX
from tallystick.wallet.cli.payment_file.options import FileJob
from tallystick.wallet.core.account_limits import Bound
from tallystick.wallet.core.held_error import Held
from tallystick.wallet.core.outcomes import FinalOutcome, Rejected, RuleFinding, Settled
from tallystick.wallet.core.payment_file import Line, PaymentFile
from tallystick.wallet.core.payment_table import tables_in
from tallystick.wallet.core.retry_ids import sent_as
from tallystick.wallet.core.tx_builder import Terms
from tallystick.wallet.errors import BadFile, NotAccepted, OutcomeUnknown, WalletError
from tallystick.wallet.tabular.rows import bare
from tallystick.wallet.tabular.spreadsheet_writer import (
    Cell,
    escape_formulas,
    unescape_formulas,
    workbook_of,
)
from tallystick.wallet.tabular.xlsx_reader import ZIP
from tallystick.wallet.transport.network_file import read_bounded

PaymentResult = FinalOutcome | WalletError

SHOWN_MAX: Final = 50
"""Maximum number of lines printed to a terminal. --json lists all of them."""

COLUMNS: Final = (
    "line", "id", "account", "outcome", "reason", "height", "detail", "payer", "payee", "amount", "asset",
)  # fmt: skip

WIDTHS: Final = {
    "line": 6, "id": 24, "amount": 16, "asset": 6, "outcome": 10, "reason": 22, "detail": 60, "height": 9, "payee": 42, "account": 42,
}  # fmt: skip
"""Columns of an .xlsx results file, with their widths in characters."""

_SIGNED: Final = re.compile(r"[+-][0-9]+(\.[0-9]+)?")


def payment_row(line: Line, terms: Terms) -> dict[str, Any]:
    """Return the result columns that come from the payment file: line, id, payer, payee, amount and
    asset.
    """
    return {
        "line": line.number,
        "id": line.id_text,
        "account": line.account.hex(),
        "payer": line.account.hex(),
        "payee": line.creditor.hex(),
        "amount": terms.text(line.amount_minor, line.asset),
        "asset": line.asset,
    }


def result_row(line: Line, end: PaymentResult, terms: Terms) -> dict[str, Any]:
    """Return the results row for one payment.

    Its `outcome` is settled, rejected, expired, held, unknown, refused or error.
    """
    row = payment_row(line, terms)
    if isinstance(end, Held):
        held = end.outcome
        return row | {
            "outcome": held.state,
            "reason": held.reason.code,
            "detail": held.reason.sentence,
            "height": held.height,
            "digest": held.reference.digest.hex(),
        }
    if isinstance(end, WalletError):
        outcome = (
            "unknown"
            if isinstance(end, OutcomeUnknown)
            else "refused"
            if isinstance(end, NotAccepted)
            else "error"
        )
        return row | {"outcome": outcome, "reason": end.code, "detail": end.sentence}
    document = outcome_document(end, terms)
    wanted = (
        "outcome",
        "reason",
        "detail",
        "height",
        "time_ms",
        "digest",
        "findings",
        "settled_before",
    )
    row |= {name: document[name] for name in wanted if name in document}
    if isinstance(end, Settled) and end.settled_before:
        paid = sent_as(line, end.reference.id)
        under = "" if paid is line else f" as {paid.id_text}"
        row["detail"] = f"already paid{under}, in block {end.height}"
    elif isinstance(end, Rejected):
        passed = [each for each in end.findings if each.observed_minor > each.threshold_minor]
        said = [
            row.get("detail", ""),
            *(describe_limit(each, terms, line.asset) for each in passed[:1]),
        ]
        row["detail"] = " ".join(said)
    return row


def describe_limit(finding: RuleFinding, terms: Terms, asset: str) -> str:
    """Describe the limit that rejected a payment. For a rolling limit, include the remaining
    headroom.
    """
    limit = f"The limit is {terms.text(finding.threshold_minor, asset)} {asset}"
    if finding.rule != Bound.ROLLING.value:
        return f"{limit}."
    left = terms.text(max(0, finding.headroom_minor), asset)
    return f"{limit}, and the account can still send {left}."


def write_results(job: FileJob, payments: PaymentFile, rows: Sequence[dict[str, Any]]) -> bool:
    """Write the results file, or print a warning and return False if that fails.

    Every run rewrites the file in full, so it always covers every line.
    """
    skipped = [
        {"line": fault.line, "outcome": "skipped", "detail": fault.sentence}
        for fault in payments.faults
    ]
    ordered = sorted((*rows, *skipped), key=itemgetter("line"))
    content = _workbook(ordered) if job.results_file.suffix.lower() == ".xlsx" else _csv(ordered)
    try:
        write_output(job.results_file, content, private=True)
    except OSError as error:
        warn_not_written(error)
        return False
    return True


def rejections(results: Path) -> dict[tuple[str, str], str]:
    """Return the rejection reasons in a results file, by (account, id).

    Nothing was or will be paid under these ids. ID_TAKEN rejections are omitted, because another
    payment has used that id.
    """
    return {
        (row.get("account") or "", row["id"]): row.get("reason") or ""
        for row in rows_in(results)
        if row.get("outcome") == "rejected" and row.get("reason") != RejectReason.ID_TAKEN.code
    }


def rows_in(results: Path) -> list[dict[str, str]]:
    """Read the results file of an earlier `pay --file` run, and remove the spreadsheet escaping
    from its payment ids. Return an empty list if the file is unreadable.
    """
    try:
        content = read_bounded(results, FILE_BYTES_MAX)
        if content.startswith(ZIP):
            names, *cells = (row.cells for table in tables_in(content) for row in table.rows())
            rows = [dict(zip(names, each, strict=False)) for each in cells]
        else:
            rows = list(csv.DictReader(io.StringIO(content.decode("utf-8-sig"))))
    except (BadFile, Refused, ValueError, csv.Error):
        return []
    return [row | {"id": bare(unescape_formulas(row.get("id") or ""))} for row in rows]


def write_receipts(folder: Path, ends: Sequence[PaymentResult]) -> None:
    """Write each receipt to `folder`, in a file named after the payment id."""
    from tallystick.network.proofs.json_format import receipt_to_bytes

    path = folder
    try:
        for end in ends:
            if not isinstance(end, WalletError) and end.receipt is not None:
                # No fsync per file, because there can be many. Rerunning the command restores lost
                # receipts.
                path = folder / f"{end.reference.id.hex()}.json"
                path.write_bytes(receipt_to_bytes(end.receipt))
    except OSError as error:
        warn_not_written(error)
        with suppress(OSError):
            path.unlink()  # a truncated receipt would look forged


def show_summary(
    job: FileJob, payments: PaymentFile, rows: Sequence[dict[str, Any]], json: bool, written: bool
) -> None:
    """Print the number of payments with each outcome, and the next steps."""
    if json:
        skipped = [{"line": each.line, "sentence": str(each)} for each in payments.faults]
        show_json(
            {
                "payments": len(rows),
                "summary": [
                    {"outcome": outcome, "reason": reason or None, "payments": count}
                    for outcome, reason, count in _counted(rows)
                ],
                "settled_before": sum(bool(row.get("settled_before")) for row in rows),
                "results_file": str(job.results_file) if written else None,
                "skipped": skipped,
                "warnings": payments.remarks,
                "results": rows,
            }
        )
        return
    show_table(("outcome", "reason", "payments"), _in_words(rows))
    for fault in payments.faults[:SHOWN_MAX]:
        typer.secho(f"skipped: {escape_controls(fault)}", fg="yellow", err=True)
    where = f"Results for each line: {job.results_file}. " if written else ""
    typer.echo(f"{where}Run the same command again to resume or refresh the results.")
    if any(row["outcome"] == "held" for row in rows):
        typer.echo(
            "Held payments await manual review, with their funds reserved. Do not pay them again."
        )
    if any(row["outcome"] in ("rejected", "expired") and row.get("height") for row in rows):
        typer.echo(
            "Rejected payments were not paid. Fix the cause, then use --pay-rejected to retry "
            "them under new ids."
        )


def _counted(rows: Sequence[dict[str, Any]]) -> list[tuple[str, str, int]]:
    counts = Counter((row["outcome"], row.get("reason") or "") for row in rows)
    return [(outcome, reason, count) for (outcome, reason), count in sorted(counts.items())]


def _in_words(rows: Sequence[dict[str, Any]]) -> list[tuple[str, str, int]]:
    """Count the outcomes for the summary table, listing previously paid lines separately from those
    paid in this run.
    """
    heights = [row["height"] for row in rows if row.get("settled_before")]
    counted = _counted([row for row in rows if not row.get("settled_before")])
    if not heights:
        return counted
    first, last = min(heights), max(heights)
    where = f"in block {first}" if first == last else f"in blocks {first} to {last}"
    return [("already paid", where, len(heights)), *counted]


def warn_not_written(error: OSError) -> None:
    """Warn that an output file could not be written. The exit code still reflects the payments'
    outcomes.
    """
    sentence = escape_controls(bad_path(error).sentence)
    typer.secho(f"warning: not written: {sentence}", fg="yellow", err=True)
    typer.echo("         The outcomes of the payments are not affected.", err=True)


def _csv(rows: Sequence[dict[str, Any]]) -> bytes:
    text = io.StringIO()
    writer = csv.DictWriter(text, COLUMNS, lineterminator="\n", extrasaction="ignore")
    writer.writeheader()
    writer.writerows({name: _as_text(value) for name, value in row.items()} for row in rows)
    content = text.getvalue().encode()
    # Without a byte order mark, Excel shows März as MÃ¤rz.
    return content if content.isascii() else codecs.BOM_UTF8 + content


def _as_text(value: object) -> object:
    """Prefix a value with an apostrophe if a spreadsheet would evaluate it as a formula. Signed
    numbers are left unchanged.
    """
    return (
        escape_formulas(value) if isinstance(value, str) and not _SIGNED.fullmatch(value) else value
    )


def _workbook(rows: Sequence[dict[str, Any]]) -> bytes:
    amounts = (row | {"amount": Decimal(row["amount"])} if "amount" in row else row for row in rows)
    cells = ([_or_empty(row.get(name)) for name in WIDTHS] for row in amounts)
    return workbook_of("Results", list(WIDTHS.values()), chain([list(WIDTHS)], cells))


def _or_empty(cell: Cell | None) -> Cell:
    return "" if cell is None else cell
