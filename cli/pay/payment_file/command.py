"""`tallystick pay --file`, which validates, signs, journals and sends the payments in a file, and
then writes the results.

Nothing is sent if any line is invalid, unless --skip-bad is given. The command can be rerun at any
time: it reports what was already paid and pays the rest. A line's original transaction is resent
until it is final. The line is signed again, under the same id, only if the original provably can
never settle.

`wallet.core.payment_file` defines the file format, `loader` detects reused ids, `results` writes
the results file, and `dry_run` prints the preview.
"""

import asyncio
from collections import Counter
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from dataclasses import dataclass, field, replace

import typer

from tallystick.cli.pay.payment_file.approval import request_approvals
from tallystick.cli.pay.payment_file.dry_run import find_payer_without_key, show_preview
from tallystick.cli.pay.payment_file.loader import PaymentFileLoader, add_line_errors
from tallystick.cli.pay.payment_file.options import FileJob
from tallystick.cli.pay.payment_file.results import (
    SHOWN_MAX,
    build_result_row,
    get_remembered_outcome,
    show_summary,
    write_receipts,
    write_results,
)
from tallystick.cli.wallet_support.outcome_output import exit_code_for_outcome
from tallystick.cli.wallet_support.output import (
    EXIT_NOT_FINAL,
    EXIT_OK,
    EXIT_REFUSED,
    EXIT_REJECTED,
    EXIT_UNREACHABLE,
    EXIT_UNTRUSTED,
    EXIT_USAGE,
    Finished,
    confirm_or_exit,
    exit_code_for_error,
    exit_with_error,
    is_interactive,
)
from tallystick.cli.wallet_support.reference_upload import upload_references
from tallystick.cli.wallet_support.sent_record import SENT_RECORD
from tallystick.cli.wallet_support.wallet_factory import WalletOptions
from tallystick.network.wire.ids import AccountId, PaymentId
from tallystick.network.wire.reason_codes import RejectReason
from tallystick.wallet.client import Wallet
from tallystick.wallet.core.display_text import escape_controls
from tallystick.wallet.core.outcomes import Expired, Rejected, Settled
from tallystick.wallet.core.payment_file import FILE_BYTES_MAX, Line, PaymentFile
from tallystick.wallet.core.retry_ids import line_as_sent
from tallystick.wallet.core.signed_transaction import Signed
from tallystick.wallet.errors import BadFile, NotAccepted, OutcomeUnknown, WalletError
from tallystick.wallet.payment_files.duplicate_detection import register_journal
from tallystick.wallet.payment_files.journal import Journal
from tallystick.wallet.payment_files.lines import (
    PaymentResult,
    build_holdable_payment,
    build_transfer,
    line_key,
)
from tallystick.wallet.payment_files.retry_rejected import plan_retries
from tallystick.wallet.transport.network_file import read_size_limited_file

RESUME_HINT = "Run the same command again to resume. Nothing is paid twice."

CONCURRENT_LOOKUPS_MAX = 16
"""Maximum number of concurrent receipt lookups."""


def pay_file(options: WalletOptions, job: FileJob, json: bool) -> None:
    """Run `pay --file` and exit with the code for the most severe outcome."""
    SENT_RECORD.rerun_hint = RESUME_HINT
    content = read_size_limited_file(job.file, FILE_BYTES_MAX)
    wallet = options.create_wallet(key=True)
    loader = PaymentFileLoader(options, job, wallet, Journal.open(job.journal, wallet.digester))
    payments = loader.load(content, wallet.own_account)
    _exit_on_errors(job, payments, json)
    if job.pay_rejected:
        original_lines = payments.lines
        payments = loader.prepare_retry(payments)
        _upload_rejected_references(options, original_lines, payments.lines)
    else:
        payments = loader.check_against_network(payments)
    _exit_on_errors(job, payments, json)
    payments = add_line_errors(payments, loader.skipped_lines)
    loader.directory.require_confirmation(job.payees, json)
    if loader.repeats and not json and is_interactive():
        refusal = "Nothing was sent. Remove the lines that are already paid."
        confirm_or_exit("Are these new payments?", refusal)
    job.check_paths()
    run_progress = _send_payments(loader, payments.lines, json)
    results = run_progress.list_results(payments.lines)
    exit_code = EXIT_NOT_FINAL if run_progress.interrupted else _worst_exit_code(results)
    SENT_RECORD.finish(exit_code)
    loader.record_settled(results)
    rows = [
        build_result_row(line, result, wallet.terms)
        for line, result in zip(payments.lines, results, strict=True)
    ]
    results_written = write_results(job, payments, rows)
    if job.receipts is not None:
        write_receipts(job.receipts, results)
    show_summary(job, payments, rows, json, results_written)
    if run_progress.interrupted:
        _print_interrupted_summary(rows)
    raise Finished(exit_code)


