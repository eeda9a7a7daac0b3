"""Webhook events are read from whichever database server is available."""

import json
from datetime import datetime

import pytest

from tallystick.contracts.protocol_levels import NEWEST
from tallystick.network.proofs.payment_refs import encode_refund_reference
from tallystick.services.books.webhooks.events import LedgerEvents
from tallystick.services.books.webhooks.subscriptions import Webhook
from tallystick.services.database.cursor import INDEX_MAX, LedgerPosition
from tallystick.services.database.visibility import Viewer
from tallystick.services.sql.connections import Database
from tests.books.ledgers import ALDER, FakeLedger, build_random_ledger, load_books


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


def open_funded_accounts(level: int = NEWEST):
    ledger = FakeLedger(level=level)
    payer, payee = ledger.open(ALDER), ledger.open(ALDER)
    ledger.seal(ledger.make_issue(payer, 10_00))
    return ledger, payer, payee


async def test_event_has_the_same_id_for_every_webhook_from_level_10(database: Database) -> None:
    ledger, payer, payee = open_funded_accounts(level=9)
    ledger.seal(ledger.make_transfer(payer, payee, 1_00))
    ledger.upgrade_to(10)
    ledger.seal(ledger.make_transfer(payer, payee, 2_00))
    source = LedgerEvents(await load_books(database, ledger))

    async def read_numbers(account):
        webhook = Webhook(1, "", (), Viewer("supervisor", everything=True), account, 0)
        events, _ = await source.read_events_after(webhook, 32)
        for event in events:
            assert await source.read_event_at(webhook, event.position, event.side) == event
        return {int(json.loads(event.body)["data"]["moved_minor"]): event.side for event in events}

    assert await read_numbers(payer.account) == {10_00: 0, -1_00: 0, -2_00: 0}
    assert await read_numbers(payee.account) == {1_00: 0, 2_00: 1}
    assert (await read_numbers(None)).items() >= {-1_00: 0, 1_00: 1, -2_00: 0, 2_00: 1}.items()


async def test_rejected_refund_must_be_retried_as_a_refund(database: Database) -> None:
    ledger, payer, payee = open_funded_accounts()
    ledger.seal(ledger.make_transfer(payer, payee, 1_00))
    reference = encode_refund_reference(ledger.ledger.height, 0, bytes(12))
    ledger.seal(ledger.make_transfer(payee, payer, 2_00, payload_root=reference))
    ledger.seal(ledger.make_transfer(payee, payer, 2_00))
    source = LedgerEvents(await load_books(database, ledger))
    webhook = Webhook(1, "", (), Viewer("supervisor", everything=True), payee.account, 0)
    events, _ = await source.read_events_after(webhook, 32)
    assert [b"only as a refund" in event.body for event in events] == [False, True, False]
