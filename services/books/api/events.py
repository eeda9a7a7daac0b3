"""Reads events for streams and webhooks, in ledger order, starting at any position. The payer's and
the payee's side of a payment are separate events. Authorizations and deals have further events.
"""

from dataclasses import dataclass, replace
from itertools import zip_longest
from operator import attrgetter

import msgspec

from tallystick.network.proofs.json_format import receipt_to_document
from tallystick.network.proofs.pending_events import EVENT_NUMBER_MAX
from tallystick.services.books.api import bounds
from tallystick.services.books.api.serializers import encode_compact_json, serialize_history_entry
from tallystick.services.database.blocks.receipts import ReceiptBuilder
from tallystick.services.database.cursor import INDEX_MAX, Cursor, LedgerPosition
from tallystick.services.database.queries.account_history import history
from tallystick.services.database.queries.filters import LIMIT_MAX, PaymentQuery
from tallystick.services.database.queries.gaps import stop_before_gap
from tallystick.services.database.queries.index_scan import PositionSpan
from tallystick.services.database.queries.name_lookup import require_readable_account
from tallystick.services.database.queries.payments import list_entries
from tallystick.services.database.queries.pending import party_condition
from tallystick.services.database.queries.pending_events import (
    PAYMENT,
    PAYMENTS_ONLY,
    PendingEvent,
    list_pending_events,
)
from tallystick.services.database.queries.receipt_redaction import redact_receipt
from tallystick.services.database.read_snapshot import ReadSnapshot
from tallystick.services.database.shard_access import require_viewer_on_shard
from tallystick.services.database.unknown_entries import UnknownStatus
from tallystick.services.database.view_models import Line, Page
from tallystick.services.database.visibility import Viewer


def read_events_after(
    snapshot: ReadSnapshot,
    viewer: Viewer,
    account: bytes | None,
    after: LedgerPosition,
    limit: int = LIMIT_MAX,
) -> Page[Line]:
    """Return the events after the position `after`, oldest first, for one account or (if `account`
    is None) for all of the viewer's accounts.

    `page.next` is None if there are no more events up to `page.as_of`. A page never ends between
    the two sides of a payment.
    """
    query = PaymentQuery(after=after, newest_first=False, limit=limit)
    if account is None:
        return list_entries(snapshot, viewer, query)
    return history(snapshot, viewer, account, query)


@dataclass(frozen=True, slots=True)
class EncodedEventPage:
    """One page of events, encoded as server-sent events."""

    text: bytes
    cursor: Cursor
    """The position after which the stream continues."""
    caught_up_height: int | None
    """The latest height if this page reaches it; None if there are more events to send."""


@dataclass(frozen=True, slots=True)
class StreamSubscription:
    """A stream's subscription: whose events of which kinds, and whether to include receipts."""

    viewer: Viewer
    account: bytes | None
    """None means all of the viewer's accounts."""
    receipts: bool
    kinds: frozenset[str] = PAYMENTS_ONLY

    def is_affected_by(self, accounts: frozenset[bytes]) -> bool:
        """Return whether a change to any of `accounts` is relevant to this stream."""
        subscribed_accounts = self.viewer.accounts if self.account is None else {self.account}
        return (
            not subscribed_accounts.isdisjoint(accounts) if subscribed_accounts else bool(accounts)
        )


def read_subscribed_events(
    snapshot: ReadSnapshot, subscription: StreamSubscription, after: LedgerPosition, limit: int
) -> Page[Line | PendingEvent]:
    """Return the next page of a subscription's events of all its kinds, in ledger order.

    Raises `Refused(NOT_READY)` if they are in a gap.
    """
    if subscription.account is not None and snapshot.gaps:
        require_readable_account(snapshot, subscription.viewer, subscription.account)
    readable, after = stop_before_gap(snapshot, subscription.account or subscription.viewer, after)
    page = _read_event_page(readable, subscription, after, limit)
    if readable is snapshot or page.next is not None:
        return page
    return replace(page, next=LedgerPosition(readable.as_of.height, INDEX_MAX))


def _read_event_page(
    snapshot: ReadSnapshot, subscription: StreamSubscription, after: LedgerPosition, limit: int
) -> Page[Line | PendingEvent]:
    viewer = subscription.viewer
    account = subscription.account
    if PAYMENT in subscription.kinds:
        payment_page = read_events_after(snapshot, viewer, account, after, limit)
    else:
        payment_page = Page((), snapshot.as_of, None)
        if account is None:
            require_viewer_on_shard(snapshot, viewer)
        else:
            require_readable_account(snapshot, viewer, account)
    party_filter = (
        party_condition(snapshot, viewer)
        if account is None
        else snapshot.tables.pending.parties.c.account == account
    )
    page_end = payment_page.next or LedgerPosition(snapshot.as_of.height, INDEX_MAX)
    span = PositionSpan(after.position + 1, page_end.position)
    pending_page = list_pending_events(snapshot, party_filter, subscription.kinds, span, limit)
    page_end = pending_page.next or page_end
    events: list[Line | PendingEvent] = [
        line for line in payment_page.lines if line.place <= page_end
    ]
    if pending_page.lines:
        events = sorted([*events, *pending_page.lines], key=attrgetter("cursor"))
    return Page(tuple(events), snapshot.as_of, pending_page.next or payment_page.next)


def encode_event_page(
    snapshot: ReadSnapshot,
    subscription: StreamSubscription,
    after: LedgerPosition,
    number: int = EVENT_NUMBER_MAX,
) -> EncodedEventPage:
    """Read and encode the page of events that follows `Cursor(after, number)`."""
    start = Cursor(after, number)
    limit = bounds.EVENTS_WITH_RECEIPTS if subscription.receipts else LIMIT_MAX
    page = read_subscribed_events(snapshot, subscription, start.last_complete_position, limit)
    events = [event for event in page.lines if event.cursor > start]
    receipts = ReceiptBuilder(snapshot.connection)
    parts: list[str] = []
    for event, next_event in zip_longest(events, events[1:]):
        position = event.cursor.place
        is_last = next_event is None or next_event.cursor.place != position
        if isinstance(event, PendingEvent):
            event_field = "event: pending\n"
            text = encode_compact_json(event.document)
            is_known = True
        else:
            event_field = ""
            text = encode_compact_json(serialize_history_entry(event))
            is_known = event.status is not UnknownStatus.UNKNOWN
        receipt = None
        if subscription.receipts and is_known:
            receipt = redact_receipt(
                snapshot, subscription.viewer, receipts.build_receipt(position)
            )
        if receipt is not None:
            receipt_json = msgspec.json.encode(receipt_to_document(receipt)).decode()
            text = f'{text[:-1]},"receipt":{receipt_json}}}'  # append a field to the JSON object
        parts.append(f"{event_field}{_format_id_line(event, is_last)}data: {text}\n\n")
    end = Cursor(page.next or LedgerPosition(page.as_of.height, INDEX_MAX))
    caught_up_height = page.as_of.height if page.next is None else None
    return EncodedEventPage("".join(parts).encode(), max(start, end), caught_up_height)


def _format_id_line(event: Line | PendingEvent, is_last: bool) -> str:
    """Return an event's `id:` line. The last event at a position has the whole position.

    The first side of a plain payment has none, because earlier clients expect one id for it.
    """
    if is_last:
        return f"id: {event.cursor.place}\n"
    is_plain = isinstance(event, Line) and event.detail is None
    return "" if is_plain else f"id: {event.cursor}\n"