def preview_file(options: WalletOptions, job: FileJob, json: bool) -> None:
    """Run `pay --file --dry-run`: perform the same checks and print what would be paid, without
    signing, sending or writing anything.
    """
    content = read_size_limited_file(job.file, FILE_BYTES_MAX)
    wallet = options.create_wallet(key=False)
    loader = PaymentFileLoader(options, job, wallet, Journal.open(job.journal, wallet.digester))
    payments = loader.load(content, find_payer_without_key(options, wallet))
    _exit_on_errors(job, payments, json)
    try:
        if job.pay_rejected:
            payments = loader.prepare_retry(payments)
        else:
            payments = loader.check_against_network(payments)
    except WalletError as error:
        if job.pay_rejected:
            raise
        warning = (
            "could not check whether any of these payments were made from another computer: "
            f"{error.message}"
        )
        payments = replace(payments, remarks=(*payments.remarks, warning))
    _exit_on_errors(job, payments, json)
    payments = add_line_errors(payments, loader.skipped_lines)
    earlier_transactions = [loader.find_earlier_transaction(line) for line in payments.lines]
    results = [loader.outcomes.get(line_key(line)) for line in payments.lines]
    show_preview(
        payments,
        earlier_transactions,
        loader.settled,
        results,
        wallet.terms,
        json,
        loader.directory,
    )


def _upload_rejected_references(
    options: WalletOptions, original_lines: Sequence[Line], planned_lines: Sequence[Line]
) -> None:
    """Upload the references of the lines that are retried, in case their first run did not.

    Without its reference, a rejected payment's page cannot show the retry.
    """
    planned_ids = {line.number: line.id for line in planned_lines}
    references = [
        (line.account, line.id, line.id_text)
        for line in original_lines
        if planned_ids.get(line.number, line.id) != line.id
    ]
    options.run(lambda wallet: upload_references(wallet, references), key=False)


@dataclass(slots=True)
class _RunProgress:
    """Progress of a `pay --file` run, kept so that an interrupted run can report it."""

    sent: dict[int, Signed] = field(default_factory=dict)
    """Transactions that may have been sent, by line position."""
    results: dict[int, PaymentResult] = field(default_factory=dict)
    interrupted: bool = False

    def list_results(self, lines: Sequence[Line]) -> list[PaymentResult]:
        """Return the outcome or error of each payment in the file, in file order.

        After an interrupt, ID_TAKEN is reported as unknown, because the same payment may have used
        the id.
        """
        return [self._get_result(position) for position in range(len(lines))]

    def list_sent_references(self, lines: Sequence[Line]) -> list[tuple[AccountId, PaymentId, str]]:
        """Return the account, payment id and text reference of every payment in the file that has
        been sent, in this run or an earlier one.

        Lines from earlier runs are included, because those runs may have stopped before uploading
        their references to the books service.
        """
        references = []
        for position, line in enumerate(lines):
            reference = getattr(self.results.get(position), "reference", None)
            if reference is None and position in self.sent:
                reference = self.sent[position].reference
            if reference is not None:
                sent_line = line_as_sent(line, reference.id)
                references.append((reference.account, reference.id, sent_line.id_text))
        return references

    def _get_result(self, position: int) -> PaymentResult:
        result = self.results.get(position)
        if result is not None and not (self.interrupted and _is_id_taken(result)):
            return result
        if position not in self.sent:
            return WalletError("Interrupted: not sent", hint="Run the same command again.")
        return OutcomeUnknown("Interrupted: outcome not known yet", self.sent[position].reference)


