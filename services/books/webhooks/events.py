"""Builds webhook events: the same events as in streams, in the Standard Webhooks envelope."""

import json
from collections.abc import Sequence
from datetime import UTC, datetime
from typing import Final

import msgspec

from tallystick.services.books.api.events import StreamSubscription, read_subscribed_events
from tallystick.services.books.api.serializers import serialize_history_entry
from tallystick.services.books.database.cursor import INDEX_MAX, LedgerPosition, decode_position
from tallystick.services.books.database.read_snapshot import Books, ReadSnapshot
from tallystick.services.books.database.view_models import Line, Page
from tallystick.services.books.queries.limit_findings import omit_screening
from tallystick.services.books.queries.pending_events import PendingEvent
from tallystick.services.books.webhooks.subscriptions import Webhook
from tallystick.services.books.webhooks.worker import Event

PAYMENT_EVENT_TYPE: Final = "payment"


def event_time_fields(time_ms: int) -> dict[str, object]:
    """Return an event's time fields. `time` is ISO 8601, as Standard Webhooks requires; `timestamp`
    keeps the Unix seconds that existing receivers expect.
    """
    iso_time = datetime.fromtimestamp(time_ms / 1000, UTC).isoformat(timespec="milliseconds")
    return {"timestamp": time_ms // 1000, "time": iso_time.replace("+00:00", "Z")}


class LedgerEvents:
    """Event source for the webhook worker (`Events`), backed by the books database."""

    def __init__(self, books: Books) -> None:
        self._books = books

    async def read_events_after(self, webhook: Webhook, most: int) -> tuple[Sequence[Event], int]:
        """Return a webhook's next page of events, and the ledger position up to which that page is
        complete.
        """
        return await self._books.run_query(_read_events_after, webhook, most)

    async def read_event_at(self, webhook: Webhook, position: int, side: int) -> Event | None:
        """Reload a single payment event to retry its delivery. Return None if the webhook's owner
        may no longer see it.
        """
        return await self._books.run_query(_read_event_at, webhook, position, side)


def _read_events_after(
    snapshot: ReadSnapshot, webhook: Webhook, limit: int
) -> tuple[Sequence[Event], int]:
    page = _read_page(snapshot, webhook, webhook.position, limit)
    if page.next is None:  # this replica may be behind the webhook's position
        indexed_position = LedgerPosition(snapshot.as_of.height, INDEX_MAX).position
        return _build_events(page.lines), max(webhook.position, indexed_position)
    return _build_events(page.lines), page.next.position


def _read_event_at(
    snapshot: ReadSnapshot, webhook: Webhook, position: int, side: int
) -> Event | None:
    events = _build_events(_read_page(snapshot, webhook, position - 1, 4).lines)
    return next(
        (event for event in events if (event.position, event.side) == (position, side)), None
    )


def _read_page(
    snapshot: ReadSnapshot, webhook: Webhook, position: int, limit: int
) -> Page[Line | PendingEvent]:
    subscription = StreamSubscription(webhook.viewer, webhook.account, False, webhook.kinds)
    return read_subscribed_events(snapshot, subscription, decode_position(position), limit)


def _build_events(sources: Sequence[Line | PendingEvent]) -> list[Event]:
    """Convert history entries, and events of authorizations and deals, to webhook events.

    The entries that a subscriber sees at one position are numbered from 0. The other events follow
    them, and keep their own numbers.
    """
    events: list[Event] = []
    for source in sources:
        position = source.cursor.place.position
        event_type: str
        if isinstance(source, PendingEvent):
            event_type = source.type
            data = source.document
            side = source.cursor.number
        else:
            event_type = PAYMENT_EVENT_TYPE
            entry = serialize_history_entry(source)
            findings = omit_screening(entry.findings)
            data = msgspec.to_builtins(msgspec.structs.replace(entry, findings=findings))
            shares_position = bool(events) and events[-1].position == position
            side = events[-1].side + 1 if shares_position else 0
        document = {"type": event_type, **event_time_fields(source.time_ms), "data": data}
        events.append(Event(position, side, json.dumps(document, ensure_ascii=False).encode()))
    return events
