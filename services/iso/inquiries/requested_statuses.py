"""Finds the statuses that a batch of status requests (pacs.028) asks for.

A request can mean an outgoing payment, an incoming one or an offer. A payment is reported as
unknown only if the ledger, the store and the books have each been searched completely.
"""

import asyncio
from collections.abc import Sequence
from dataclasses import dataclass, replace
from typing import Final, NamedTuple

from tallystick.network.iso20022.values import AskedPayment, PaymentIds
from tallystick.network.proofs.uetr_ids import UetrId, parse_uetr_id
from tallystick.network.wire.errors import Refused
from tallystick.services.database.read_snapshot import Books, ReadSnapshot
from tallystick.services.iso.delivery.offer_statuses import OfferStatuses
from tallystick.services.iso.inquiries.payment_finder import FoundPayment, PaymentFinder
from tallystick.services.iso.inquiries.received_statuses import DIRECTION_NEEDED, ReceivedStatuses
from tallystick.services.iso.inquiries.refund_statuses import RefundStatuses
from tallystick.services.iso.messages.message_ids import is_return_id
from tallystick.services.iso.messages.payment_status import PENDING, Verdict
from tallystick.services.iso.messages.transaction_ids import get_ledger_uetr
from tallystick.services.iso.payment.payment_lookup import describe_gap

BATCH_MAX: Final = 100
"""Maximum number of payments that are looked up together."""
WRONG_AGENT: Final = "AGNT"

UNKNOWN: Final = Verdict(
    PENDING,
    None,
    "No payment with this id has been received. It is safe to resend it: it is paid at most once.",
)
_NOT_STORED: Final = Verdict(
    PENDING,
    None,
    "No stored payment has this id, but it may have been paid. Give its UETR or TxId.",
)
_NOT_A_PAYMENT: Final = Verdict(
    PENDING,
    None,
    "A pacs.002 reports only on payments. Resend a recall unchanged to get its latest camt.029.",
)


class RequestedStatus(NamedTuple):
    """The answer for one payment of a request."""

    verdict: Verdict
    uetr: str | None = None
    """The UETR of an outgoing payment that was found by another id."""


@dataclass(frozen=True, slots=True)
class RequestedStatuses:
    """Combines the sources of a status. The payments of a batch share their queries."""

    books: Books
    finder: PaymentFinder
    received: ReceivedStatuses
    offers: OfferStatuses
    refunds: RefundStatuses

    async def find(self, requests: Sequence[AskedPayment]) -> dict[AskedPayment, RequestedStatus]:
        """Return the answer for each of any number of payments."""
        statuses = dict.fromkeys(requests, RequestedStatus(_NOT_A_PAYMENT))
        payments = [request for request in statuses if not request.is_about_investigation]
        for start in range(0, len(payments), BATCH_MAX):
            statuses |= await self._find_batch(payments[start : start + BATCH_MAX])
        return statuses

    async def _find_batch(
        self, requests: Sequence[AskedPayment]
    ) -> dict[AskedPayment, RequestedStatus]:
        payments = await asyncio.gather(*map(self._find_sent, requests))
        sent = dict(zip(requests, payments, strict=True))
        statuses = {
            request: _to_status(request, payment) for request, payment in sent.items() if payment
        }
        others = {
            request: sent[request]
            for request in sent
            if self._may_mean_incoming_payment(request, sent[request])
        }
        if not others:
            return statuses
        try:
            verdicts = await self.books.run_query(self._find_incoming_statuses, others)
        except Refused as error:  # the books are not ready
            verdicts = dict.fromkeys(others, Verdict(PENDING, None, error.detail))
        return statuses | {
            request: RequestedStatus(verdict) for request, verdict in verdicts.items()
        }

    async def _find_sent(self, request: AskedPayment) -> FoundPayment | None:
        original = request.original
        try:
            payment = await self.refunds.find(original) if get_ledger_uetr(original) else None
            is_identified = original.ids.uetr or (payment and payment.key)
            if is_identified or self.received.names_other_sender(request):
                return payment
            return await self._search_sent(request) or payment
        except Refused as error:  # the books are not ready
            return FoundPayment(b"", Verdict(PENDING, None, error.detail), None)

    async def _search_sent(self, request: AskedPayment) -> FoundPayment | None:
        """Find an outgoing payment by an id that need not be unique.

        Its rejection is reported only for its UETR. The hub may have paid again with the same
        `TxId` and a new UETR, and a restore may have lost that message.
        """
        id_ = await self.finder.reads.searches.get(request)
        if not isinstance(id_, UetrId):
            return FoundPayment(b"", id_, None) if id_ else None
        ids = PaymentIds(None, None, None, id_.uetr)
        payment = await self.refunds.find(
            replace(request.original, ids=ids, message_name=id_.message_type)
        )
        if payment and payment.row and not payment.verdict.has_failed:
            return payment
        text = f"This id was used with the UETR {id_.uetr}. Give the payment's UETR."
        return FoundPayment(b"", Verdict(PENDING, None, text), None)

    def _may_mean_incoming_payment(self, request: AskedPayment, sent: FoundPayment | None) -> bool:
        """Return whether an incoming payment would take precedence over what has been sent."""
        if sent is None or not sent.key or (request.acceptance_time and is_return_id(sent.key)):
            return True
        return self.received.names_other_sender(request) and sent.verdict.reason != WRONG_AGENT

    def _find_incoming_statuses(
        self, snapshot: ReadSnapshot, sent: dict[AskedPayment, FoundPayment | None]
    ) -> dict[AskedPayment, Verdict]:
        """Return the status for each request, unless that of its outgoing payment stands."""
        verdicts = {}
        gap = describe_gap(snapshot, self.received.bank)
        for request, received in zip(sent, self.received.find(snapshot, list(sent)), strict=True):
            payment = sent[request]
            is_sent = payment and payment.key and not is_return_id(payment.key)
            if not is_sent and (offered := self.offers.find_status(snapshot, request)):
                verdicts[request] = offered
            elif received and not (payment and received is DIRECTION_NEEDED):
                verdicts[request] = received
            elif payment is None and gap:
                verdicts[request] = Verdict(PENDING, None, gap)
            elif payment is None:
                verdicts[request] = UNKNOWN if get_ledger_uetr(request.original) else _NOT_STORED
        return verdicts


def _to_status(request: AskedPayment, payment: FoundPayment) -> RequestedStatus:
    id_ = parse_uetr_id(payment.key)
    is_searched = id_ and id_.uetr != get_ledger_uetr(request.original)
    return RequestedStatus(payment.verdict, id_.uetr if id_ and is_searched else None)
