"""Reads payment events for streams and webhooks, in ledger order, starting at any position. The
payer's and the payee's side of a payment are separate events.
"""

from dataclasses import dataclass

import msgspec

from tallystick.network.proofs.json_format import receipt_to_document
from tallystick.services.books.api import bounds
from tallystick.services.books.api.serializers import event_document, json_text
from tallystick.services.books.block_store.receipts import ReceiptBuilder
from tallystick.services.books.cursor import INDEX_MAX, Place
from tallystick.services.books.queries import LIMIT_MAX, PaymentQuery, entries, history
from tallystick.services.books.read_snapshot import ReadSnapshot
from tallystick.services.books.receipt_redaction import redacted
from tallystick.services.books.unknown_entries import UnknownStatus
from tallystick.services.books.view_models import Line, Page
from tallystick.services.books.visibility import Viewer


def events_after(
    look: ReadSnapshot, viewer: Viewer, account: bytes | None, after: Place, limit: int = LIMIT_MAX
) -> Page[Line]:
    """Return the events after the position `after`, oldest first, for one account or (if `account`
    is None) for all of the viewer's accounts.

    `page.next` is None if there are no more events up to `page.as_of`. A page never ends between
    the two sides of a payment.
    """
    wanted = PaymentQuery(after=after, newest_first=False, limit=limit)
    if account is None:
        return entries(look, viewer, wanted)
    return history(look, viewer, account, wanted)


@dataclass(frozen=True, slots=True)
class EncodedEventPage:
    """One page of events, encoded as server-sent events."""

    text: bytes
    place: Place
    """The position after which the stream continues."""
    level: int | None
    """The latest height if this page reaches it; None if there are more events to send."""


@dataclass(frozen=True, slots=True)
class StreamSubscription:
    """A stream's subscription: the viewer, the account filter and whether to include receipts."""

    viewer: Viewer
    account: bytes | None
    """None means all of the viewer's accounts."""
    receipts: bool

    def concerns(self, accounts: frozenset[bytes]) -> bool:
        """Return whether a change to any of `accounts` is relevant to this stream."""
        own = self.viewer.accounts if self.account is None else {self.account}
        return not own.isdisjoint(accounts) if own else bool(accounts)


def encode_event_page(
    look: ReadSnapshot, about: StreamSubscription, after: Place
) -> EncodedEventPage:
    """Read and encode the next page of events. Only a payment's last event has an `id:`, so a
    client that resumes misses none.
    """
    limit = bounds.EVENTS_WITH_RECEIPTS if about.receipts else LIMIT_MAX
    page = events_after(look, about.viewer, about.account, after, limit)
    receipts, lines, parts = ReceiptBuilder(look.connection), page.lines, list[str]()
    for number, line in enumerate(lines, start=1):
        if number == len(lines) or lines[number].place != line.place:
            parts.append(f"id: {line.place}\n")
        text = json_text(event_document(line))
        is_wanted = about.receipts and line.status is not UnknownStatus.UNKNOWN
        receipt = redacted(look, about.viewer, receipts.at(line.place)) if is_wanted else None
        if receipt is not None:
            document = receipt_to_document(receipt)
            text = f'{text[:-1]},"receipt":{msgspec.json.encode(document).decode()}}}'
        parts.append(f"data: {text}\n\n")
    place = page.next or Place(page.as_of.height, INDEX_MAX)
    level = page.as_of.height if page.next is None else None
    return EncodedEventPage("".join(parts).encode(), max(after, place), level)
