"""Detects a pain.001 that was received before, including under the keys of earlier releases.

A customer's message is identified by the debited account and its `MsgId`, and each order without a
UETR also by its position (`message_ids.key_of`). A message that reuses a `MsgId` with different or
reordered orders could be paid twice, so it is rejected.
"""

from collections import defaultdict
from collections.abc import Awaitable, Callable, Iterable, Iterator, Sequence
from dataclasses import replace
from hashlib import sha256
from itertools import count
from typing import Final

from tallystick.network.iso20022.messages import Message
from tallystick.network.iso20022.values import Batch, Initiation
from tallystick.services.iso import store
from tallystick.services.iso.message_ids import debited_account, legacy_key_of, said_in
from tallystick.services.iso.stored_messages import New

REUSED_ID: Final = "DU01"
REUSED_ID_TEXT: Final = (
    "This MsgId was already used for this account, with different orders. The earlier file "
    "remains valid, and nothing in this one is paid. Send new orders with a new MsgId."
)

_HALF_BYTES: Final = 16

Known = dict[bytes, tuple[store.Row, Message]]
"""Stored messages by their keys."""


def is_summary(message: Message) -> bool:
    """Return whether a message represents a whole pain.001 rather than one of its orders."""
    return isinstance(message.content, Initiation) and not message.order


def with_summaries(messages: Iterable[Message]) -> Iterator[Message]:
    """Replace the end of each pain.001 with one summary for each account that it debits.

    The first half of a summary's content hash covers the orders in their sequence, but not the
    group header. The second half is `amounts_hash`.
    """
    digest, amounts, batches = sha256(), sha256(), dict[str | None, Batch]()
    for message in messages:
        content = message.content
        if not isinstance(content, Initiation):
            yield message
        elif message.order:
            digest.update(said_in(message))
            amount = content.batches[0].orders[0].amount
            amounts.update(f"{amount.minor} {amount.currency};".encode())
            batches[debited_account(content)] = replace(content.batches[0], orders=())
            yield message
        else:
            both = digest.digest()[:_HALF_BYTES] + amounts.digest()[:_HALF_BYTES]
            for batch in batches.values():
                summary = replace(content, batches=(batch,))
                yield replace(message, content=summary, hash_of_parts=both)
            digest, amounts, batches = sha256(), sha256(), {}


def amounts_hash(summary: Message) -> bytes:
    """Return 16 bytes that cover only the amounts of a file's orders, in their sequence.

    The ledger stores this value permanently, so its definition must not change.
    """
    return summary.content_hash[_HALF_BYTES:]


class LegacyOrders:
    """Matches the orders of one file with those that an earlier release stored."""

    def __init__(self, known: Callable[[Iterable[bytes]], Awaitable[Known]]) -> None:
        """Set up the matching. `known` returns the stored messages that have the given keys."""
        self._known = known
        self._matched: set[bytes] = set()
        self._stored: dict[bytes, dict[str | None, set[bytes]]] = {}
        """Keys of stored orders, by the legacy key of their pain.001 and the debited account."""

    async def rekeyed(self, new: Sequence[New], messages: Sequence[Message]) -> list[New]:
        """Return the rows, using the legacy key for each order that is already stored under it."""
        keys = [legacy_key_of(each) if each.order else None for each in messages]
        known = await self._known(filter(None, keys)) if any(keys) else {}
        rows = list(new)
        for at, (key, message) in enumerate(zip(keys, messages, strict=True)):
            if key is not None and key in known and said_in(known[key][1]) == said_in(message):
                self._matched.add(key)
                rows[at] = replace(rows[at], key=key)
        return rows

    async def contradicts(self, summary: Message) -> bool:
        """Return whether a stored order for the summary's account and `MsgId` was not repeated.

        Call it after `rekeyed` has seen all orders of the summary's message.
        """
        key = legacy_key_of(summary)
        if key is None or not isinstance(summary.content, Initiation):
            return False
        if key not in self._stored:
            if not await self._known([key]):
                return False
            self._stored[key] = await self._orders_of(summary)
        return not self._stored[key].get(debited_account(summary.content), set()) <= self._matched

    async def _orders_of(self, summary: Message) -> dict[str | None, set[bytes]]:
        found: dict[str | None, set[bytes]] = defaultdict(set)
        for first in count(1, store.TOGETHER_MAX):
            positions = range(first, first + store.TOGETHER_MAX)
            known = await self._known(filter(None, (legacy_key_of(summary, n) for n in positions)))
            if not known:
                break
            for key, (_, order) in known.items():
                if isinstance(order.content, Initiation):
                    found[debited_account(order.content)].add(key)
        return found