def _send_payments(loader: PaymentFileLoader, lines: Sequence[Line], json: bool) -> _RunProgress:
    """Send the payments and return the run's progress.

    Ctrl-C raises `KeyboardInterrupt` if nothing has been sent yet. Otherwise it ends the run early.
    """
    run_progress = _RunProgress()

    async def submit() -> None:
        async with loader.wallet as wallet:
            await wallet.reader.greet()  # before anything is signed
            with _show_progress(len(lines), json) as advance:
                await _submit_lines(loader, lines, run_progress, advance)
            await upload_references(wallet, run_progress.list_sent_references(lines))
            await _report_bank_declines(wallet, run_progress.results.values())

    try:
        asyncio.run(submit())
    except KeyboardInterrupt:
        if not run_progress.sent:
            raise
        run_progress.interrupted = True
    return run_progress


async def _report_bank_declines(wallet: Wallet, results: Iterable[PaymentResult]) -> None:
    for result in results:
        if isinstance(result, Rejected) and result.reason is RejectReason.DECLINED:
            if decline := await wallet.explain_decline(result):
                typer.echo(f"DECLINED: {escape_controls(decline)}", err=True)
            return


async def _submit_lines(
    loader: PaymentFileLoader,
    lines: Sequence[Line],
    run_progress: _RunProgress,
    advance: Callable[[int], None],
) -> None:
    """Sign, journal and submit the lines.

    Previously signed transactions are resent unchanged, starting with those past their deadline.
    Any that provably can never settle are signed again together with the new lines.
    """
    wallet = loader.wallet
    now_ms = loader.queried_ms or loader.wallet.now_ms()
    run_progress.results |= {
        index: result
        for index, line in enumerate(lines)
        if (result := loader.outcomes.get(line_key(line))) is not None
    }
    signed_earlier = {
        index: signed
        for index, line in enumerate(lines)
        if index not in run_progress.results and (signed := loader.find_earlier_transaction(line))
    }
    overdue_batch = {
        index: signed for index, signed in signed_earlier.items() if signed.valid_until_ms < now_ms
    }

    async def submit_batch(batch: Mapping[int, Signed], done_count: int) -> None:
        line_indexes = list(batch)
        run_progress.sent |= batch

        def record_result(position: int, outcome: PaymentResult) -> None:
            if isinstance(outcome, Settled) and outcome.reference.digest in loader.settled:
                outcome = replace(outcome, settled_before=True)
            run_progress.results[line_indexes[position]] = outcome

        batch_results = await wallet.submit_many(
            list(batch.values()),
            sent_before=frozenset(
                offset for offset, index in enumerate(line_indexes) if index in signed_earlier
            ),
            timeout_s=loader.job.timeout_s,
            progress=lambda count: advance(done_count + count),
            ended=record_result,
            wait="ordered",
        )
        # The results include transactions without a final outcome.
        for position, result in enumerate(batch_results):
            record_result(position, result)

    if overdue_batch:
        await submit_batch(overdue_batch, done_count=0)
        for index in overdue_batch:
            if _can_never_settle(run_progress.results[index]):
                del run_progress.results[index]
                del signed_earlier[index]
    for index, line in enumerate(lines):
        if index not in signed_earlier and 0 < line.settle_by_ms < now_ms:
            message = "not sent: settle_by has passed"
            run_progress.results.setdefault(
                index, NotAccepted(RejectReason.SETTLE_BY_PASSED, message)
            )
    known_indexes = run_progress.results.keys() | signed_earlier.keys()
    new_indexes = [index for index in range(len(lines)) if index not in known_indexes]
    run_progress.results |= await request_approvals(wallet, loader.job, lines, new_indexes, now_ms)
    unsent_indexes = [index for index in range(len(lines)) if index not in run_progress.results]
    to_send = _sign_and_journal_lines(loader, lines, unsent_indexes, signed_earlier, now_ms)
    await submit_batch(to_send, len(lines) - len(unsent_indexes))
    await _resolve_earlier_attempts(wallet, lines, run_progress.results)


