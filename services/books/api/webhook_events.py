"""Builds webhook events: the same events as in streams, in the Standard Webhooks envelope."""

import json
from collections.abc import Sequence
from datetime import UTC, datetime
from typing import Final

from tallystick.services.books.api.events import events_after
from tallystick.services.books.api.serializers import event_document
from tallystick.services.books.cursor import INDEX_MAX, Place, place_at
from tallystick.services.books.read_snapshot import Books, ReadSnapshot
from tallystick.services.books.view_models import Line
from tallystick.services.books.webhooks.subscriptions import Webhook
from tallystick.services.books.webhooks.worker import Event

KIND: Final = "payment"


def event_time_fields(time_ms: int) -> dict[str, object]:
    """Return an event's time fields. `time` is ISO 8601, as Standard Webhooks requires; `timestamp`
    keeps the Unix seconds that existing receivers expect.
    """
    written = datetime.fromtimestamp(time_ms / 1000, UTC).isoformat(timespec="milliseconds")
    return {"timestamp": time_ms // 1000, "time": written.replace("+00:00", "Z")}


class LedgerEvents:
    """Event source for the webhook worker (`Events`), backed by the books database."""

    def __init__(self, books: Books) -> None:
        self._books = books

    async def after(self, webhook: Webhook, most: int) -> tuple[Sequence[Event], int]:
        """Return a webhook's next page of events, and the ledger position up to which that page is
        complete.
        """
        return await self._books.ask(_after, webhook, most)

    async def at(self, webhook: Webhook, position: int, side: int) -> Event | None:
        """Reload a single payment event to retry its delivery. Return None if the webhook's owner
        may no longer see it.
        """
        return await self._books.ask(_at, webhook, position, side)


def _after(look: ReadSnapshot, webhook: Webhook, most: int) -> tuple[Sequence[Event], int]:
    page = events_after(look, webhook.viewer, webhook.account, place_at(webhook.position), most)
    if page.next is None:  # this replica may be behind the webhook's position
        reached = Place(look.as_of.height, INDEX_MAX).position
        return _events(page.lines), max(webhook.position, reached)
    return _events(page.lines), page.next.position


def _at(look: ReadSnapshot, webhook: Webhook, position: int, side: int) -> Event | None:
    place = place_at(position)
    before = place_at(position - 1)
    page = events_after(look, webhook.viewer, webhook.account, before, 4)
    events = _events([line for line in page.lines if line.place == place])
    return next((each for each in events if each.side == side), None)


def _events(lines: Sequence[Line]) -> list[Event]:
    """Convert account history entries to webhook events.

    A subscriber who sees both the payer's and the payee's side of a payment gets two events,
    numbered 0 and 1.
    """
    found: list[Event] = []
    for line in lines:
        position = line.place.position
        side = found[-1].side + 1 if found and found[-1].position == position else 0
        document = {"type": KIND, **event_time_fields(line.time_ms), "data": event_document(line)}
        found.append(Event(position, side, json.dumps(document, ensure_ascii=False).encode()))
    return found
