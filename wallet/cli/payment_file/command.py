"""`tallystick pay --file`, which validates, signs, journals and sends the payments in a file, and
then writes the results.

Nothing is sent if any line is invalid, unless --skip-bad is given. The command can be rerun at any
time: it reports what was already paid and pays the rest. A line's original transaction is resent
until it is final. The line is signed again, under the same id, only if the original provably can
never settle.

`wallet.core.payment_file` defines the file format, `loader` detects reused ids, `results` writes
the results file, and `dry_run` prints the preview.
"""

from collections import Counter
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from dataclasses import dataclass, field, replace
from typing import TYPE_CHECKING

import typer

from tallystick.network.wire.reason_codes import RejectReason
from tallystick.wallet.cli.outcome_output import exit_of
from tallystick.wallet.cli.output import (
    DONE,
    NO,
    NOT_FINAL,
    REFUSED,
    UNREACHABLE,
    UNTRUSTED,
    USAGE,
    escape_controls,
    exit_code_of,
    is_interactive,
    reporting_errors,
    show_json,
)
from tallystick.wallet.cli.payment_file.duplicate_detection import register_journal
from tallystick.wallet.cli.payment_file.journal import Journal
from tallystick.wallet.cli.payment_file.lines import holdable_payment_of, key_of, transfer_of
from tallystick.wallet.cli.payment_file.loader import PaymentFileLoader, with_faults
from tallystick.wallet.cli.payment_file.options import FileJob
from tallystick.wallet.cli.payment_file.results import (
    SHOWN_MAX,
    PaymentResult,
    result_row,
    show_summary,
    write_receipts,
    write_results,
)
from tallystick.wallet.cli.reference_upload import note_references
from tallystick.wallet.cli.sent_record import SENT_RECORD
from tallystick.wallet.cli.wallet_factory import WalletOptions
from tallystick.wallet.core.outcomes import Expired, Rejected, Settled
from tallystick.wallet.core.payment_file import FILE_BYTES_MAX, Line, PaymentFile
from tallystick.wallet.core.retry_ids import sent_as
from tallystick.wallet.core.signed_transaction import Signed
from tallystick.wallet.errors import NotAccepted, OutcomeUnknown, WalletError
from tallystick.wallet.transport.network_file import read_bounded

if TYPE_CHECKING:
    from tallystick.network.wire.ids import AccountId, PaymentId
    from tallystick.wallet.client import Wallet

AGAIN = "Run the same command again to resume. Nothing is paid twice."

LOOKUPS = 16
"""Maximum number of concurrent receipt lookups."""


def pay_file(who: WalletOptions, job: FileJob, json: bool) -> None:
    """Run `pay --file` and exit with the code for the most severe outcome."""
    with reporting_errors(json):
        SENT_RECORD.again = AGAIN
        content = read_bounded(job.file, FILE_BYTES_MAX)
        wallet = who.wallet(key=True)
        desk = PaymentFileLoader(who, job, wallet, Journal.open(job.journal, wallet.digester))
        payments = desk.read(content, wallet.own_account)
        _stop_at_faults(job, payments, json)
        payments = desk.only_rejected(payments) if job.pay_rejected else desk.ask(payments)
        _stop_at_faults(job, payments, json)
        payments = with_faults(payments, desk.others)
        desk.directory.require_confirmation(job.payees, json)
        if desk.repeats and not json and is_interactive():
            _ask_whether_new()
        job.check_paths()
        course = _run(desk, payments.lines, json)
        ends = course.ends(payments.lines)
        exit_code = NOT_FINAL if course.interrupted else _exit_code(ends)
        SENT_RECORD.end(exit_code)
        desk.note_settled(ends)
        rows = [
            result_row(line, end, wallet.terms)
            for line, end in zip(payments.lines, ends, strict=True)
        ]
        written = write_results(job, payments, rows)
        if job.receipts is not None:
            write_receipts(job.receipts, ends)
        show_summary(job, payments, rows, json, written)
        if course.interrupted:
            _print_interrupted_summary(rows)
    raise typer.Exit(exit_code)


