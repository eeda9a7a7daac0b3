"""Answers status requests (pacs.028), recalls (camt.056) and queries (camt.018, camt.060).

Every payment without a final response in the store is looked up on the ledger. A recalled payment
that is held, queued or not yet on the ledger is cancelled there (`refusal_markers`). If it has
settled, the recall is forwarded to the payee's bank, and is answered finally when the funds are
returned or that bank declines (`recall_responses`). Otherwise it waits for the payment's outcome.
"""

from collections.abc import Sequence
from dataclasses import dataclass, field, replace
from datetime import UTC, datetime
from typing import Final, NamedTuple, Protocol

import structlog

from tallystick.network.iso20022.business_day_writer import business_day_file
from tallystick.network.iso20022.messages import Message, read
from tallystick.network.iso20022.status_writer import (
    Writer,
    payment_status,
    recall_resolution,
    rejection_file,
)
from tallystick.network.iso20022.values import (
    BusinessDayRequest,
    CustomerTransfer,
    Original,
    Recall,
    RecalledPayment,
    RecallResolution,
    ReportRequest,
    StatusRequest,
)
from tallystick.network.proofs.uetr_ids import next_attempt_id, payment_id
from tallystick.network.wire.errors import OperationalError, Refused, broken
from tallystick.network.wire.money import format_amount
from tallystick.services.iso import store
from tallystick.services.iso.account_reports import Reporter
from tallystick.services.iso.business_days import business_days
from tallystick.services.iso.interbank.sender import DeliveryFailure, OutboundNotice
from tallystick.services.iso.message_ids import (
    PAYMENT_CONTENT_TYPES,
    response_message_id,
)
from tallystick.services.iso.payment_finder import COVERED, FoundPayment, PaymentFinder
from tallystick.services.iso.payment_lookup import settled, settled_with_uetr
from tallystick.services.iso.payment_processor import Ledger
from tallystick.services.iso.payment_status import OPEN, OTHER_CONTENT, REJECTED, SETTLED, Verdict
from tallystick.services.iso.recall_responses import DECLINED, notices_for, refusal_of, refusal_text
from tallystick.services.iso.report_requests import requested_reports
from tallystick.services.iso.responses import Reply
from tallystick.services.personal_data.vault import Vault

UNKNOWN_UETR_TEXT: Final = (
    "No payment with this UETR has been received. It is safe to resend it: it is paid at most once."
)
_STATUS_REQUEST: Final = (
    '<Document xmlns="urn:iso:std:iso:20022:tech:xsd:pacs.028.001.03"><FIToFIPmtStsReq><GrpHdr>'
    "<MsgId>NOTPROVIDED</MsgId><CreDtTm>{now:%Y-%m-%dT%H:%M:%S}Z</CreDtTm></GrpHdr>"
    "<TxInf><OrgnlUETR>{uetr}</OrgnlUETR></TxInf></FIToFIPmtStsReq></Document>"
)
DECIDED: Final = ("CNCL", "RJCR")
NO_REPORT: Final = "No report is available: the account has never held a currency."

log = structlog.get_logger("iso")


class NoticeSender(Protocol):
    """Forwards messages about settled payments to other banks. See `InterbankSender.tell`."""

    async def tell(
        self, bank: int, notices: Sequence[OutboundNotice]
    ) -> list[DeliveryFailure | None]: ...


class Resolution(NamedTuple):
    """The current status of a payment's recall."""

    status: str
    reason: str | None = None
    text: str | None = None


@dataclass(slots=True)
class InquiryResults:
    """The results of processing a batch of inquiries."""

    final: list[Reply] = field(default_factory=list)
    interim: list[Reply] = field(default_factory=list)
    silent: list[int] = field(default_factory=list)
    """Row numbers of messages that are complete and need no response."""
    later: list[int] = field(default_factory=list)
    """Row numbers of messages to retry later, for example when the books service has caught up."""


