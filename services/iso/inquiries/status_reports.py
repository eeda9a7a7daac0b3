"""Writes the pacs.002 responses to status requests."""

import asyncio
from collections.abc import Sequence
from datetime import UTC, datetime

from tallystick.network.iso20022.header_writer import RespondingBank
from tallystick.network.iso20022.messages import Message
from tallystick.network.iso20022.status_writer import build_payment_status_report
from tallystick.network.iso20022.values import StatusRequest
from tallystick.services.iso.delivery.responses import Reply
from tallystick.services.iso.inquiries.requested_statuses import RequestedStatuses
from tallystick.services.iso.messages.message_ids import response_message_id
from tallystick.services.iso.messages.payment_status import Verdict
from tallystick.services.iso.store import message_store


async def build_status_replies(
    source: RequestedStatuses,
    responder: RespondingBank,
    inquiries: Sequence[tuple[message_store.MessageRow, Message]],
) -> list[Reply]:
    """Return a pacs.002 for each payment in the status requests among these messages."""
    requests = [
        (row, message, position, request)
        for row, message in inquiries
        if isinstance(message.content, StatusRequest)
        for position, request in enumerate(message.content.payments, 1)
    ]
    if not requests:
        return []
    statuses = await source.find([request for *_, request in requests])

    def build_replies() -> list[Reply]:
        replies = []
        for row, message, position, request in requests:
            message_id = response_message_id(row.key, str(position))
            verdict, uetr = statuses[request]
            content = write_status_report(
                responder, message, position, verdict, get_arrival_time(row), message_id, uetr
            )
            replies.append(Reply(row, "STAT", message_id, content))
        return replies

    return await asyncio.to_thread(build_replies)


def write_status_report(
    responder: RespondingBank,
    request: Message,
    position: int,
    verdict: Verdict,
    now: datetime,
    message_id: str,
    uetr: str | None = None,
) -> bytes:
    """Return the pacs.002 for the payment at this position in a status request."""
    settled, entry = verdict.settlement_time, verdict.entry
    return build_payment_status_report(
        responder,
        request,
        position,
        *verdict.to_status(),
        now,
        message_id,
        settled=settled,
        entry=entry,
        derived_uetr=uetr,
        originator=verdict.originator,
    )


def get_arrival_time(row: message_store.MessageRow) -> datetime:
    """Return when the message was received. Responses use this time so that they are
    reproducible.
    """
    return datetime.fromtimestamp(row.came_ms / 1_000, UTC)
