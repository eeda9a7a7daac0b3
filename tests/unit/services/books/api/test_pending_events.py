"""Parties get the events of authorizations and deals on request, and nothing confidential."""

import json
from collections.abc import Iterator
from contextlib import aclosing
from dataclasses import replace

import pytest

from tallystick.network.wire.transactions.instructions import ResolveAction
from tallystick.services.books.api.webhook_events import LedgerEvents
from tallystick.services.books.cursor import Place
from tallystick.services.books.queries.pending_events import EVENT_KINDS
from tallystick.services.books.visibility import Viewer
from tallystick.services.books.webhooks import subscriptions
from tallystick.services.relay.cloud_events import common_headers, message_of
from tallystick.services.relay.event_reader import EventFilter, events_after
from tallystick.wallet.blocking import BlockingWallet
from tallystick.wallet.cli.history import _format_pending_event
from tallystick.wallet.client import Wallet
from tallystick.wallet.errors import Untrusted
from tallystick.wallet.history.pending_events import _verify_event
from tests.books.ledgers import BIRCH
from tests.books.listener import Listener
from tests.books.settlement import DAY_MS, SettlementTown, settlement_town
from tests.books.stage import BooksStage
from tests.unit.wallet.test_history import network_of

ALL_KINDS = frozenset(EVENT_KINDS)
SHOP_EVENTS = [
    f"authorization.{name}" for name in ("created", "created", "captured", "created", "voided")
]
"""The shop is also the payee of a held payment and of a declined one, which have no events."""


@pytest.fixture(scope="module")
def stage(tmp_path_factory: pytest.TempPathFactory) -> Iterator[BooksStage]:
    with BooksStage(tmp_path_factory.mktemp("books"), settlement_town().town) as stage:
        yield stage


def deliveries(stage: BooksStage, webhook: subscriptions.Webhook, most: int) -> dict[str, dict]:
    """Return the bodies of all of a webhook's events by id, and check that retries match them."""
    source, bodies = LedgerEvents(stage.books), {}
    while True:
        events, position = stage.run(source.after(webhook, most))
        for event in events:
            assert stage.run(source.at(webhook, event.position, event.side)) == event
            id_ = subscriptions.event_id(event.position, event.side)
            assert subscriptions.event_from(id_) == (event.position, event.side)
            assert bodies.setdefault(id_, body := json.loads(event.body)) is body
        if position == webhook.position:
            return bodies
        webhook = replace(webhook, position=position)


@pytest.mark.parametrize("most", [1, 32])
def test_webhook_gets_further_events_only_if_it_selects_them(stage, most):
    shop = Viewer("shop", accounts=frozenset({settlement_town().shop.account}))
    for kinds in (ALL_KINDS, frozenset({"payment"})):
        arguments = stage.vault, shop, "https://shop.example/", None, 0, 1, kinds
        added = stage.run(stage.database.write(subscriptions.add, *arguments))
    selective, default = stage.run(stage.database.read(subscriptions.of, stage.vault, shop))[-2:]
    assert default == added
    payments, everything = deliveries(stage, default, most), deliveries(stage, selective, most)
    assert {body["type"] for body in payments.values()} == {"payment"}
    assert payments.items() <= everything.items()
    further = [body for id_, body in everything.items() if id_ not in payments]
    assert [body["type"] for body in further] == SHOP_EVENTS
    assert [body["data"]["captured_minor"] for body in further] == [None, None, "9500", None, None]


def test_kafka_publishes_further_events_only_if_selected(stage):
    def types(selection: EventFilter) -> dict[bytes, str]:
        batch = stage.run(stage.books.ask(events_after, selection, Place(0, 0), 1_000))
        headers = [dict(message_of(event, common_headers("s")).headers) for event in batch.events]
        assert len({header["ce_id"] for header in headers}) == len(headers)
        return {header["ce_id"]: header["ce_type"].decode() for header in headers}

    entries, everything = (
        types(EventFilter(BIRCH, True)),
        types(EventFilter(BIRCH, True, ALL_KINDS)),
    )
    assert set(entries.values()) == {"tallystick.entry.v1"}
    further = [type_ for id_, type_ in everything.items() if id_ not in entries]
    assert further == [f"tallystick.{name}.v1" for name in SHOP_EVENTS]


def test_stream_refuses_unknown_kind_and_foreign_account(stage):
    ledger = settlement_town()
    path = f"/v1/accounts/{ledger.shop.account.hex()}/stream?from=0&events="
    assert stage.get(f"{path}holds", stage.customer(ledger.shop)).status == 400
    assert stage.get(f"{path}authorization", stage.customer(ledger.carol)).status == 403


async def test_wallet_resumes_after_each_verified_event(stage):
    ledger = settlement_town()
    carol, types, after = ledger.carol, [], "0"
    async with Wallet(network_of(stage), None, carol.account, stage.customer(carol)) as wallet:
        for _ in range(3):
            async with aclosing(wallet.pending_events(after=after)) as events:
                event = await anext(events)
            types.append(event.type)
            after = event.cursor
        assert types == ["deal.proposed", "deal.settled", "deal.proposed"]
        assert "deal.proposed  50.00 EUR from" in _format_pending_event(event, json=False)
        assert json.loads(_format_pending_event(event, json=True))["cursor"] == after
        for name in ("authorized", "wide", "differs"):
            receipt = stage.get(f"/v1/receipts/{ledger.places[name]}", stage.supervisor).document
            with pytest.raises(Untrusted, match="not that of one of this account's"):
                _verify_event(wallet.checker, carol.account, {"receipt": receipt})


def test_blocking_wallet_streams_events(stage):
    shop = settlement_town().shop
    with BlockingWallet(
        Wallet(network_of(stage), None, shop.account, stage.customer(shop))
    ) as wallet:
        events = wallet.pending_events(after="0")
        assert [next(events).type for _ in SHOP_EVENTS] == SHOP_EVENTS
        events.close()


@pytest.mark.slow
def test_open_stream_reports_cancellation_and_expiry(tmp_path):
    ledger = SettlementTown()
    town, alice, shop = ledger.town, ledger.alice, ledger.shop
    for level in range(2, 6):
        town.raise_level(level)
    town.seal(town.issues(alice, 100_00))
    legs = (alice, shop, "USD", 5_00), (shop, alice, "EUR", 4_00)
    terms = {"settle_by_ms": town.now_ms + DAY_MS}
    first, second = (
        ledger.instruction(alice, *legs, request=bytes([n]) * 32, **terms) for n in (1, 2)
    )
    with BooksStage(tmp_path, town) as stage:
        path = f"/v1/accounts/{shop.account.hex()}/stream?events=authorization,deal"
        with Listener(stage.edge, path, stage.customer(shop)) as listener:

            def seal_and_read_events(count: int, *transactions: bytes) -> list[str]:
                town.seal(*transactions)
                stage.take()
                return sorted(listener.tell().document["type"] for _ in range(count))

            begun = seal_and_read_events(3, first, second, ledger.authorizes(7_00))
            assert begun == ["authorization.created", "deal.proposed", "deal.proposed"]
            cancel = ledger.resolves(alice, first, ResolveAction.CANCEL, 5_00)
            assert seal_and_read_events(1, cancel) == ["deal.cancelled"]
            town.now_ms += 2 * DAY_MS
            town.seal()
            assert seal_and_read_events(2) == ["authorization.expired", "deal.expired"]
