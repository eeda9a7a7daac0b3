"""Output of proof verification: each check and, if all of them passed, the proof's contents."""

from collections.abc import Iterable
from typing import TYPE_CHECKING, Any

import typer

from tallystick.cli.wallet_support.outcome_output import (
    build_outcome_document,
    build_payment_document,
    show_details,
)
from tallystick.cli.wallet_support.output import escape_controls, show_json
from tallystick.network.proofs.payment_details import ACTION_RESULTS

if TYPE_CHECKING:
    from tallystick.network.proofs.non_inclusion import NonInclusionProof
    from tallystick.network.proofs.receipts import Receipt
    from tallystick.network.proofs.verification_result import Check, Verdict
    from tallystick.wallet.core.tx_builder import Terms


def build_check_documents(checks: "Iterable[Check]") -> list[dict[str, Any]]:
    """Convert verification checks to JSON objects."""
    return [{"name": check.name, "ok": check.ok, "sentence": check.sentence} for check in checks]


def show_checks(checks: "Iterable[Check]") -> None:
    """Print one line per verification check."""
    for check in checks:
        mark = (
            typer.style("ok  ", fg="green")
            if check.ok
            else typer.style("FAIL", fg="red", bold=True)
        )
        typer.echo(f"{mark} {check.name.ljust(12)} {escape_controls(check.sentence)}")


def show_verification_result(
    verdict: "Verdict", proof: "Receipt | NonInclusionProof", terms: "Terms", json: bool
) -> None:
    """Print the verification result for a receipt or non-inclusion proof and, if it is valid, the
    payment's details.
    """
    from tallystick.network.proofs.payment_details import ExpectedPayment
    from tallystick.network.proofs.receipts import Receipt
    from tallystick.network.proofs.verification_result import EXIT_INTERIM
    from tallystick.wallet.verification.response_checks import outcome_from_receipt

    outcome = outcome_from_receipt(proof) if verdict.ok and isinstance(proof, Receipt) else None
    details: dict[str, Any] = {}
    if outcome is not None:
        details = build_outcome_document(outcome, terms)
    elif verdict.ok:
        details = build_payment_document(proof.transaction, terms)
        details |= {"outcome": "absent", "height": verdict.height, "time_ms": verdict.time_ms}
    details |= {"paid": verdict.paid, "reserved": verdict.reserved}
    if json:
        result: dict[str, Any] = {
            "verified": verdict.ok,
            "exit_code": verdict.exit_code,
            "checks": build_check_documents(verdict.checks),
        }
        if verdict.ok:
            result["assurance"] = verdict.assurance
        show_json(result | details)
        return
    show_checks(verdict.checks)
    if verdict.failed is not None:
        is_mismatch = verdict.failed.name in ("settled", "request", *ExpectedPayment.__slots__)
        explanation = (
            "the proof is valid, but does not match the expected payment"
            if is_mismatch
            else "this file proves nothing"
        )
        typer.secho(f"NOT VERIFIED: {explanation}.", fg="red", bold=True)
        if verdict.failed.name == "header":
            typer.echo(
                "hint:  Use --genesis to select the genesis file of the network on which the "
                "payment was made.",
                err=True,
            )
    elif outcome is None:
        headline = f"VERIFIED, assurance {verdict.assurance}: never ordered, and never can be"
        typer.secho(headline, fg="green", bold=True)
    else:
        is_interim = verdict.exit_code == EXIT_INTERIM
        prefix = f"VERIFIED AS OF HEIGHT {verdict.height} ONLY" if is_interim else "VERIFIED"
        status_text = verdict.status.name.lower() if verdict.status else ""
        if verdict and verdict.action:
            status_text = f"{ACTION_RESULTS[verdict.action]}. This receipt does not prove a payment"
        reason = f" ({verdict.reason.code}: {verdict.reason.sentence})" if verdict.reason else ""
        suffix = ". This is not the payment's final outcome" if is_interim else ""
        headline = f"{prefix}, assurance {verdict.assurance}: {status_text}{reason}{suffix}"
        typer.secho(headline, fg="yellow" if is_interim else "green", bold=True)
    if verdict.ok:
        show_details(details)
