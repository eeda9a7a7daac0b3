"""Makes the answer to a status request one on which a hub can act.

`PaymentFinder` can end at a refused message (AM05, AG03), or at a rejection that the ledger has and
the store lacks. The first is no status, and the second has not passed the `RefundGate`.
"""

from dataclasses import dataclass, replace
from typing import Final

from tallystick.network.iso20022.values import Original
from tallystick.network.proofs.uetr_ids import derive_payment_id, list_attempt_ids, parse_uetr_id
from tallystick.services.iso.inquiries.payment_finder import (
    MESSAGE_LOST,
    FoundPayment,
    PaymentFinder,
)
from tallystick.services.iso.inquiries.stored_statuses import LEDGER_UNAVAILABLE
from tallystick.services.iso.messages.payment_status import (
    COVERED,
    PENDING,
    RECALLED,
    SETTLED,
    Verdict,
)
from tallystick.services.iso.payment.refusal_markers import RefusalRecorder
from tallystick.services.iso.screening.refund_gate import RefundGate
from tallystick.services.iso.status.comparison import (
    Referral,
    compare_message,
    defers_to_id,
    has_failed,
)
from tallystick.services.iso.status.refunds import implies_refund
from tallystick.services.iso.store.message_store import MessageRow

_AWAITS_COVER: Final = Verdict(
    PENDING,
    None,
    "The covering pacs.009 has not been received. Send it, or recall the payment with a camt.056.",
)


@dataclass(frozen=True, slots=True)
class RefundStatuses:
    """Finds payments like `PaymentFinder`, with a status that obeys the refund rule."""

    finder: PaymentFinder
    gate: RefundGate
    refusals: RefusalRecorder

    async def find(self, original: Original) -> FoundPayment | None:
        """Return the latest attempt of the payment that a status request refers to."""
        payment = await self.finder.find(original)
        if payment and payment.verdict.reason == COVERED:
            payment = await self._find_cover(original, payment)
        if payment and (defers_to_id(payment.verdict) or _is_resolved_duplicate(payment)):
            verdict = await self._find_duplicate_status(payment.row or payment.duplicate)
            return payment._replace(verdict=verdict)
        if payment and payment.row is None and implies_refund(payment.verdict):
            return payment._replace(verdict=await self._find_unstored_status(payment))
        return payment

    async def _find_cover(self, original: Original, covered: FoundPayment) -> FoundPayment:
        cover = await self.finder.find(replace(original, message_name="pacs.009"))
        if cover and cover.verdict.reason != COVERED:
            return cover
        return covered._replace(verdict=_AWAITS_COVER if covered.row else MESSAGE_LOST)

    async def _find_duplicate_status(self, row: MessageRow | None) -> Verdict:
        if row is None:
            return MESSAGE_LOST
        verdict = compare_message(Referral(None, row.is_resolved_as_paid)).verdict
        if not implies_refund(verdict):
            return verdict
        reported = await self.finder.reads.final_statuses.get(row)
        if reported and reported.status == SETTLED:  # its other form settled after the resolution
            return reported
        lookups = await self.refusals.reject_unused_ids({row.key: verdict})
        if not has_failed(lookups[row.key]):
            return LEDGER_UNAVAILABLE
        return await self._decide_refund(row, verdict)

    async def _find_unstored_status(self, payment: FoundPayment) -> Verdict:
        """Screen another message of the same payment in place of the missing one."""
        if row := payment.duplicate or await self._find_recalled_message(payment):
            return await self._decide_refund(replace(row, key=payment.key), payment.verdict)
        return MESSAGE_LOST if await self.gate.needs_message(payment.key) else payment.verdict

    async def _find_recalled_message(self, payment: FoundPayment) -> MessageRow | None:
        """A recall also uses up the ids of a later attempt and a cover, which have no message."""
        id_ = parse_uetr_id(payment.key)
        if id_ is None or payment.verdict.reason != RECALLED.reason:
            return None
        keys = [*reversed(list_attempt_ids(payment.key)), derive_payment_id("pacs.008", id_.uetr)]
        rows = await self.finder.reads.rows.get_many(keys)
        return next((rows[key] for key in keys if key in rows), None)

    async def _decide_refund(self, row: MessageRow, rejection: Verdict) -> Verdict:
        payment = row, await self.finder.reads.messages.get(row)
        return (await self.gate.decide_refunds([payment], {row.number: rejection}))[row.number]


def _is_resolved_duplicate(payment: FoundPayment) -> bool:
    """Return whether an operator has decided about a message whose `TxId` another has used."""
    row = payment.duplicate
    return not payment.key and row is not None and row.is_resolved_as_paid is not None
