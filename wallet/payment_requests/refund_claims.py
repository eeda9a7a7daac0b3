"""Announces a refund on the ledger, so that a concurrent return (pacs.004) cannot miss it.

A bank's gateway returns a payment from its own account, so the two cannot compete for an id. Each
side first records a claim, which is a marker transaction, and only then reads the other's. A refund
that claims later counts the return. A return that claims later waits until the refund's id is used,
or until the deadline in the claim has passed. `services.iso.payment.returns` is the gateway's side.
"""

from typing import Final, NamedTuple

from msgspec import structs

from tallystick.network.proofs.outcome_checks import ID_NOT_CONSUMED_REASONS
from tallystick.network.proofs.uetr_ids import derive_claim_id
from tallystick.network.wire.ids import PaymentId
from tallystick.network.wire.reason_codes import RejectReason
from tallystick.network.wire.transactions import Transaction
from tallystick.network.wire.transactions.codec import decode
from tallystick.wallet.core.marker_transactions import build_marker, get_marker_note
from tallystick.wallet.core.outcomes import Outcome, Rejected
from tallystick.wallet.core.refund_ids import (
    decode_claim_deadline,
    encode_claim_deadline,
)
from tallystick.wallet.errors import OutcomeUnknown, Unreachable
from tallystick.wallet.history.entries import Entry, parse_position
from tallystick.wallet.payment_requests.request_payer import PayingWallet
from tallystick.wallet.submission.used_ids import NoOutcome

_NOT_RECORDED: Final = (
    "The refund was not sent, because the ledger has not confirmed its announcement."
)
_RETRY_HINT: Final = "Repeat the refund with the same arguments."


class RefundClaim(NamedTuple):
    """A claim that is on the ledger."""

    height: int
    valid_until_ms: int
    """The latest deadline that the refund may have."""


async def claim_refund(
    wallet: PayingWallet, payment: Entry, draft: Transaction, timeout_s: float | None
) -> RefundClaim:
    """Claim a refund's id, and return the claim, which an earlier or concurrent call may have made.

    Raises:
        Unreachable: The claim is not confirmed, so the refund must not be sent.
    """
    claim_id = derive_claim_id(*parse_position(payment.place), draft.id)
    outcome: Outcome | NoOutcome
    outcome = await wallet.used_ids.outcome_ever(wallet.account, claim_id, timeout_s)
    if isinstance(outcome, NoOutcome):
        note = encode_claim_deadline(draft.valid_until_ms)
        outcome = await _send_marker(wallet, payment, draft, claim_id, note, timeout_s)
    if isinstance(outcome, Rejected) and outcome.reason is RejectReason.ID_TAKEN:
        outcome = await wallet.used_ids.outcome_ever(wallet.account, claim_id, timeout_s)
    if not isinstance(outcome, Rejected) or outcome.reason in ID_NOT_CONSUMED_REASONS:
        raise Unreachable(_NOT_RECORDED, hint=_RETRY_HINT)
    note = get_marker_note(decode(outcome.receipt.transaction))
    return RefundClaim(outcome.receipt.outcome.height, decode_claim_deadline(note))


async def release_claim(
    wallet: PayingWallet, payment: Entry, draft: Transaction, timeout_s: float | None
) -> None:
    """Use up the id of a refund that will not be sent, so that no return waits for it."""
    outcome = await _send_marker(
        wallet, payment, draft, draft.id, encode_claim_deadline(0), timeout_s
    )
    is_used = isinstance(outcome, Rejected) and (
        outcome.reason is RejectReason.ID_TAKEN or outcome.reason not in ID_NOT_CONSUMED_REASONS
    )
    if not is_used:
        raise Unreachable(_NOT_RECORDED, hint=_RETRY_HINT)


async def _send_marker(
    wallet: PayingWallet,
    payment: Entry,
    draft: Transaction,
    id_: PaymentId,
    note: bytes,
    timeout_s: float | None,
) -> Outcome:
    """Send a marker with the refund's deadline, which dates from before the ids were looked up."""
    marker = build_marker(
        wallet.terms,
        account=wallet.account,
        id_=id_,
        note=note,
        asset=payment.asset,
        amount_minor=1,
        now_ms=wallet._reference_time_ms(),
    )
    try:
        return await wallet.send_once(
            structs.replace(marker, valid_until_ms=draft.valid_until_ms), timeout_s
        )
    except OutcomeUnknown:  # the caller would take the marker's outcome for the refund's
        raise Unreachable(_NOT_RECORDED, hint=_RETRY_HINT) from None
