"""Detects a pain.001 that was received before.

A customer's message is identified by the debited account and its `MsgId`, and each order without a
UETR also by its position (`message_ids.derive_message_key`). A message that reuses a `MsgId` with
different or reordered orders could be paid twice, so it is rejected. `legacy_orders` does the same
for files that an earlier release stored.
"""

from collections.abc import Iterable, Iterator
from dataclasses import replace
from hashlib import sha256
from typing import Final

from sqlalchemy import Connection, func, select

from tallystick.network.iso20022.messages import Message
from tallystick.network.iso20022.values import Batch, Initiation
from tallystick.services.database.tables.gateway import MESSAGES
from tallystick.services.iso.messages.message_ids import (
    debited_account,
    deduplication_hash,
    derive_message_key,
)
from tallystick.services.iso.store import message_store

REUSED_ID: Final = "DU01"
REUSED_ID_TEXT: Final = (
    "This MsgId was already used for this account, with different orders. The earlier file "
    "remains valid, also for orders that this one repeats. Send only new orders with a new MsgId."
)

_HALF_BYTES: Final = 16

MessagesByKey = dict[bytes, tuple[message_store.MessageRow, Message]]
"""Stored messages by their keys."""


def read_due_backlog(connection: Connection, now_ms: int) -> tuple[int, int | None]:
    """Like `read_backlog`, but an order that is scheduled beyond any retry is never the oldest."""
    oldest = func.min(MESSAGES.c.came_ms).filter(MESSAGES.c.due_ms < now_ms + 120_000)
    row = connection.execute(
        select(func.count(), oldest).where(MESSAGES.c.due_ms.is_not(None))
    ).one()
    return row[0], row[1]


def is_summary(message: Message) -> bool:
    """Return whether a message represents a whole pain.001 rather than one of its orders."""
    return isinstance(message.content, Initiation) and not message.order


def add_file_summaries(messages: Iterable[Message]) -> Iterator[Message]:
    """Pass messages through, replacing each pain.001's end-of-file record with one summary per
    debited account. A summary holds hashes of the file's orders, for duplicate detection.

    The first half of a summary's content hash covers the orders in their sequence, but not the
    group header. The second half is `payments_hash`.
    """
    digest = sha256()
    payments_digest = sha256()
    batches = dict[str | None, Batch]()
    for message in messages:
        content = message.content
        if not isinstance(content, Initiation):
            if not message.hash_of_parts:  # an interbank batch needs no summary
                yield message
        elif message.order:
            digest.update(deduplication_hash(message))
            payments_digest.update(derive_message_key(message) + _encode_payment_terms(content))
            batches[debited_account(content)] = replace(content.batches[0], orders=())
            yield message
        else:
            combined_hash = digest.digest()[:_HALF_BYTES] + payments_digest.digest()[:_HALF_BYTES]
            for batch in batches.values():
                summary = replace(content, batches=(batch,))
                yield replace(message, content=summary, hash_of_parts=combined_hash)
            digest = sha256()
            payments_digest = sha256()
            batches = {}


def _encode_payment_terms(orders: Initiation) -> bytes:
    """Return what distinguishes one order from another, regardless of the message version.

    The debited account and `MsgId` act as a salt. Neither is on the ledger, so a reader of the
    ledger cannot test guesses of the creditor's account without knowing both.
    """
    order = orders.batches[0].orders[0]
    account = order.creditor_account
    creditor = "" if account is None else (account.iban or account.number or "").strip().upper()
    salt = (debited_account(orders), orders.message_id)
    terms = (order.amount.minor, order.amount.currency, creditor, order.ids.end_to_end)
    return repr((*salt, *terms)).encode()


def payments_hash(summary: Message) -> bytes:
    """Return a 16-byte hash of the ids, amounts and creditors of a file's orders, in file order.

    Files with the same hash use the same ledger ids, so they cannot both pay an order. The ledger
    stores this value permanently, so its definition must not change.
    """
    return summary.content_hash[_HALF_BYTES:]
