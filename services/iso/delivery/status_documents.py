"""Chooses and writes the document that answers a payment: a pacs.002, pain.002 or admi.002."""

from dataclasses import dataclass, replace
from datetime import datetime
from typing import Final

from tallystick.network.iso20022 import status_writer
from tallystick.network.iso20022.entry_details import extract_details
from tallystick.network.iso20022.header_writer import RespondingBank
from tallystick.network.iso20022.messages import Message
from tallystick.network.iso20022.values import Return
from tallystick.network.iso20022.versions import PAIN_001_2009
from tallystick.network.proofs.uetr_ids import parse_uetr_id
from tallystick.services.iso.messages.message_ids import derive_message_key, response_message_id
from tallystick.services.iso.messages.payment_status import (
    BLOCKED,
    DUPLICATE_UETR,
    PENDING,
    REJECTED,
    SETTLED,
    Verdict,
)
from tallystick.services.iso.messages.status_requests import build_status_request
from tallystick.services.iso.status.comparison import DATE_NOT_LATER
from tallystick.services.iso.status.refunds import refuses_only_message

SECOND_RETURN_TEXT: Final = (
    "This payment has another return, and only one can settle. Request its status with a pacs.028. "
    "Send any rest with `tallystick refund` or Wallet.refund, which cannot exceed the payment."
)


@dataclass(frozen=True, slots=True)
class StatusDocuments:
    """Writes one bank's responses to payments."""

    writer: RespondingBank
    prefers_pain_002: bool = False
    """Whether a pain.001 gets a pain.002. Version 03 always does."""

    def build_response(
        self, key: bytes, message: Message, verdict: Verdict, now: datetime, message_id: str
    ) -> bytes:
        """Return the response to the payment message that is stored under `key`."""
        is_conflict = verdict.reason == DUPLICATE_UETR and verdict is not DATE_NOT_LATER
        if is_conflict and isinstance(message.content, Return):
            verdict = replace(verdict, text=SECOND_RETURN_TEXT)
        if refuses_only_message(verdict):
            return self._build_refusal(message, verdict, now, message_id)
        uetr = parsed.uetr if message.order and (parsed := parse_uetr_id(key)) else None
        status = verdict.to_status()
        # Hubs forward a pain.002 to the customer, who must not learn of a block.
        if self._should_use_pain_002(message) and verdict.status != BLOCKED:
            return status_writer.build_order_status_report(
                self.writer,
                message,
                message.order,
                status,
                now,
                message_id,
                verdict.entry,
                uetr,
                verdict.originator,
            )
        return status_writer.build_payment_status_report(
            self.writer,
            message,
            message.order or None,
            *status,
            now,
            message_id,
            settled=verdict.settlement_time,
            entry=verdict.entry,
            derived_uetr=uetr,
            originator=verdict.originator,
        )

    def _should_use_pain_002(self, message: Message) -> bool:
        name = message.name
        return name == PAIN_001_2009 or (self.prefers_pain_002 and name.startswith("pain.001"))

    def conceal_block(self, report: bytes, uetr: str, now: datetime) -> bytes:
        """Return a report for a reader other than the hub, to whom interim statuses look alike."""
        status = status_writer.parse_status(report)
        if status is None or status.status in (SETTLED, REJECTED):
            return report
        request = build_status_request(uetr, now)
        message_id = response_message_id(uetr.encode(), PENDING)
        return status_writer.build_payment_status_report(
            self.writer, request, 1, PENDING, None, None, now, message_id
        )

    def _build_refusal(
        self, message: Message, verdict: Verdict, now: datetime, message_id: str
    ) -> bytes:
        """Return an admi.002 that names the payment by the id which a pacs.028 needs."""
        details = extract_details(message)
        location = details.ids.uetr or details.ids.transaction or details.ids.end_to_end
        if message.order and (id_ := parse_uetr_id(derive_message_key(message))):
            location = id_.uetr
        return status_writer.build_rejection_file(
            self.writer,
            details.message_id or "",
            verdict.reason or "",
            verdict.text or "Request the payment's status with a pacs.028.",
            location,
            now,
            message_id,
            message.header,
        )
