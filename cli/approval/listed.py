"""The `tallystick approval` commands for approvals that the books service lists.

The words that they print are derived here from the transaction's bytes.
"""

from collections import Counter
from collections.abc import Sequence
from contextlib import suppress
from typing import Annotated

import typer

from tallystick.cli.wallet_support.approval_output import (
    build_approval_document,
    describe_approval,
    show_approval,
)
from tallystick.cli.wallet_support.options import TIMEOUT_S, Holder, Json, Reader, Timeout
from tallystick.cli.wallet_support.outcome_output import (
    build_outcome_document,
    exit_code_for_outcome,
)
from tallystick.cli.wallet_support.output import (
    EXIT_NOT_FINAL,
    Finished,
    confirm_or_exit,
    exit_code_for_error,
    exit_with_error,
    is_interactive,
    show_json,
    show_pairs,
    show_table,
)
from tallystick.cli.wallet_support.sent_record import SENT_RECORD
from tallystick.cli.wallet_support.submission import send_and_report
from tallystick.network.proofs.payment_events import own_legs
from tallystick.wallet.client import Wallet
from tallystick.wallet.core.approval_terms import Label, format_totals
from tallystick.wallet.core.change_description import format_grouped_amount
from tallystick.wallet.core.display_text import escape_controls, format_timestamp
from tallystick.wallet.core.outcomes import Outcome
from tallystick.wallet.errors import DecisionUnknown, NotFound, WalletError
from tallystick.wallet.history.approval_messages import summarize_message
from tallystick.wallet.history.approvals import ApprovalBatch, ApprovalPending, ListedApproval

ApprovalId = Annotated[
    str,
    typer.Argument(
        metavar="ID", help="The id of an approval or a batch, from `tallystick approval list`."
    ),
]


def list_approvals(
    *,
    includes_ended: Annotated[
        bool, typer.Option("--all", help="Include decided and expired approvals.")
    ] = False,
    limit: Annotated[int, typer.Option(min=1, max=10_000, help="Maximum number to list.")] = 100,
    reader: Reader,
    json: Json = False,
) -> None:
    """List the transactions that await approval, newest first."""

    async def print_approvals(wallet: Wallet) -> None:
        # Fetch one extra approval to detect whether there are more.
        approvals = await wallet.list_approvals(limit=limit + 1, grouped=not json)
        if includes_ended and len(approvals) <= limit:
            approvals += await wallet.list_approvals(
                ended=True, limit=limit + 1 - len(approvals), grouped=not json
            )
        has_more = len(approvals) > limit
        approvals = approvals[:limit]
        with suppress(WalletError):  # without the names, the accounts appear as ids
            await wallet.learn_banks()
        if json:
            documents = [build_approval_document(approval, wallet) for approval in approvals]
            show_json({"approvals": documents, "more": has_more})
        elif not approvals:
            typer.echo("no approvals" if includes_ended else "nothing awaits approval")
        else:
            rows = [
                [
                    *_summarize(approval, wallet),
                    ", ".join(dict.fromkeys(step.user for step in approval.history)),
                    format_timestamp(approval.transaction.valid_until_ms)[:16],
                ]
                for approval in approvals
            ]
            show_table(("approval", "state", "transaction", "users", "valid until"), rows)
            if has_more:
                typer.echo(f"There are more than {limit:,} approvals. Raise --limit to see them.")

    reader.run(print_approvals, key=False)


def _summarize(approval: ListedApproval, wallet: Wallet) -> tuple[str, str, str]:
    """Return the id, state and title under which a grouped list shows an approval or its batch."""
    state = approval.state
    if approval.batch and (approval.file_name or approval.batch_size > 1):
        if state != "waiting" and (approval.message or not approval.missing):
            state = "decided" if approval.message else "approved"  # outcomes differ by payment
        return (
            approval.batch[:16],
            state,
            format_batch_title(approval.file_name, approval.batch_size),
        )
    description = describe_approval(approval, wallet)
    facts, title = dict(description.facts), description.title
    if Label.DEBTOR in facts:
        title += f", {facts[Label.DEBTOR]} → {facts.get(Label.CREDITOR, '')}"
    return (
        approval.id[:16],
        state,
        f"{title} ({facts[Label.REFERENCE]})" if Label.REFERENCE in facts else title,
    )


async def _fetch(wallet: Wallet, id_text: str) -> ListedApproval | ApprovalBatch:
    try:
        return await wallet.fetch_approval(id_text)
    except NotFound:
        with suppress(NotFound):
            return await wallet.fetch_approval_batch(id_text)
        raise


def _show(listed: ListedApproval | ApprovalBatch, wallet: Wallet, json: bool) -> None:
    if isinstance(listed, ApprovalBatch):
        show_batch(listed, wallet, json)
    else:
        show_approval(listed, wallet, json)


def show_status(approval_id: ApprovalId, *, reader: Reader, json: Json = False) -> None:
    """Show the terms, state and history of an approval, or every payment in a batch."""

    async def call(wallet: Wallet) -> None:
        _show(await _fetch(wallet, approval_id), wallet, json)

    reader.run(call, key=False)


