"""Reads and verifies proof files. Wraps `network.proofs.json_format` to raise the SDK's own
errors.
"""

from dataclasses import replace
from decimal import Decimal

from tallystick.network.proofs import json_format, verifier
from tallystick.network.proofs.non_inclusion import NonInclusionProof
from tallystick.network.proofs.outcome_checks import moved_amount
from tallystick.network.proofs.payment_details import Account, decode_legs_by_side
from tallystick.network.proofs.payment_refs import get_payment_reference
from tallystick.network.proofs.receipts import Receipt
from tallystick.network.proofs.verification_result import (
    EXIT_NOT_VERIFIED,
    Verdict,
    require_proof,
    run_checks,
)
from tallystick.network.wire.errors import Refused
from tallystick.network.wire.genesis import Genesis
from tallystick.network.wire.ids import PaymentId
from tallystick.network.wire.reason_codes import RejectReason
from tallystick.network.wire.transactions.codec import decode, unknown_kind_number
from tallystick.wallet.core.payment_request import PaymentRequest, RequestVerdict, match_payment
from tallystick.wallet.errors import BadProof


def receipt_from_bytes(data: bytes) -> Receipt:
    """Parse a receipt file without verifying it. To verify the receipt, call `verify_receipt`.

    Args:
        data: The file's content.

    Returns:
        The unverified receipt.

    Raises:
        BadProof: The data is not a receipt, or was modified.
    """
    try:
        return json_format.receipt_from_bytes(data)
    except Refused as error:
        raise BadProof(error.reason, error.detail, **error.facts) from None


def absence_from_bytes(data: bytes) -> NonInclusionProof:
    """Parse a non-inclusion proof file without verifying it. Then call `verify_absence`.

    Args:
        data: The file's content.

    Returns:
        The unverified proof.

    Raises:
        BadProof: The data is not a non-inclusion proof, or was modified.
    """
    try:
        return json_format.absence_from_bytes(data)
    except Refused as error:
        raise BadProof(error.reason, error.detail, **error.facts) from None


def verify_receipt(
    receipt: Receipt,
    genesis: Genesis,
    *,
    payee: Account | None = None,
    payer: Account | None = None,
    amount: str | Decimal | None = None,
    asset: str | None = None,
    reference: PaymentId | bytes | str | None = None,
    request: PaymentRequest | str | None = None,
) -> Verdict:
    """Verify a receipt offline, against the genesis document.

    A genuine receipt may belong to another payment, or to a rejected one. If you pass any expected
    values, such as `payee` or `amount`, the verdict's `ok` is True only if the payment has also
    settled and matches them.

    Args:
        receipt: The receipt to verify.
        genesis: The network's genesis document.
        payee: The expected payee, as 20 bytes or 40 hex digits.
        payer: The expected payer, as 20 bytes or 40 hex digits.
        amount: The expected amount, as text such as "12.50" or as a `Decimal`.
        asset: The expected asset code.
        reference: The expected payment id, as text or 32 bytes.
        request: The payment request that the payment is expected to fulfil, or the request's text.

    Returns:
        The verdict. The verdict is truthy only if the receipt is genuine, and the payment settled
        and matches the expected values.

    Raises:
        NotSent: `request` is not the text of a payment request.
    """
    result = verifier.verify_receipt(
        receipt, genesis, payee=payee, payer=payer, amount=amount, asset=asset, reference=reference
    )
    return result if request is None else add_request_check(result, receipt, request)


def add_request_check(verdict: Verdict, receipt: Receipt, request: PaymentRequest | str) -> Verdict:
    """Check that a verified receipt pays the given payment request, and return the verification
    result with that check added.
    """
    payment_request = PaymentRequest.read(request) if isinstance(request, str) else request
    if not verdict.ok:
        return verdict

    def check_request() -> str:
        raw = receipt.transaction
        transaction = decode(raw) if unknown_kind_number(raw) is None else None
        # Each side of a deal has a receipt. Only the one that pays the leg counts, or one payment
        # would have two proofs.
        legs, _ = decode_legs_by_side(raw, {}, moved_amount(receipt.outcome))
        if transaction is None or not legs or not verdict:
            raise Refused(RejectReason.BAD_PROOF, "the receipt does not prove a settled payment")
        require_proof(
            get_payment_reference(transaction) == payment_request.commitment,
            "the payment does not refer to this request",
        )
        received_by_asset = {
            leg.asset: leg.amount_minor for leg in legs if leg.payee == payment_request.payee
        }
        require_proof(bool(received_by_asset), "the payment went to another account")
        require_proof(
            payment_request.asset in received_by_asset,
            f"the payment is not in {payment_request.asset}",
        )
        match_result = match_payment(
            payment_request,
            transaction,
            received_by_asset[payment_request.asset],
            receipt.block.header.time_ms,
        )
        require_proof(
            match_result is not RequestVerdict.WRONG_SPLIT, "the payment does not pay every share"
        )
        paid_text = (
            f"{verdict.amount} {payment_request.asset}" if verdict.payment else "the payee's leg"
        )
        is_exact = match_result not in (RequestVerdict.TOO_LITTLE, RequestVerdict.TOO_MUCH)
        require_proof(is_exact, f"{paid_text} is not the requested amount")
        require_proof(bool(match_result), "the payment settled after the request expired")
        return f"the payment satisfies the request for {payment_request.reference}"

    checks = verdict.checks + run_checks([("request", check_request)])
    if not checks[-1].ok:
        return Verdict(False, EXIT_NOT_VERIFIED, checks)
    return replace(verdict, checks=checks)