def preview_file(who: WalletOptions, job: FileJob, json: bool) -> None:
    """Run `pay --file --dry-run`: perform the same checks and print what would be paid, without
    signing, sending or writing anything.
    """
    from tallystick.wallet.cli.payment_file.dry_run import payer_without_key, show_preview

    with reporting_errors(json):
        content = read_bounded(job.file, FILE_BYTES_MAX)
        wallet = who.wallet(key=False)
        desk = PaymentFileLoader(who, job, wallet, Journal.open(job.journal, wallet.digester))
        payments = desk.read(content, payer_without_key(who, wallet))
        _stop_at_faults(job, payments, json)
        try:
            payments = desk.only_rejected(payments) if job.pay_rejected else desk.ask(payments)
        except WalletError as nobody:
            if job.pay_rejected:
                raise
            told = (
                "could not check whether any of these payments were made from another computer: "
                f"{nobody.sentence}"
            )
            payments = replace(payments, remarks=(*payments.remarks, told))
        _stop_at_faults(job, payments, json)
        payments = with_faults(payments, desk.others)
        signed = [desk.earlier(line) for line in payments.lines]
        ends = [desk.ends.get(key_of(line)) for line in payments.lines]
        show_preview(payments, signed, desk.settled, ends, wallet.terms, json, desk.directory)


@dataclass(slots=True)
class _RunProgress:
    """Progress of a `pay --file` run, kept so that an interrupted run can report it."""

    sent: dict[int, Signed] = field(default_factory=dict)
    """Transactions that may have been sent, by line position."""
    ended: dict[int, PaymentResult] = field(default_factory=dict)
    interrupted: bool = False

    def ends(self, lines: Sequence[Line]) -> list[PaymentResult]:
        """Return the outcome or error of each payment in the file, in file order.

        After an interrupt, ID_TAKEN is reported as unknown, because the same payment may have used
        the id.
        """
        return [self._end(position) for position in range(len(lines))]

    def named(self, lines: Sequence[Line]) -> "list[tuple[AccountId, PaymentId, str]]":
        """Return the account, payment id and text reference of every payment in the file that has
        been sent, in this run or an earlier one.

        Lines from earlier runs are included, because those runs may have stopped before uploading
        their references to the books service.
        """
        found = []
        for position, line in enumerate(lines):
            its = getattr(self.ended.get(position), "reference", None)
            if its is None and position in self.sent:
                its = self.sent[position].reference
            if its is not None:
                found.append((its.account, its.id, sent_as(line, its.id).id_text))
        return found

    def _end(self, position: int) -> PaymentResult:
        end = self.ended.get(position)
        if end is not None and not (self.interrupted and _is_taken(end)):
            return end
        if position not in self.sent:
            return WalletError("Interrupted: not sent", hint="Run the same command again.")
        return OutcomeUnknown("Interrupted: outcome not known yet", self.sent[position].reference)


def _run(desk: PaymentFileLoader, lines: Sequence[Line], json: bool) -> _RunProgress:
    """Send the payments and return the run's progress.

    Ctrl-C raises `KeyboardInterrupt` if nothing has been sent yet. Otherwise it ends the run early.
    """
    import asyncio

    course = _RunProgress()

    async def submit() -> None:
        async with desk.wallet as wallet:
            await wallet.reader.greet()  # before anything is signed
            with _progress(len(lines), json) as advance:
                await _submit(desk, lines, course, advance)
            await note_references(wallet, course.named(lines))

    try:
        asyncio.run(submit())
    except KeyboardInterrupt:
        if not course.sent:
            raise
        course.interrupted = True
    return course


