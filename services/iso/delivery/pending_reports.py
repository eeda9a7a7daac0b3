"""Reports PDNG for the payments whose senders have waited long enough for a first response."""

import asyncio
from collections.abc import AsyncGenerator, Sequence
from typing import Final

from tallystick.services.iso.delivery.responses import GatewayResponses
from tallystick.services.iso.messages.message_ids import is_payment_message
from tallystick.services.iso.store.message_store import MessageRow, decrypt_intact_rows
from tallystick.services.personal_data.vault import Vault

OUTCOME_UNKNOWN_TEXT: Final = "The outcome of the payment is not known yet."


async def report_pending_groups(
    responses: GatewayResponses, vault: Vault, groups: Sequence[Sequence[MessageRow]]
) -> AsyncGenerator[None, None]:
    """Answer the unanswered payments of several callers in one commit, for a `CallBatcher`."""
    by_number = {row.number: row for group in groups for row in group}
    unanswered = await responses.list_unanswered(list(by_number))
    rows = [row for number, row in by_number.items() if number in unanswered]
    decrypted = await asyncio.to_thread(decrypt_intact_rows, vault, rows)
    await responses.send_pending_statuses(
        [
            (row, message, OUTCOME_UNKNOWN_TEXT)
            for row, message in decrypted
            if message is not None and is_payment_message(message)
        ]
    )
    for _ in groups:
        yield None
