"""Text and JSON output for the approvals that the books service lists."""

from typing import TYPE_CHECKING, Any, NoReturn

import typer

from tallystick.cli.wallet_support.output import (
    EXIT_NOT_FINAL,
    exit_with_error,
    show_json,
    show_pairs,
)
from tallystick.wallet.core.approval_terms import (
    Description,
    Label,
    TransactionDescriber,
    read_paid_request,
)
from tallystick.wallet.core.display_text import escape_controls, format_timestamp

if TYPE_CHECKING:
    from tallystick.wallet.client import Wallet
    from tallystick.wallet.history.approvals import ApprovalPending, ListedApproval


def describe_approval(approval: "ListedApproval", wallet: "Wallet") -> Description:
    """Return an approval's transaction in words, with the names of banks' root accounts."""
    names: dict[bytes, str] = {
        wallet.terms.root_account(bank.id): bank.name for bank in wallet.banks
    }
    describer = TransactionDescriber(
        wallet.terms, lambda account: names.get(account, ""), format_timestamp
    )
    description = describer.describe(approval.transaction)
    if approval.message is not None:
        from tallystick.wallet.history import approval_messages

        summary = approval_messages.summarize_message(approval.message)
        return approval_messages.add_message_facts(description, summary)
    request = read_paid_request(approval.transaction, approval.payment_request or "")
    return description.with_request(request).with_reference(approval.reference_text or "")


def build_approval_document(approval: "ListedApproval", wallet: "Wallet") -> dict[str, Any]:
    """Convert an approval to a JSON object."""
    description = describe_approval(approval, wallet)
    return {
        "id": approval.id,
        "state": approval.state,
        "title": description.title,
        "terms": dict(description.facts) | {Label.ID: approval.transaction.id.hex()},
        "batch": approval.batch,
        "message": None if approval.message is None else approval.message.decode(),
        "threshold": approval.threshold,
        "missing": approval.missing,
        "history": approval.history,
    }


def show_approval(approval: "ListedApproval", wallet: "Wallet", json: bool) -> None:
    """Print an approval's terms, state and history."""
    if json:
        show_json(build_approval_document(approval, wallet))
        return
    description = describe_approval(approval, wallet)
    typer.echo(escape_controls(description.title))
    state = (
        "approved; the outcome is not known yet" if approval.state == "approved" else approval.state
    )
    fields = {_format_label(label): value for label, value in description.facts}
    show_pairs(fields | {"approval": approval.id, "state": state})
    for step in approval.history:
        reason = f": {step.reason}" if step.reason else ""
        line = f"{format_timestamp(step.time_ms)}  {step.action} by {step.user}{reason}"
        typer.echo(escape_controls(line))


def _format_label(label: str) -> str:
    """Convert a label to lower case, except for asset codes and abbreviations."""
    return " ".join(word if word.isupper() else word.lower() for word in label.split())


def report_pending_approval(pending: "ApprovalPending", wallet: "Wallet", json: bool) -> NoReturn:
    """Say that a transaction awaits approval, and exit with the code for "not final"."""
    if json:
        exit_with_error(pending, json, progress={"approval": pending.approval.id})
    title = describe_approval(pending.approval, wallet).title
    typer.echo(escape_controls(f"awaits approval: {title}"))
    typer.echo(f"{pending.message} {pending.hint}")
    raise typer.Exit(EXIT_NOT_FINAL)