async def _submit(
    desk: PaymentFileLoader,
    lines: Sequence[Line],
    course: _RunProgress,
    advance: Callable[[int], None],
) -> None:
    """Sign, journal and submit the lines.

    Previously signed transactions are resent unchanged, starting with those past their deadline.
    Any that provably can never settle are signed again together with the new lines.
    """
    wallet, now_ms = desk.wallet, desk.asked_ms or desk.wallet.now_ms()
    course.ended |= {
        n: end for n, line in enumerate(lines) if (end := desk.ends.get(key_of(line))) is not None
    }
    before = {n: signed for n, line in enumerate(lines) if (signed := desk.earlier(line))}
    overdue = {n: signed for n, signed in before.items() if signed.valid_until_ms < now_ms}

    async def hand_over(many: Mapping[int, Signed], done: int) -> None:
        places = list(many)
        course.sent |= many

        def ended(position: int, end: PaymentResult) -> None:
            if isinstance(end, Settled) and end.reference.digest in desk.settled:
                end = replace(end, settled_before=True)
            course.ended[places[position]] = end

        found = await wallet.submit_many(
            list(many.values()),
            sent_before=frozenset(place for place, n in enumerate(places) if n in before),
            timeout_s=desk.job.timeout_s,
            progress=lambda count: advance(done + count),
            ended=ended,
            wait="ordered",
        )
        for position, end in enumerate(found):  # includes transactions without a final outcome
            ended(position, end)

    if overdue:
        await hand_over(overdue, 0)
        for n in overdue:
            if _never_settles(course.ended[n]):
                del course.ended[n], before[n]
    for n, line in enumerate(lines):
        if n not in before and 0 < line.settle_by_ms < now_ms:
            sentence = "not sent: settle_by has passed"
            course.ended[n] = NotAccepted(RejectReason.SETTLE_BY_PASSED, sentence)
    valid_for_ms = None if desk.job.valid_for_s is None else desk.job.valid_for_s * 1_000
    left = [n for n in range(len(lines)) if n not in course.ended]
    draft = holdable_payment_of if desk.job.may_wait else transfer_of
    due = {
        n: before.get(n) or wallet.sign(draft(wallet, lines[n], now_ms, valid_for_ms)) for n in left
    }
    new = [n for n in left if desk.journal.signed.get(key_of(lines[n])) is not due[n]]
    names = {key_of(lines[n]): lines[n].id_text for n in new}
    desk.journal.note([due[n] for n in new], names)
    register_journal(desk.journal.path, desk.who.folder)
    await hand_over(due, len(lines) - len(left))
    taken = [n for n, end in course.ended.items() if _is_taken(end)]
    firsts = await _first_outcomes(
        wallet, [lines[n] for n in taken], [course.ended[n] for n in taken]
    )
    course.ended |= dict(zip(taken, firsts, strict=True))
    course.ended |= await _paid_again(wallet, lines, course.ended)


async def _paid_again(
    wallet: "Wallet", lines: Sequence[Line], ends: Mapping[int, PaymentResult]
) -> dict[int, PaymentResult]:
    """Find the payments that were rejected in an earlier run and have since been paid under a new
    id. Return their outcomes, keyed by position in the payment file.
    """
    from tallystick.wallet.cli.payment_file.retry_rejected import rejected_lines

    places = {lines[n].number: n for n, end in ends.items() if _was_rejected_before(end)}
    if not places:
        return {}
    again = await rejected_lines(wallet, [lines[n] for n in places.values()])
    known = {places[line.number]: again.ends.get(key_of(line)) for line in again.lines}
    return {n: end for n, end in known.items() if end is not None}


def _was_rejected_before(end: PaymentResult) -> bool:
    """Return whether the payment was rejected or expired on the ledger in an earlier run, so that
    its id cannot be used again.
    """
    if isinstance(end, Rejected):
        return end.rejected_before and end.reason is not RejectReason.ID_TAKEN
    return isinstance(end, Expired) and end.expired_before


async def _first_outcomes(
    wallet: "Wallet", lines: Sequence[Line], ends: Sequence[PaymentResult]
) -> list[PaymentResult]:
    """Replace each duplicate-id rejection (ID_TAKEN) with the original payment's outcome if the
    rejected transaction merely repeated that payment.

    This happens when the journal was lost or two runs overlapped.
    """
    import asyncio

    gate = asyncio.Semaphore(LOOKUPS)

    async def first(line: Line, end: PaymentResult) -> PaymentResult:
        async with gate:
            try:
                return await wallet.first_outcome(transfer_of(wallet, line), end)
            except OutcomeUnknown as waits:
                return waits

    return await asyncio.gather(*map(first, lines, ends))