async def _resolve_earlier_attempts(
    wallet: Wallet, lines: Sequence[Line], results: dict[int, PaymentResult]
) -> None:
    """Update `results` with the outcomes of original payments and of retries under new ids."""
    duplicate_indexes = [index for index, result in results.items() if _is_id_taken(result)]
    original_results = await _resolve_duplicate_ids(
        wallet,
        [lines[index] for index in duplicate_indexes],
        [results[index] for index in duplicate_indexes],
    )
    results.update(zip(duplicate_indexes, original_results, strict=True))
    results.update(await _find_paid_retries(wallet, lines, results))


def _sign_and_journal_lines(
    loader: PaymentFileLoader,
    lines: Sequence[Line],
    line_indexes: Sequence[int],
    signed_earlier: Mapping[int, Signed],
    now_ms: int,
) -> dict[int, Signed]:
    """Return a journaled transaction for each remaining line, reusing those signed earlier."""
    wallet = loader.wallet
    valid_for_ms = None if loader.job.valid_for_s is None else loader.job.valid_for_s * 1_000
    build_draft = build_holdable_payment if loader.job.allow_hold else build_transfer
    transactions = {}
    for index in line_indexes:
        if earlier_transaction := signed_earlier.get(index):
            transactions[index] = earlier_transaction
        else:
            transactions[index] = wallet.sign(
                build_draft(wallet, lines[index], now_ms, valid_for_ms)
            )
    new_indexes = [
        index
        for index in line_indexes
        if loader.journal.signed.get(line_key(lines[index])) is not transactions[index]
    ]
    id_texts = {line_key(lines[index]): lines[index].id_text for index in new_indexes}
    loader.journal.record_signed([transactions[index] for index in new_indexes], id_texts)
    register_journal(loader.journal.path, loader.wallet_options.folder)
    return transactions


async def _find_paid_retries(
    wallet: Wallet, lines: Sequence[Line], results: Mapping[int, PaymentResult]
) -> dict[int, PaymentResult]:
    """Find the payments that were rejected in an earlier run and have since been paid under a new
    id. Return their outcomes, keyed by position in the payment file.
    """
    index_by_line = {
        lines[index].number: index
        for index, result in results.items()
        if _was_rejected_before(result)
    }
    if not index_by_line:
        return {}
    retry_plan = await plan_retries(wallet, [lines[index] for index in index_by_line.values()])
    retry_results = {
        index_by_line[line.number]: retry_plan.outcomes.get(line_key(line))
        for line in retry_plan.lines
    }
    return {index: result for index, result in retry_results.items() if result is not None}


def _was_rejected_before(result: PaymentResult) -> bool:
    """Return whether the payment was rejected or expired on the ledger in an earlier run, so that
    its id cannot be used again.
    """
    if isinstance(result, Rejected):
        return result.rejected_before and result.reason is not RejectReason.ID_TAKEN
    if use := get_remembered_outcome(result):
        return use.has_failed
    return isinstance(result, Expired) and result.expired_before


async def _resolve_duplicate_ids(
    wallet: Wallet, lines: Sequence[Line], results: Sequence[PaymentResult]
) -> list[PaymentResult]:
    """Replace each duplicate-id rejection (ID_TAKEN) with the original payment's outcome if the
    rejected transaction merely repeated that payment.

    This happens when the journal was lost or two runs overlapped.
    """
    semaphore = asyncio.Semaphore(CONCURRENT_LOOKUPS_MAX)

    async def resolve_duplicate(line: Line, result: PaymentResult) -> PaymentResult:
        async with semaphore:
            try:
                return await wallet.find_original_outcome(build_transfer(wallet, line), result)
            except OutcomeUnknown as error:
                return error

    return await asyncio.gather(*map(resolve_duplicate, lines, results))