@dataclass(frozen=True, slots=True)
class InquiryHandler:
    """Answers status requests, recalls and report requests. Implements `InquiryResponder`."""

    vault: Vault
    finder: PaymentFinder
    reporter: Reporter
    ledger: Ledger
    telling: NoticeSender | None
    by: Writer
    account: bytes
    """The ledger account that the gateway pays from."""

    async def answer(self, asked: Sequence[tuple[store.Row, Message]]) -> InquiryResults:
        """Process a batch of non-payment messages and return the responses that are available
        now.
        """
        answered = InquiryResults()
        for row, message in asked:
            try:
                await self._answer(row, message, answered)
            except Refused as why:
                log.warning("inquiry postponed until the books service is ready", why=why.detail)
                answered.later.append(row.number)
        return answered

    async def _answer(self, row: store.Row, message: Message, answered: InquiryResults) -> None:
        match message.content:
            case StatusRequest() as request:
                answered.final += await self._statuses(row, message, request)
            case Recall() as recall:
                replies = await self._resolutions(row, message, recall)
                (answered.final if replies[0].status in DECIDED else answered.interim).extend(
                    replies
                )
            case RecallResolution() as resolution:
                await self._pass_on(row, message, resolution, answered)
            case ReportRequest():
                answered.final += await self._reports(row, message)
            case BusinessDayRequest() as query:
                await self._business_days(row, message, query, answered)
            case _:  # a status report needs no response
                answered.silent.append(row.number)

    async def _pass_on(
        self,
        row: store.Row,
        message: Message,
        resolution: RecallResolution,
        answered: InquiryResults,
    ) -> None:
        """Forward this bank's response to a recall (camt.029) to the payer's bank. The submitter
        gets a reply only if it cannot be delivered.
        """
        reporter, error = self.reporter, None
        sent = await reporter.books.ask(notices_for, reporter.bank, row.key, message, resolution)
        if self.telling is None:
            error = "This gateway does not forward messages to other banks (hand_over is false)."
        elif isinstance(sent, str):
            error = sent
        elif failed := list(filter(None, await self.telling.tell(*sent))):
            if not all(each.is_final for each in failed):
                answered.later.append(row.number)
                return
            error = f"The payer's bank rejected the camt.029: {failed[0].sentence}"
        if error is None:
            answered.silent.append(row.number)
            return
        number, about = response_message_id(row.key, "undelivered"), message.reference or ""
        content = rejection_file(
            self.by, about, "NARR", error, None, _received_at(row), number, message.header
        )
        answered.final.append(Reply(row, REJECTED, number, content))

    async def _business_days(
        self, row: store.Row, message: Message, query: BusinessDayRequest, answered: InquiryResults
    ) -> None:
        """Answer a camt.018 with a camt.019, or postpone it while the nodes cannot be reached."""
        wallet, now_ms = self.ledger.wallet, self.ledger.wallet.now_ms()
        try:
            days = await business_days(wallet, self.ledger.rules, query, now_ms, self.reporter.zone)
        except OperationalError as error:
            log.warning("camt.018 postponed until the nodes respond", why=str(error))
            answered.later.append(row.number)
            return
        number, now = (
            response_message_id(row.key, "day"),
            datetime.fromtimestamp(now_ms / 1_000, UTC),
        )
        content = business_day_file(self.by, message, days, now, number)
        answered.final.append(Reply(row, "RPRT", number, content))

    async def _reports(self, row: store.Row, message: Message) -> list[Reply]:
        """Return the requested reports, or an admi.002 if there are none."""
        files = [
            file async for file in requested_reports(self.reporter, message, _received_at(row))
        ]
        replies = [
            Reply(row, "RPRT", response_message_id(row.key, str(place)), file.content)
            for place, file in enumerate(files)
        ]
        if replies:
            return replies
        number, about = response_message_id(row.key, "none"), message.reference or ""
        content = rejection_file(
            self.by, about, "NARR", NO_REPORT, None, _received_at(row), number, message.header
        )
        return [Reply(row, "RPRT", number, content)]

    async def _statuses(
        self, row: store.Row, message: Message, request: StatusRequest
    ) -> list[Reply]:
        """Return a pacs.002 with the current status of each payment in the request."""
        replies = []
        for place, asked in enumerate(request.payments, 1):
            found = await self.finder.find(asked.original)
            said = Verdict(OPEN, None, UNKNOWN_UETR_TEXT) if found is None else found.verdict
            number = response_message_id(row.key, str(place))
            content = self._status_report(message, place, said, _received_at(row), number)
            replies.append(Reply(row, "STAT", number, content))
        return replies

    async def _resolutions(self, row: store.Row, message: Message, recall: Recall) -> list[Reply]:
        """Build a response (camt.029) for each payment in a recall request. The responses are
        interim until every payment in the request has a decision.
        """
        found = [await self._resolution(row, message, each) for each in recall.payments]
        decided = all(each.status in DECIDED for each in found)
        replies = []
        for place, each in enumerate(found, 1):
            number = response_message_id(row.key, f"{place} {decided}")
            content = recall_resolution(self.by, message, place, *each, _received_at(row), number)
            replies.append(Reply(row, each.status if decided else "PDCR", number, content))
        return replies

    async def _resolution(
        self, row: store.Row, message: Message, recalled: RecalledPayment
    ) -> Resolution:
        original = recalled.original
        found = await self.finder.find(original)
        if found is None:
            return Resolution("RJCR", "NOOR", "No payment with this UETR has been received.")
        key, said = await self._cancelled(found, original)
        if not said.is_final:
            return Resolution("PDCR", None, "The outcome of the payment is not known yet.")
        if said.reason == OTHER_CONTENT:
            return Resolution("RJCR", "NARR", "This UETR was used for a different payment.")
        if said.status == REJECTED:
            return Resolution("CNCL", None, "The payment was not made. No funds were transferred.")
        return await self._request_return(row, message, key, recalled)

    async def _cancelled(self, found: FoundPayment, original: Original) -> tuple[bytes, Verdict]:
        """Cancel every payment that a recall can refer to, and return the id and status that
        decide the response.

        A customer payment and its cover share a UETR but have different ledger ids, and a restored
        database may know only one of them. The result is a rejection only if none of the ids can
        settle any more.
        """
        uetr, name = original.ids.uetr or "", (original.message_name or "")[:8]
        key, verdict, row = found
        if verdict.status == SETTLED or verdict.reason == OTHER_CONTENT:
            return key, verdict
        cover = payment_id("pacs.009", uetr)
        names = (
            [name]
            if any(each[:8] == name for each in PAYMENT_CONTENT_TYPES)
            else ["pacs.008", "pacs.009"]
        )
        keys = [key, *(payment_id(each, uetr) for each in names)]
        if verdict.reason == COVERED or await self._needs_cover(row):
            keys = [cover]  # the cover moves the money, and may still arrive
        cancelled: set[bytes] = set()
        while keys:
            if (key := keys.pop(0)) in cancelled:
                continue
            cancelled.add(key)
            key, verdict = await self._cancel(key, found)
            if verdict.reason == COVERED:
                keys.append(cover)
            elif verdict.status != REJECTED or verdict.reason == OTHER_CONTENT:
                return key, verdict
        return key, verdict

    async def _cancel(self, key: bytes, payment: FoundPayment) -> tuple[bytes, Verdict]:
        """Cancel a payment if that is still possible, and return its last id and status.

        After a missed value date, the next attempt is cancelled too, because it may be on its way.
        """
        earlier, row = await self.ledger.refusals.cancel(key), payment.row
        if row is not None and row.key == key:
            database = self.reporter.books.database  # have the worker answer it immediately
            await database.write(store.postpone, [row.number], self.ledger.wallet.now_ms())
        if earlier.verdict.has_missed_date and (next_id := next_attempt_id(key)):
            return await self._cancel(next_id, payment)
        if row is not None and row.key == key and not payment.verdict.is_final:
            return key, await self.finder.current_status(row)  # a former id may have settled
        return key, earlier.verdict

    async def _needs_cover(self, row: store.Row | None) -> bool:
        """Return whether a stored payment is a pacs.008 that a covering pacs.009 settles."""
        if row is None:
            return False
        (message,) = await self.finder.decrypt_messages([row])
        content = None if message is None else message.content
        return isinstance(content, CustomerTransfer) and content.settlement_method == "COVE"

    async def _request_return(
        self, row: store.Row, message: Message, key: bytes, recalled: RecalledPayment
    ) -> Resolution:
        """Ask the payee's bank to return a settled payment, unless it has already returned or
        declined.
        """
        books, uetr = self.reporter.books, recalled.original.ids.uetr or ""
        paid = await books.ask(settled, [key], self.account)
        bank = paid[0].payee_bank if paid else None
        for each in await books.ask(settled_with_uetr, uetr, "pacs.004") if paid else ():
            if (each.payer_bank, each.payee, each.asset) == (bank, self.account, paid[0].asset):
                exponent = self.ledger.wallet.terms.decimals(each.asset)
                back, of = (format_amount(x.amount_minor, exponent) for x in (each, paid[0]))
                return Resolution("CNCL", None, f"{back} of {of} {each.asset} was returned.")
        if bank == self.reporter.bank:
            return Resolution(
                "RJCR", "NARR", "The payee's account is at this bank. Contact the payee directly."
            )
        if self.telling is None:
            text = "This gateway does not forward recalls. Contact the payee's bank directly."
            return Resolution("RJCR", "NARR", text)
        if bank is not None:
            refusal = await refusal_of(books.database, self.vault, bank, key, recalled, row.came_ms)
            if refusal is not None:
                return Resolution(DECLINED, refusal.code or "NARR", refusal_text(refusal))
            (why,) = await self.telling.tell(bank, [OutboundNotice(row.key, key, message)])
            if why is not None and why.is_final:
                text = f"The payee's bank rejected the recall: {why.sentence}"
                return Resolution("RJCR", "NARR", text)
        return Resolution(
            "PDCR", None, "The payment has settled. The payee's bank has been asked to return it."
        )

    async def status_from_ledger(self, uetr: str, message_type: str | None) -> bytes | None:
        """Return a status report (pacs.002) for the payment with this UETR, or None if there is no
        such payment.

        The payment is found on the ledger even if the gateway's database lacks it. `uetr` must be
        valid. `message_type` distinguishes a payment from its cover and its return.
        """
        now = datetime.fromtimestamp(self.ledger.wallet.now_ms() / 1_000, UTC)
        (message,) = read([_STATUS_REQUEST.format(now=now, uetr=uetr).encode()])
        if not isinstance(message.content, StatusRequest):
            broken("the gateway's own status request is invalid")
        original = message.content.payments[0].original
        found = await self.finder.find(replace(original, message_name=message_type))
        if found is None:
            return None
        said = found.verdict
        number = response_message_id(found.key, f"ledger {said.status}")
        return self._status_report(message, 1, said, now, number)

    def _status_report(
        self, request: Message, position: int, verdict: Verdict, now: datetime, number: str
    ) -> bytes:
        """Return the pacs.002 for the payment at this position in a status request."""
        status = verdict.status, verdict.reason, verdict.text
        settled, entry = verdict.settlement_time, verdict.entry
        return payment_status(
            self.by, request, position, *status, now, number, settled=settled, entry=entry
        )


def _received_at(row: store.Row) -> datetime:
    """Return when the message was received. Responses use this time so that they are
    reproducible.
    """
    return datetime.fromtimestamp(row.came_ms / 1_000, UTC)
