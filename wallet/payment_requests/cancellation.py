"""Records on the ledger that a payee has cancelled a payment request, and looks that record up.

The record is a marker transaction of the payee's account, with an id that is derived from the
request. The ledger does not know requests and a payer cannot read the payee's transactions, so the
marker stops no payment. It fixes the position after which a payment is too late.
"""

from typing import Final

from tallystick.network.proofs.outcome_checks import ID_NOT_CONSUMED_REASONS
from tallystick.network.proofs.receipts import Receipt
from tallystick.network.wire.digest import Tag
from tallystick.network.wire.ids import PaymentId
from tallystick.network.wire.reason_codes import RejectReason
from tallystick.wallet.core.marker_transactions import build_marker
from tallystick.wallet.core.outcomes import Proven, Rejected
from tallystick.wallet.core.payment_request import PaymentRequest
from tallystick.wallet.errors import NotAccepted
from tallystick.wallet.payment_requests.request_payer import PayingWallet

_CANCELLATION_TAG: Final = Tag(b"tallystick/request-cancellation")
_NOTE: Final = b"request cancelled".ljust(32, b"\0")


async def find_cancellation(
    wallet: PayingWallet, request: PaymentRequest, timeout_s: float | None
) -> Receipt | None:
    """Return the verified receipt of a request's cancellation, or None if not cancelled."""
    outcome = await wallet.used_ids.outcome_ever(request.payee, _marker_id(request), timeout_s)
    return outcome.receipt if isinstance(outcome, Proven) else None


async def record_cancellation(
    wallet: PayingWallet, request: PaymentRequest, timeout_s: float | None
) -> Receipt:
    """Cancel a request unless it is already cancelled, and return the cancellation's receipt."""
    now_ms = wallet._reference_time_ms()
    earlier_receipt = await find_cancellation(wallet, request, timeout_s)
    if earlier_receipt is not None:
        return earlier_receipt
    draft = build_marker(
        wallet.terms,
        account=request.payee,
        id_=_marker_id(request),
        note=_NOTE,
        asset=request.asset,
        amount_minor=1,
        now_ms=now_ms,
    )
    outcome = await wallet.send_once(draft, timeout_s)
    # The ledger rejects every marker. It takes effect by using up its id.
    if isinstance(outcome, Rejected) and outcome.reason not in ID_NOT_CONSUMED_REASONS:
        return outcome.receipt
    reason = outcome.reason if isinstance(outcome, Rejected) else RejectReason.PAST_DEADLINE
    raise NotAccepted(reason, f"the request was not cancelled: {reason.sentence}")


def _marker_id(request: PaymentRequest) -> PaymentId:
    return PaymentId(_CANCELLATION_TAG.hash(request.commitment))
