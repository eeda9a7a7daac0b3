"""Decrypts the stored messages of a batch, and sorts them by what the worker does with them."""

import asyncio
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field

import structlog

from tallystick.network.iso20022.messages import Message
from tallystick.services.iso.messages.message_ids import is_payment_message, list_message_keys
from tallystick.services.iso.payment.payment_routes import PaymentWithRow
from tallystick.services.iso.store import message_store
from tallystick.services.personal_data.vault import Vault

log = structlog.get_logger("iso")


@dataclass(slots=True)
class BatchContents:
    """The messages of one batch."""

    payments: dict[int, PaymentWithRow] = field(default_factory=dict)
    conflicting: list[PaymentWithRow] = field(default_factory=list)
    """The payments whose ids belong to other stored messages."""
    inquiries: list[PaymentWithRow] = field(default_factory=list)
    unanswerable: list[int] = field(default_factory=list)
    """Messages of erased data subjects, and whole pain.001 files, whose orders are answered."""
    corrupt: list[message_store.MessageRow] = field(default_factory=list)


async def read_batch(
    vault: Vault, rows: Sequence[message_store.MessageRow], parsed: Mapping[int, PaymentWithRow]
) -> BatchContents:
    """Return the contents of these rows. An unchanged payment is taken from `parsed`."""
    messages: dict[int, Message | None] = {}
    for row in rows:
        stored, known = parsed.get(row.number, (row, None))
        if known is not None and stored.sealed == row.sealed and is_payment_message(known):
            messages[row.number] = known
    if unread := [row for row in rows if row.number not in messages]:
        pairs = await asyncio.to_thread(message_store.decrypt_intact_rows, vault, unread)
        messages |= {row.number: message for row, message in pairs}
    batch = BatchContents(corrupt=[row for row in rows if row.number not in messages])
    decrypted = [(row, messages[row.number]) for row in rows if row.number in messages]
    for row, message in decrypted:
        if message is None or message.content is None:
            batch.unanswerable.append(row.number)
        elif not is_payment_message(message):
            batch.inquiries.append((row, message))
        elif row.key not in list_message_keys(message):
            batch.conflicting.append((row, message))
        else:
            batch.payments[row.number] = row, message
    if unreadable_ids := [row.key.hex() for row, message in decrypted if message is None]:
        log.error(
            "messages cannot be decrypted and will get no response; resend them",
            count=len(unreadable_ids),
            payments=unreadable_ids,
        )
    return batch
