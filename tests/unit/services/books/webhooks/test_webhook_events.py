"""Webhook events are read from whichever database server is available."""

import json
from datetime import datetime

import pytest

from tallystick.services.books.webhooks.events import LedgerEvents
from tallystick.services.books.webhooks.subscriptions import Webhook
from tallystick.services.database.cursor import INDEX_MAX, LedgerPosition
from tallystick.services.database.visibility import Viewer
from tallystick.services.sql.connections import Database
from tests.books.ledgers import build_random_ledger, load_books


async def test_event_has_iso_time_and_legacy_timestamp(database: Database) -> None:
    """The event also keeps its earlier timestamp in seconds."""
    ledger = build_random_ledger(4, blocks=6, payments=3, customer_count=3)
    events = LedgerEvents(await load_books(database, ledger))
    webhook = Webhook(
        1, "https://bank.example/", (), Viewer("supervisor", everything=True), None, 0
    )
    batch, _ = await events.read_events_after(webhook, 1)
    payload = json.loads(batch[0].body)
    event_time = datetime.fromisoformat(payload["time"])
    assert payload["time"].endswith("Z")
    assert event_time.timestamp() * 1000 == pytest.approx(int(payload["data"]["time_ms"]))
    assert payload["timestamp"] == int(event_time.timestamp())


async def test_lagging_replica_does_not_rewind_cursor(database: Database) -> None:
    ledger = build_random_ledger(4, blocks=6, payments=3, customer_count=3)
    events = LedgerEvents(await load_books(database, ledger))
    supervisor = Viewer("supervisor", everything=True)
    future_position = LedgerPosition(ledger.ledger.height + 5, INDEX_MAX).position
    webhook = Webhook(1, "https://bank.example/", (), supervisor, None, position=future_position)
    assert await events.read_events_after(webhook, 32) == ([], future_position)
