"""Builds the response to a stored message that can no longer be read."""

from datetime import UTC, datetime

from tallystick.network.iso20022.header_writer import RespondingBank
from tallystick.network.iso20022.status_writer import (
    build_payment_status_report,
    build_rejection_file,
)
from tallystick.network.proofs.uetr_ids import parse_uetr_id
from tallystick.services.iso.messages.payment_status import PENDING
from tallystick.services.iso.messages.status_requests import build_status_request
from tallystick.services.iso.store.message_store import MessageRow


def build_corruption_notice(
    writer: RespondingBank, row: MessageRow, now: datetime, message_id: str
) -> bytes:
    """Return PDNG for a payment, which may have settled, and an admi.002 for any other message."""
    received_at = datetime.fromtimestamp(row.came_ms / 1_000, UTC)
    text = (
        f"The gateway's copy of the {row.name} received at {received_at:%Y-%m-%dT%H:%M:%SZ} is "
        "corrupt. It may have taken effect. Resend it unchanged."
    )
    if (payment_id := parse_uetr_id(row.key)) is None:
        return build_rejection_file(writer, "", "NARR", text, None, now, message_id, None)
    request = build_status_request(payment_id.uetr, now, row.name)
    return build_payment_status_report(writer, request, 1, PENDING, None, text, now, message_id)
