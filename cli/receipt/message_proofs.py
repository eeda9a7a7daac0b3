"""Output of `tallystick receipt verify` for an ISO 20022 message proof: each check, and the payment
that the message belongs to.
"""

import typer

from tallystick.cli.wallet_support.output import escape_controls, show_json, show_pairs
from tallystick.cli.wallet_support.verification_output import build_check_documents, show_checks
from tallystick.network.iso20022.message_proof import proof_from_bytes, verify_message
from tallystick.network.proofs.payment_details import ExpectedPayment
from tallystick.network.proofs.verifier import Verifier


def verify_saved_message(
    content: bytes, verifier: Verifier, expected: ExpectedPayment, json: bool
) -> int:
    """Verify a message proof, print the result and return the exit code. Raises `Refused` if the
    proof is malformed.
    """
    proof = proof_from_bytes(content)
    verification = verifier.verify_expected_payment(verify_message(verifier, proof), expected)
    document = proof.document.decode()
    payment = verification.payment
    if json:
        result = {"verified": verification.ok, "checks": build_check_documents(verification.checks)}
        payment_fields = {} if payment is None else {"id": payment.id.hex(), "message": document}
        show_json(result | payment_fields)
        return verification.exit_code
    show_checks(verification.checks)
    if payment is None:
        typer.secho("NOT VERIFIED: this file proves nothing.", fg="red", bold=True)
        return verification.exit_code
    typer.secho("VERIFIED: this message belongs to the payment", fg="green", bold=True)
    show_pairs(
        {
            "payment": payment.id.hex(),
            "paid": f"{payment.amount} {payment.asset}",
            "payer": payment.payer.hex(),
            "payee": payment.payee.hex(),
        }
    )
    typer.echo(escape_controls(document))
    return verification.exit_code
