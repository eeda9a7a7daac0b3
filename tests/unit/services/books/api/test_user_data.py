"""Tests the data that users add to the books service: references, notes and webhooks."""

import asyncio
import json
import ssl
import threading
from queue import Queue

import pytest
import trustme
from aiohttp import web

from tallystick.services.books.cursor import parse_place
from tallystick.services.books.webhooks import delivery, subscriptions
from tests.books.ledgers import everyday
from tests.books.stage import BooksStage

GIVEN_UP = "tallystick_books_webhook_events_given_up"


class Shop:
    """A webhook receiver on loopback HTTPS that records its requests."""

    def __init__(self, authority):
        self.told = Queue()
        self.context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        authority.issue_cert("127.0.0.1").configure_cert(self.context)
        self.loop = asyncio.new_event_loop()
        self.thread = threading.Thread(target=self.loop.run_forever)

    async def handle(self, request):
        self.told.put(await request.json())
        return web.Response()

    async def begin(self):
        app = web.Application()
        app.router.add_post("/paid", self.handle)
        self.runner = web.AppRunner(app)
        await self.runner.setup()
        await web.TCPSite(self.runner, "127.0.0.1", 0, ssl_context=self.context).start()
        return self.runner.addresses[0][1]

    def __enter__(self):
        self.thread.start()
        self.port = asyncio.run_coroutine_threadsafe(self.begin(), self.loop).result()
        return self

    def __exit__(self, *_):
        asyncio.run_coroutine_threadsafe(self.runner.cleanup(), self.loop).result()
        self.loop.call_soon_threadsafe(self.loop.stop)
        self.thread.join()


@pytest.fixture
def shop(monkeypatch):
    authority = trustme.CA()
    trust = ssl.create_default_context()
    authority.configure_trust(trust)
    monkeypatch.setattr(delivery, "TRUST", trust)
    with Shop(authority) as shop:
        yield shop


@pytest.fixture
def day():
    return everyday()


@pytest.fixture
def stage(tmp_path, day, shop):
    with BooksStage(tmp_path, day.town, webhooks=(f"127.0.0.1:{shop.port}",)) as stage:
        yield stage


def call(stage, method, path, token, document=None):
    body = None if document is None else json.dumps(document).encode()
    return stage.edge.call(method, path, body=body, token=token)


def test_a_bank_finds_its_payment_by_what_it_calls_it(stage, day):
    bank, other = stage.bank(day.alice), stage.bank(day.bob)
    history = f"/v1/accounts/{day.alice.account.hex()}/history"
    line = next(
        each
        for each in stage.get(history, bank).document["lines"]
        if each["moved_minor"].startswith("-")
    )
    named = {"account": line["account"], "id": line["id"], "reference": "Invoice 77 / Müller"}
    assert call(stage, "PUT", "/v1/references", other, {"references": [named]}).status == 403
    reply = call(stage, "PUT", "/v1/references", bank, {"references": [named]})
    assert reply.document == {"noted": 1}
    (payment,) = stage.get("/v1/payments?id=invoice%2077%20/%20m%C3%BCller", bank).document[
        "payments"
    ]
    assert (payment["id"], payment["reference"]) == (line["id"], "Invoice 77 / Müller")
    seen = stage.get(f"/v1/payments/{line['place']}", other).document
    assert seen["reference"] is None


@pytest.mark.control("PCI 3.2.1", "references and notes that contain a card number are rejected")
def test_no_card_number_is_kept(stage, day):
    bank, account = stage.bank(day.alice), day.alice.account
    path = f"/v1/payments/{account.hex()}/{'ab' * 32}/notes"
    text = "He paid with 4111 1111 1111 1111"
    named = {"account": account.hex(), "id": "ab" * 32, "reference": text}
    for refused in (
        call(stage, "POST", path, bank, {"text": text}),
        call(stage, "PUT", "/v1/references", bank, {"references": [named]}),
    ):
        assert (refused.status, "(…1111)" in refused.document["detail"]) == (400, True)
        assert "4111" not in refused.document["detail"]
    assert stage.get(path, bank).document == {"notes": []}


def test_notes_stay_in_their_house(stage, day):
    bank, other = stage.bank(day.alice), stage.bank(day.bob)
    path = f"/v1/payments/{day.alice.account.hex()}/{'ab' * 32}/notes"
    written = call(stage, "POST", path, bank, {"text": "<b>called the customer</b>"})
    assert written.document["text"] == "<b>called the customer</b>"
    assert [each["text"] for each in stage.get(path, bank).document["notes"]] == [
        "<b>called the customer</b>"
    ]
    assert stage.get(path, other).document == {"notes": []}
    assert stage.get(path, stage.supervisor).document == {"notes": []}
    assert stage.get(path, stage.customer(day.alice)).status == 403