def _is_id_taken(result: PaymentResult | None) -> bool:
    """Return whether a payment was rejected because its id was already used (ID_TAKEN), possibly by
    an earlier attempt at the same payment.
    """
    return isinstance(result, Rejected) and result.reason is RejectReason.ID_TAKEN


def _can_never_settle(result: PaymentResult) -> bool:
    """Return whether the transaction was never ordered and provably never will be, so that it is
    safe to sign again under the same id.
    """
    return isinstance(result, Expired) and result.receipt is None


def _exit_on_errors(job: FileJob, payments: PaymentFile, json: bool) -> None:
    """If the payment file has errors, print them and exit without sending anything. With
    --skip-bad, continue instead as long as some lines are valid.
    """
    errors = payments.errors
    if not errors or (job.skip_bad and payments.lines):
        return
    skip_hint = ", or pass --skip-bad to pay the others" if payments.lines else ""
    advice = f"Correct the lines{skip_hint}." if errors[0].line else ""
    if json:
        error_rows = [
            {
                "line": line_error.line,
                "column": line_error.column or None,
                "position": line_error.position or None,
                "sentence": line_error.sentence,
            }
            | ({"cell": line_error.cell} if line_error.cell else {})
            for line_error in errors
        ]
        noun = "error" if len(errors) == 1 else "errors"
        message = f"{job.file}: {len(errors)} {noun}; nothing was sent"
        summary = BadFile(message, hint=advice or "See the `faults` list.")
        exit_with_error(summary, json, progress={"faults": error_rows})
    for line_error in errors[:SHOWN_MAX]:
        typer.secho(escape_controls(f"{job.file}: {line_error}"), fg="red", err=True)
    if len(errors) > SHOWN_MAX:
        typer.echo(f"… and {len(errors) - SHOWN_MAX} more; --json lists all", err=True)
    typer.echo(f"Nothing was sent. {advice}".strip(), err=True)
    raise typer.Exit(EXIT_USAGE)


def _print_interrupted_summary(rows: Sequence[Mapping[str, object]]) -> None:
    counts = Counter(
        "not known yet" if row["outcome"] == "unknown" else row["outcome"] for row in rows
    )
    summary = ", ".join(f"{count} {outcome}" for outcome, count in counts.items())
    typer.secho(f"Interrupted. Of {len(rows)} payments: {summary}.", fg="yellow", err=True)
    typer.echo(RESUME_HINT, err=True)


def _exit_code_for_result(result: PaymentResult) -> int:
    if use := get_remembered_outcome(result):
        return EXIT_OK if use.is_settled else EXIT_REJECTED
    if isinstance(result, WalletError):
        return exit_code_for_error(result)
    return exit_code_for_outcome(result)


def _worst_exit_code(results: Sequence[PaymentResult]) -> int:
    """Return the command's exit code, which is that of the most severe result among the file's
    payments.

    From most to least severe: outcome unknown, response untrusted, network unreachable, refused
    before ordering, usage error, rejected.
    """
    codes = set(map(_exit_code_for_result, results))
    severity_order = (
        EXIT_NOT_FINAL,
        EXIT_UNTRUSTED,
        EXIT_UNREACHABLE,
        EXIT_REFUSED,
        EXIT_USAGE,
        EXIT_REJECTED,
    )
    return next((code for code in severity_order if code in codes), EXIT_OK)


@contextmanager
def _show_progress(total: int, json: bool) -> Iterator[Callable[[int], None]]:
    from rich.console import Console

    console = Console(stderr=True)
    if json or not console.is_terminal:
        yield lambda completed: None
        return
    from rich.progress import BarColumn, MofNCompleteColumn, Progress, TextColumn, TimeElapsedColumn

    columns = (TextColumn("paying"), BarColumn(), MofNCompleteColumn(), TimeElapsedColumn())
    with Progress(*columns, console=console) as progress:
        task = progress.add_task("pay", total=total)
        yield lambda completed: progress.update(task, completed=completed)
