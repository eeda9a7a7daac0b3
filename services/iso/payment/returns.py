"""Ensures that ISO 20022 returns (pacs.004) and refunds made with the SDK together do not exceed
the original payment's amount.

The refunds of a payment use a numbered sequence of ids (`wallet.core.refund_ids`). A return has a
separate id, so the gateway first reserves its amount with a marker transaction under the next id of
that sequence. The ledger allows one transaction per id, so either a concurrent refund sees the
reservation or the gateway sees the refund. `wallet.payment_requests.gateway_returns` is the SDK's
side.
"""

from typing import Final

from tallystick.network.iso20022.xml_element import Amount
from tallystick.network.wire.ids import AccountId, PaymentId
from tallystick.network.wire.reason_codes import RejectReason
from tallystick.services.iso.messages.payment_status import (
    PENDING,
    REJECTED,
    Verdict,
    gateway_rejection_status,
)
from tallystick.services.iso.payment.duplicate_check import DuplicateCheck
from tallystick.services.iso.payment.payment_lookup import SettledPayment
from tallystick.services.iso.payment.refusal_markers import RECORD_TIMEOUT_S
from tallystick.wallet.client import Wallet
from tallystick.wallet.core.marker_transactions import build_marker
from tallystick.wallet.core.outcomes import Rejected
from tallystick.wallet.core.refund_ids import refund_id
from tallystick.wallet.keys.external import run_signing
from tallystick.wallet.payment_requests.refunds import REFUNDS_MAX

WRONG_AMOUNT: Final = "AM09"


class ReturnReserver:
    """Checks each payment return against the amount that has not been refunded yet, and reserves
    its amount on the ledger.
    """

    def __init__(self, wallet: Wallet, before: DuplicateCheck) -> None:
        self._wallet = wallet
        self._duplicate_check = before

    async def reserve(self, id_: bytes, original: SettledPayment, amount: Amount) -> Verdict | None:
        """Reserve the amount of a payment return against the original payment. Return None if it
        may be paid, or otherwise a status that explains why not.

        The gateway can reserve only in its own account. For a payment to another account of the
        bank, it counts the refunds that the ledger has so far.
        """
        wallet = self._wallet
        position = original.place
        if amount.currency != original.asset:
            return gateway_rejection_status(
                WRONG_AMOUNT,
                f"The return must be in {original.asset}, the currency of the original payment.",
            )
        lookup_ms = wallet.now_ms()
        remaining_minor = original.amount_minor
        reserved_minor = 0
        for number in range(REFUNDS_MAX):
            slot = refund_id(position.height, position.index, number)
            refunds = await self._duplicate_check.find_earlier_transactions(
                [slot], AccountId(original.payee)
            )
            refund = refunds.get(slot)
            if refund is None:
                break
            if refund.is_unknown:
                return refund.verdict
            if refund.note == id_:
                reserved_minor = max(reserved_minor, refund.amount_minor or 0)
            elif refund.verdict.status != REJECTED:  # a held refund may still settle
                remaining_minor -= refund.amount_minor or 0
        else:
            return gateway_rejection_status(
                "NARR", f"The payment has reached the limit of {REFUNDS_MAX} refund attempts."
            )
        if amount.minor > remaining_minor:
            remaining_text = (
                f"{wallet.terms.text(max(0, remaining_minor), original.asset)} {original.asset}"
            )
            text = (
                f"The return exceeds what is left of the payment after refunds: {remaining_text}."
            )
            return gateway_rejection_status(WRONG_AMOUNT, text)
        if original.payee != wallet.account or reserved_minor >= amount.minor:
            return None
        return await self._submit_reservation(slot, id_, amount, lookup_ms)

    async def _submit_reservation(
        self, slot: PaymentId, id_: bytes, amount: Amount, lookup_ms: int
    ) -> Verdict | None:
        wallet = self._wallet
        draft = build_marker(
            wallet.terms,
            account=wallet.account,
            id_=slot,
            note=id_,
            asset=amount.currency,
            amount_minor=amount.minor,
            now_ms=lookup_ms,
        )
        marker = await run_signing(wallet.signer, wallet.sign, draft)
        (outcome,) = await wallet.submit_many([marker], timeout_s=RECORD_TIMEOUT_S)
        if isinstance(outcome, Rejected) and outcome.reason is RejectReason.SAME_ACCOUNT:
            return None
        return Verdict(
            PENDING, None, "The amount of the return has not been reserved on the ledger yet."
        )
