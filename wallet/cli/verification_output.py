"""Output of proof verification: each check and, if all of them passed, the proof's contents."""

from collections.abc import Iterable
from typing import TYPE_CHECKING, Any

import typer

from tallystick.network.proofs.payment_details import ACTION_RESULTS
from tallystick.wallet.cli.outcome_output import outcome_document, payment_document, show_details
from tallystick.wallet.cli.output import escape_controls, show_json

if TYPE_CHECKING:
    from tallystick.network.proofs.non_inclusion import Absence
    from tallystick.network.proofs.receipts import Receipt
    from tallystick.network.proofs.verification_result import Check, Verdict
    from tallystick.wallet.core.tx_builder import Terms


def check_documents(checks: "Iterable[Check]") -> list[dict[str, Any]]:
    """Convert verification checks to JSON objects."""
    return [{"name": each.name, "ok": each.ok, "sentence": each.sentence} for each in checks]


def show_checks(checks: "Iterable[Check]") -> None:
    """Print one line per verification check."""
    for check in checks:
        mark = (
            typer.style("ok  ", fg="green")
            if check.ok
            else typer.style("FAIL", fg="red", bold=True)
        )
        typer.echo(f"{mark} {check.name.ljust(12)} {escape_controls(check.sentence)}")


def show_verdict(
    verdict: "Verdict", proof: "Receipt | Absence", terms: "Terms", json: bool
) -> None:
    """Print the verification result for a receipt or non-inclusion proof and, if it is valid, the
    payment's details.
    """
    from tallystick.network.proofs.payment_details import ExpectedPayment
    from tallystick.network.proofs.receipts import Receipt
    from tallystick.network.proofs.verification_result import EXIT_INTERIM
    from tallystick.wallet.verification.response_checks import outcome_of

    outcome = outcome_of(proof) if verdict.ok and isinstance(proof, Receipt) else None
    about: dict[str, Any] = {}
    if outcome is not None:
        about = outcome_document(outcome, terms)
    elif verdict.ok:
        about = payment_document(proof.transaction, terms)
        about |= {"outcome": "absent", "height": verdict.height, "time_ms": verdict.time_ms}
    about |= {"paid": verdict.paid, "reserved": verdict.reserved}
    if json:
        said: dict[str, Any] = {
            "verified": verdict.ok,
            "exit_code": verdict.exit_code,
            "checks": check_documents(verdict.checks),
        }
        if verdict.ok:
            said["assurance"] = verdict.assurance
        show_json(said | about)
        return
    show_checks(verdict.checks)
    if verdict.failed is not None:
        other = verdict.failed.name in ("settled", "request", *ExpectedPayment.__slots__)
        why = (
            "the proof is valid, but does not match the expected payment"
            if other
            else "this file proves nothing"
        )
        typer.secho(f"NOT VERIFIED: {why}.", fg="red", bold=True)
        if verdict.failed.name == "header":
            typer.echo(
                "hint:  Use --genesis to select the genesis file of the network on which the "
                "payment was made.",
                err=True,
            )
    elif outcome is None:
        said_of = f"VERIFIED, assurance {verdict.assurance}: never ordered, and never can be"
        typer.secho(said_of, fg="green", bold=True)
    else:
        waits = verdict.exit_code == EXIT_INTERIM
        how = f"VERIFIED AS OF HEIGHT {verdict.height} ONLY" if waits else "VERIFIED"
        what = verdict.status.name.lower() if verdict.status else ""
        if verdict and verdict.action:
            what = f"{ACTION_RESULTS[verdict.action]}. This receipt does not prove a payment"
        reason = f" ({verdict.reason.code}: {verdict.reason.sentence})" if verdict.reason else ""
        end = ". This is not the payment's final outcome" if waits else ""
        said_of = f"{how}, assurance {verdict.assurance}: {what}{reason}{end}"
        typer.secho(said_of, fg="yellow" if waits else "green", bold=True)
    if verdict.ok:
        show_details(about)