def _is_taken(end: PaymentResult | None) -> bool:
    """Return whether a payment was rejected because its id was already used (ID_TAKEN), possibly by
    an earlier attempt at the same payment.
    """
    return isinstance(end, Rejected) and end.reason is RejectReason.ID_TAKEN


def _never_settles(end: PaymentResult) -> bool:
    """Return whether the transaction was never ordered and provably never will be, so that it is
    safe to sign again under the same id.
    """
    return isinstance(end, Expired) and end.receipt is None


def _stop_at_faults(job: FileJob, payments: PaymentFile, json: bool) -> None:
    """If the payment file has errors, print them and exit without sending anything. With
    --skip-bad, continue instead as long as some lines are valid.
    """
    faults = payments.faults
    if not faults or (job.skip_bad and payments.lines):
        return
    others = ", or pass --skip-bad to pay the others" if payments.lines else ""
    advice = f"Correct the lines{others}." if faults[0].line else ""
    if json:
        shown = [
            {"line": each.line, "column": each.column or None, "position": each.position or None, "sentence": each.sentence} | ({"cell": each.cell} if each.cell else {})
            for each in faults
        ]  # fmt: skip
        error = {
            "code": "BAD_FILE",
            "sentence": f"{job.file}: {len(faults)} error{'s' * (len(faults) != 1)}; nothing was sent",
            "hint": advice or "See the `faults` list.",
        }
        show_json({"error": error, "faults": shown})
        raise typer.Exit(USAGE)
    for fault in faults[:SHOWN_MAX]:
        typer.secho(escape_controls(f"{job.file}: {fault}"), fg="red", err=True)
    if len(faults) > SHOWN_MAX:
        typer.echo(f"… and {len(faults) - SHOWN_MAX} more; --json lists all", err=True)
    typer.echo(f"Nothing was sent. {advice}".strip(), err=True)
    raise typer.Exit(USAGE)


def _ask_whether_new() -> None:
    """Ask the user to confirm that payments whose ids were used before are really new, and exit if
    the user declines.

    Non-interactive runs skip this prompt and only get a warning.
    """
    if not typer.confirm("Are these new payments?", err=True):
        typer.echo("Nothing was sent. Remove the lines that are already paid.", err=True)
        raise typer.Exit(USAGE)


def _print_interrupted_summary(rows: Sequence[Mapping[str, object]]) -> None:
    counts = Counter(
        "not known yet" if row["outcome"] == "unknown" else row["outcome"] for row in rows
    )
    stands = ", ".join(f"{count} {outcome}" for outcome, count in counts.items())
    typer.secho(f"Interrupted. Of {len(rows)} payments: {stands}.", fg="yellow", err=True)
    typer.echo(AGAIN, err=True)


def _exit_code(ends: Sequence[PaymentResult]) -> int:
    """Return the command's exit code, which is that of the most severe result among the file's
    payments.

    From most to least severe: outcome unknown, response untrusted, network unreachable, refused
    before ordering, usage error, rejected.
    """
    codes = {exit_code_of(end) if isinstance(end, WalletError) else exit_of(end) for end in ends}
    order = (NOT_FINAL, UNTRUSTED, UNREACHABLE, REFUSED, USAGE, NO)
    return next((code for code in order if code in codes), DONE)


@contextmanager
def _progress(total: int, json: bool) -> Iterator[Callable[[int], None]]:
    """Show a progress bar on standard error if it is a terminal, and yield a function that updates
    it.
    """
    from rich.console import Console

    console = Console(stderr=True)
    if json or not console.is_terminal:
        yield lambda done: None
        return
    from rich.progress import BarColumn, MofNCompleteColumn, Progress, TextColumn, TimeElapsedColumn

    columns = (TextColumn("paying"), BarColumn(), MofNCompleteColumn(), TimeElapsedColumn())
    with Progress(*columns, console=console) as progress:
        task = progress.add_task("pay", total=total)
        yield lambda done: progress.update(task, completed=done)