def test_a_shop_is_told_of_its_payment(stage, day, shop):
    url = f"https://127.0.0.1:{shop.port}/paid"
    token = stage.bank(day.bob)
    made = call(
        stage, "POST", "/v1/webhooks", token, {"url": url, "account": day.bob.account.hex()}
    )
    assert made.document["secret"].startswith("whsec_")
    number = made.document["number"]
    assert call(stage, "POST", f"/v1/webhooks/{number}/test", token).document["arrived"]
    assert shop.told.get(timeout=120)["type"] == "test"
    day.town.seal(
        day.town.pays(day.alice, day.carol, 3_00), day.town.pays(day.alice, day.bob, 4_00)
    )
    stage.take()
    told = shop.told.get(timeout=120)
    assert told["type"] == "payment"
    assert (told["data"]["moved_minor"], told["data"]["account"]) == ("400", day.bob.account.hex())
    assert told["data"]["findings"] == []
    listed = stage.get("/v1/webhooks", token).document["webhooks"]
    assert [each["url"] for each in listed] == [url]
    assert "secret" not in listed[0]
    assert stage.get("/v1/webhooks", stage.bank(day.alice)).document == {"webhooks": []}
    assert call(stage, "DELETE", f"/v1/webhooks/{number}", token).document == {"removed": True}
    assert stage.get("/v1/webhooks", token).document == {"webhooks": []}


def test_webhook_stores_its_kinds_of_events(stage, day, shop):
    token, request = stage.bank(day.bob), {"url": f"https://127.0.0.1:{shop.port}/paid"}
    for extra in ({}, {"events": ["payment", "deal"]}):
        assert call(stage, "POST", "/v1/webhooks", token, request | extra).status == 200
    for events in ([], ["holds"]):
        assert (
            call(stage, "POST", "/v1/webhooks", token, request | {"events": events}).status == 400
        )
    listed = stage.get("/v1/webhooks", token).document["webhooks"]
    assert [webhook["events"] for webhook in listed] == [["payment"], ["deal", "payment"]]


def test_undelivered_events_are_listed_page_by_page(stage, day, shop):
    token = stage.bank(day.bob)
    url = f"https://127.0.0.1:{shop.port}/paid"
    number = call(stage, "POST", "/v1/webhooks", token, {"url": url}).document["number"]
    lost = [
        subscriptions.Delivery(at // 2, at % 2, len(subscriptions.RETRY_DELAYS_S), None, "down")
        for at in range(1, 203)
    ]
    stage.run(stage.database.write(subscriptions.record_results, number, None, [], lost, 1))
    path = f"/v1/webhooks/{number}/undelivered"
    first = stage.get(path, token).document
    second = stage.get(f"{path}?after={first['next']}", token).document
    assert (len(first["events"]), first["next"], second["next"]) == (200, "0-100-0", None)
    assert [each["id"] for each in second["events"]] == ["0-100-1", "0-101-0"]
    assert stage.get(f"{path}?after=7-0", token).status == 400
    call(stage, "DELETE", f"/v1/webhooks/{number}", token)


def test_what_was_given_up_is_counted_and_comes_when_the_bank_asks_for_it(stage, day, shop):
    token = stage.bank(day.bob)
    url = f"https://127.0.0.1:{shop.port}/paid"
    number = call(stage, "POST", "/v1/webhooks", token, {"url": url}).document["number"]
    payment = stage.get("/v1/payments?limit=1", token).document["payments"][0]
    place = parse_place(payment["place"]).position
    lost = subscriptions.Delivery(
        place, 0, len(subscriptions.RETRY_DELAYS_S), None, "it was down for days"
    )
    stage.run(stage.database.write(subscriptions.record_results, number, None, [], [lost], 1))

    def counted():
        lines = stage.get("/metrics", stage.supervisor).body.decode().splitlines()
        return [line.split()[1] for line in lines if line.startswith(GIVEN_UP)]

    assert counted() == ["1.0"]
    assert call(stage, "POST", f"/v1/webhooks/{number}/undelivered", token).document["events"] == 1
    assert shop.told.get(timeout=120)["data"]["place"] == payment["place"]
    assert counted() == ["0.0"]


@pytest.mark.parametrize(
    ("document", "code"),
    [
        ({"url": "https://other.example/"}, "BAD_FIELD"),
        ({"url": "http://127.0.0.1/"}, "BAD_FIELD"),
        ({}, "BAD_REQUEST"),
        ({"url": 7}, "BAD_REQUEST"),
        ({"url": "x", "more": 1}, "BAD_REQUEST"),
        ([], "BAD_REQUEST"),
    ],
)
def test_a_webhook_that_may_not_be_is_refused_with_its_reason(stage, day, document, code):
    assert call(stage, "POST", "/v1/webhooks", stage.bank(day.bob), document).code == code
