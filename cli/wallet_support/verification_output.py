"""Output of proof verification: each check and, if all of them passed, the proof's contents."""

from collections.abc import Iterable
from typing import Any

import typer

from tallystick.cli.wallet_support.outcome_output import (
    build_outcome_document,
    build_payment_document,
    show_details,
)
from tallystick.cli.wallet_support.output import show_json
from tallystick.network.proofs.non_inclusion import NonInclusionProof
from tallystick.network.proofs.payment_details import ACTION_RESULTS, ExpectedPayment
from tallystick.network.proofs.payment_refs import is_marker
from tallystick.network.proofs.receipts import Receipt
from tallystick.network.proofs.verification_result import EXIT_INTERIM, Check, Verdict
from tallystick.network.wire.reason_codes import RejectReason
from tallystick.network.wire.transactions import Transaction
from tallystick.network.wire.transactions.codec import decode
from tallystick.wallet.core.display_text import escape_controls
from tallystick.wallet.core.marker_transactions import parse_rejection_code
from tallystick.wallet.core.tx_builder import Terms
from tallystick.wallet.verification.receipt_outcomes import outcome_from_receipt


def build_check_documents(checks: Iterable[Check]) -> list[dict[str, Any]]:
    """Convert verification checks to JSON objects."""
    return [{"name": check.name, "ok": check.ok, "sentence": check.sentence} for check in checks]


def show_checks(checks: Iterable[Check]) -> None:
    """Print one line per verification check."""
    for check in checks:
        mark = (
            typer.style("ok  ", fg="green")
            if check.ok
            else typer.style("FAIL", fg="red", bold=True)
        )
        typer.echo(f"{mark} {check.name.ljust(12)} {escape_controls(check.sentence)}")


def show_verification_result(
    result: Verdict, proof: Receipt | NonInclusionProof, terms: Terms, json: bool
) -> None:
    """Print the verification result for a receipt or non-inclusion proof and, if it is valid, the
    payment's details.
    """
    outcome = outcome_from_receipt(proof) if result.ok and isinstance(proof, Receipt) else None
    details: dict[str, Any] = {}
    if outcome is not None:
        details = build_outcome_document(outcome, terms)
    elif result.ok:
        details = build_payment_document(proof.transaction, terms)
        details |= {"outcome": "absent", "height": result.height, "time_ms": result.time_ms}
    details |= {"paid": result.paid, "reserved": result.reserved}
    if json:
        document: dict[str, Any] = {
            "verified": result.ok,
            "exit_code": result.exit_code,
            "checks": build_check_documents(result.checks),
        }
        if result.ok:
            document["assurance"] = result.assurance
        show_json(document | details)
        return
    show_checks(result.checks)
    if result.failed is not None:
        is_mismatch = result.failed.name in ("settled", "request", *ExpectedPayment.__slots__)
        explanation = (
            "the proof is valid, but does not match the expected payment"
            if is_mismatch
            else "this file proves nothing"
        )
        typer.secho(f"NOT VERIFIED: {explanation}.", fg="red", bold=True)
        if result.failed.name == "header":
            typer.echo(
                "hint:  Use --genesis to select the genesis file of the network on which the "
                "payment was made.",
                err=True,
            )
    elif outcome is None:
        headline = f"VERIFIED, assurance {result.assurance}: never ordered, and never can be"
        typer.secho(headline, fg="green", bold=True)
    else:
        _show_receipt_headline(result, decode(proof.transaction))
    if result.ok:
        show_details(details)


def _show_receipt_headline(result: Verdict, transaction: Transaction) -> None:
    """Print the line that says what a verified receipt proves."""
    is_interim = result.exit_code == EXIT_INTERIM
    prefix = f"VERIFIED AS OF HEIGHT {result.height} ONLY" if is_interim else "VERIFIED"
    status_text = result.status.name.lower() if result.status else ""
    if result and result.action:
        status_text = f"{ACTION_RESULTS[result.action]}. This receipt does not prove a payment"
    reason = f" ({result.reason.code}: {result.reason.sentence})" if result.reason else ""
    code = parse_rejection_code(transaction.id, transaction.payload_root)
    if code and is_marker(transaction) and result.reason is RejectReason.SAME_ACCOUNT:
        reason = (
            f" by the gateway with {escape_controls(code)}. This marker, whose amount is a "
            "placeholder, has used the payment's id"
        )
    suffix = ". This is not the payment's final outcome" if is_interim else ""
    headline = f"{prefix}, assurance {result.assurance}: {status_text}{reason}{suffix}"
    typer.secho(headline, fg="yellow" if is_interim else "green", bold=True)
