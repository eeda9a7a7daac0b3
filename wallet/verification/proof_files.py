"""Reads and verifies proof files. Wraps `network.proofs.json_format` to raise the SDK's own
errors.
"""

from dataclasses import replace
from decimal import Decimal

from tallystick.network.proofs import json_format, verifier
from tallystick.network.proofs.non_inclusion import Absence
from tallystick.network.proofs.outcome_checks import moved_in
from tallystick.network.proofs.payment_details import Account, sides_of
from tallystick.network.proofs.payment_refs import named_by
from tallystick.network.proofs.receipts import Receipt
from tallystick.network.proofs.verification_result import EXIT_NOT_VERIFIED, Verdict, expect, run
from tallystick.network.wire.errors import Refused
from tallystick.network.wire.genesis import Genesis
from tallystick.network.wire.ids import PaymentId
from tallystick.network.wire.reason_codes import RejectReason
from tallystick.network.wire.transactions.codec import decode, later_kind
from tallystick.wallet.core.payment_request import PaymentRequest, RequestVerdict, verdict_of
from tallystick.wallet.errors import BadProof


def receipt_from_bytes(data: bytes) -> Receipt:
    """Parse a receipt file without verifying it. Use `verify_receipt` for that.

    Args:
        data: The file's content.

    Returns:
        The unverified receipt.

    Raises:
        BadProof: The data is not a receipt, or was modified.
    """
    try:
        return json_format.receipt_from_bytes(data)
    except Refused as refused:
        raise BadProof(refused.reason, refused.detail, **refused.facts) from None


def absence_from_bytes(data: bytes) -> Absence:
    """Parse a non-inclusion proof file without verifying it. Use `verify_absence` for that.

    Args:
        data: The file's content.

    Returns:
        The unverified proof.

    Raises:
        BadProof: The data is not a non-inclusion proof, or was modified.
    """
    try:
        return json_format.absence_from_bytes(data)
    except Refused as refused:
        raise BadProof(refused.reason, refused.detail, **refused.facts) from None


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
        request: The payment request that the payment must pay, or its text.

    Returns:
        The verdict. It is truthy only if the receipt is genuine, settled and as expected.

    Raises:
        NotSent: `request` is not the text of a payment request.
    """
    verdict = verifier.verify_receipt(
        receipt, genesis, payee=payee, payer=payer, amount=amount, asset=asset, reference=reference
    )
    return verdict if request is None else matched_to_request(verdict, receipt, request)


def matched_to_request(
    verdict: Verdict, receipt: Receipt, request: PaymentRequest | str
) -> Verdict:
    """Check that a verified receipt pays the given payment request, and return the verification
    result with that check added.
    """
    asked = PaymentRequest.read(request) if isinstance(request, str) else request
    if not verdict.ok:
        return verdict

    def check() -> str:
        raw = receipt.transaction
        signed = decode(raw) if later_kind(raw) is None else None
        # Each side of a deal has a receipt. Only the one that pays the leg counts, or one payment
        # would have two proofs.
        legs, _ = sides_of(raw, {}, moved_in(receipt.outcome))
        if signed is None or not legs or not verdict:
            raise Refused(RejectReason.BAD_PROOF, "the receipt does not prove a settled payment")
        expect(named_by(signed) == asked.commitment, "the payment does not refer to this request")
        received = {leg.asset: leg.amount_minor for leg in legs if leg.payee == asked.payee}
        expect(bool(received), "the payment went to another account")
        expect(asked.asset in received, f"the payment is not in {asked.asset}")
        found = verdict_of(asked, signed, received[asked.asset], receipt.block.header.time_ms)
        expect(found is not RequestVerdict.WRONG_SPLIT, "the payment does not pay every share")
        paid = f"{verdict.amount} {asked.asset}" if verdict.payment else "the payee's leg"
        is_exact = found not in (RequestVerdict.TOO_LITTLE, RequestVerdict.TOO_MUCH)
        expect(is_exact, f"{paid} is not the requested amount")
        expect(bool(found), "the payment settled after the request expired")
        return f"the payment satisfies the request for {asked.reference}"

    checks = verdict.checks + run([("request", check)])
    if not checks[-1].ok:
        return Verdict(False, EXIT_NOT_VERIFIED, checks)
    return replace(verdict, checks=checks)
