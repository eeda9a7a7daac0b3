"""Webhook events are read from whichever database server is available."""

import json
from datetime import datetime

import pytest

from tallystick.services.books.api.webhook_events import LedgerEvents
from tallystick.services.books.cursor import INDEX_MAX, Place
from tallystick.services.books.database import Database
from tallystick.services.books.visibility import Viewer
from tallystick.services.books.webhooks.subscriptions import Webhook
from tests.books.ledgers import filled_books, random_town


async def test_an_event_says_when_it_happened_as_the_standard_has_it(database: Database) -> None:
    """The event also keeps its earlier timestamp in seconds."""
    town = random_town(4, blocks=6, payments=3, customers=3)
    events = LedgerEvents(await filled_books(database, town))
    webhook = Webhook(
        1, "https://bank.example/", (), Viewer("supervisor", everything=True), None, 0
    )
    found, _ = await events.after(webhook, 1)
    said = json.loads(found[0].body)
    when = datetime.fromisoformat(said["time"])
    assert said["time"].endswith("Z")
    assert when.timestamp() * 1000 == pytest.approx(int(said["data"]["time_ms"]))
    assert said["timestamp"] == int(when.timestamp())


async def test_a_replica_that_is_behind_takes_no_webhook_back(database: Database) -> None:
    town = random_town(4, blocks=6, payments=3, customers=3)
    events = LedgerEvents(await filled_books(database, town))
    everybody = Viewer("supervisor", everything=True)
    ahead = Place(town.ledger.height + 5, INDEX_MAX).position
    webhook = Webhook(1, "https://bank.example/", (), everybody, None, position=ahead)
    assert await events.after(webhook, 32) == ([], ahead)
