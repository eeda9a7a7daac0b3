"""Prints a batch of approvals: a payment file, or the large payments in a hub's file."""

from collections import Counter
from collections.abc import Sequence

import typer

from tallystick.cli.wallet_support.approval_output import build_approval_document, describe_approval
from tallystick.cli.wallet_support.outcome_output import (
    build_outcome_document,
    exit_code_for_outcome,
)
from tallystick.cli.wallet_support.output import (
    EXIT_NOT_FINAL,
    escape_controls,
    exit_code_for_error,
    format_timestamp,
    show_json,
    show_pairs,
    show_table,
)
from tallystick.network.proofs.payment_events import own_legs
from tallystick.wallet.client import Wallet
from tallystick.wallet.core.approval_terms import format_totals
from tallystick.wallet.core.change_description import format_grouped_amount
from tallystick.wallet.core.outcomes import Outcome
from tallystick.wallet.errors import WalletError
from tallystick.wallet.history.approval_messages import summarize_message
from tallystick.wallet.history.approvals import ApprovalBatch, ApprovalPending, ListedApproval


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
    payer = dict(describe_approval(first, wallet).facts)["From"]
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
            code, document = (
                exit_code_for_outcome(result),
                build_outcome_document(result, wallet.terms),
            )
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