def approve(
    approval_id: ApprovalId,
    *,
    yes: Annotated[bool, typer.Option("--yes", help="Sign without asking.")] = False,
    holder: Holder,
    timeout: Timeout = TIMEOUT_S,
    json: Json = False,
) -> None:
    """Sign a pending approval or batch, and send it if no more signatures are required.

    You cannot approve a transaction that you prepared. Rerunning the command never pays twice. The
    exit codes are the same as for `pay`, but 3 can also mean that more signatures are required.
    """

    async def call(wallet: Wallet) -> Outcome:
        listed = await _fetch(wallet, approval_id)
        if not json:
            _show(listed, wallet, json)
            is_waiting = (
                listed.waiting if isinstance(listed, ApprovalBatch) else listed.state == "waiting"
            )
            if is_waiting and not yes and is_interactive():
                confirm_or_exit("Approve?")
            typer.echo()
        if isinstance(listed, ListedApproval):
            return await wallet.approve(listed, timeout_s=timeout)
        try:
            results = await wallet.approve_batch(listed, timeout_s=timeout)
        except DecisionUnknown as error:
            exit_with_error(error, json, EXIT_NOT_FINAL)
        exit_code = report_results(listed, results, wallet, json)
        SENT_RECORD.finish(exit_code)
        raise Finished(exit_code)

    send_and_report(holder, call, json)


def decline(
    approval_id: ApprovalId,
    *,
    reason: Annotated[str, typer.Option("--reason", help="Reason to show to the preparer.")],
    reader: Reader,
    json: Json = False,
) -> None:
    """Decline a pending approval or batch, or withdraw your own. No signing key is needed."""

    async def call(wallet: Wallet) -> None:
        listed = await _fetch(wallet, approval_id)
        if isinstance(listed, ApprovalBatch):
            show_batch(await wallet.decline_approval_batch(listed, reason), wallet, json)
        else:
            show_approval(await wallet.decline_approval(listed, reason), wallet, json)

    try:
        reader.run(call, key=False)
    except DecisionUnknown as error:
        exit_with_error(error, json, EXIT_NOT_FINAL)


def format_batch_title(file_name: str | None, size: int) -> str:
    """Return a batch's name and its number of payments."""
    return f"{file_name or 'From the payment hub'}: {size:,} payment{'' if size == 1 else 's'}"


def show_batch(batch: ApprovalBatch, wallet: Wallet, json: bool) -> None:
    """Print every payment of a batch, and then the totals of those that await approval."""
    counted = batch.waiting or batch.approvals
    totals = format_totals([approval.transaction for approval in counted], wallet.terms)
    if json:
        documents = [build_approval_document(approval, wallet) for approval in batch.approvals]
        show_json(
            {"id": batch.id, "name": batch.file_name, "totals": totals, "approvals": documents}
        )
        return
    rows = [_build_row(approval, wallet) for approval in batch.approvals]
    show_table(("approval", "state", "amount", "to", "reference"), rows)
    typer.echo(escape_controls(format_batch_title(batch.file_name, len(batch.approvals))))
    first = batch.approvals[0]
    label = "to approve" if batch.waiting else "total"
    payer = dict(describe_approval(first, wallet).facts)[Label.FROM]
    show_pairs({"from": payer, label: "; ".join(totals), "batch": batch.id})
    for step in first.history if batch.file_name else ():
        reason = f": {step.reason}" if step.reason else ""
        line = f"{format_timestamp(step.time_ms)}  {step.action} by {step.user}{reason}"
        typer.echo(escape_controls(line))


def _build_row(approval: ListedApproval, wallet: Wallet) -> list[str]:
    legs = own_legs(approval.transaction)
    amounts = (format_grouped_amount(leg.amount_minor, leg.asset, wallet.terms) for leg in legs)
    payee = ", ".join(leg.creditor.hex() for leg in legs)
    reference = approval.reference_text or approval.transaction.id.hex()
    if approval.message is not None:
        summary = summarize_message(approval.message)
        payee, reference = f"{summary.debtor} → {summary.creditor}", summary.reference
    return [approval.id[:16], approval.state, ", ".join(amounts), payee, reference]


def report_results(
    batch: ApprovalBatch, results: Sequence[Outcome | WalletError], wallet: Wallet, json: bool
) -> int:
    """Print the outcomes of an approved batch, and return the exit code."""
    rows, codes = [], set()
    for approval, result in zip(batch.approvals, results, strict=True):
        if isinstance(result, WalletError):
            code = exit_code_for_error(result)
            outcome = "unknown" if code == EXIT_NOT_FINAL else "not sent"
            outcome = "awaits approval" if isinstance(result, ApprovalPending) else outcome
            reason = result.message
        else:
            code = exit_code_for_outcome(result)
            document = build_outcome_document(result, wallet.terms)
            outcome, reason = document["outcome"], document.get("reason") or ""
        codes.add(code)
        rows.append({"approval": approval.id, "outcome": outcome, "reason": reason})
    if json:
        show_json({"id": batch.id, "results": rows})
    else:
        counts = Counter((row["outcome"], row["reason"]) for row in rows)
        summary = [(outcome, count, reason) for (outcome, reason), count in sorted(counts.items())]
        show_table(("outcome", "payments", "reason"), summary)
        if EXIT_NOT_FINAL in codes:
            typer.echo("Some payments may still settle. Repeating this command pays nothing twice.")
    return EXIT_NOT_FINAL if EXIT_NOT_FINAL in codes else max(codes)
