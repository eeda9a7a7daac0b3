"""Each webhook event reaches a real HTTPS server at least once, despite receiver failures."""

import asyncio
import json
import ssl

import pytest
import trustme
from aiohttp import web

from tallystick.network.wire.errors import Refused
from tallystick.network.wire.reason_codes import RejectReason
from tallystick.services.books.cursor import Place
from tallystick.services.books.database import open_database
from tallystick.services.books.store.migration_runner import migrate
from tallystick.services.books.visibility import Viewer
from tallystick.services.books.webhooks import subscriptions
from tallystick.services.books.webhooks.delivery import (
    RETRY_AFTER_S_MAX,
    WebhookSender,
    retry_after_s,
)
from tallystick.services.books.webhooks.signatures import headers
from tallystick.services.books.webhooks.worker import Event, Worker

BANK = Viewer("token:bank-a", participant=2)


class Receiver:
    """A webhook receiver that responds with `status` and records the events that it acknowledges
    with 200.
    """

    def __init__(self):
        self.status = 200
        self.headers = {"Location": "/elsewhere"}
        self.told, self.refused = [], 0
        self.changed = asyncio.Condition()

    async def handle(self, request):
        body = await request.read()
        name, at = request.headers["webhook-id"], int(request.headers["webhook-timestamp"])
        signed = headers(name, at, body, self.secrets)["webhook-signature"]
        assert request.headers["webhook-signature"] == signed
        async with self.changed:
            if self.status == 200:
                self.told.append((name, json.loads(body)["n"]))
            else:
                self.refused += 1
            self.changed.notify_all()
        return web.Response(status=self.status, headers=self.headers)

    async def until(self, true):
        async with self.changed, asyncio.timeout(120):
            await self.changed.wait_for(true)


class Ledger:
    """A fake event source with events 1, 2, 3 and so on, one per block."""

    def __init__(self, last):
        self.last = last

    def _event(self, position):
        return Event(position, 1, b'{"n": %d}' % (position >> 20))

    async def after(self, webhook, most):
        first = (webhook.position >> 20) + 1
        places = [Place(height, 0).position for height in range(first, self.last + 1)[:most]]
        return [self._event(place) for place in places], (places or [webhook.position])[-1]

    async def at(self, webhook, position, side):
        return self._event(position)


@pytest.fixture
async def receiver():
    receiver = Receiver()
    authority = trustme.CA()
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    authority.issue_cert("hooks.example").configure_cert(context)
    app = web.Application()
    app.router.add_post("/paid", receiver.handle)
    runner = web.AppRunner(app)
    await runner.setup()
    site = web.TCPSite(runner, "127.0.0.1", 0, ssl_context=context)
    await site.start()
    receiver.port = runner.addresses[0][1]
    receiver.url = f"https://hooks.example:{receiver.port}/paid"
    receiver.trust = ssl.create_default_context()
    authority.configure_trust(receiver.trust)
    yield receiver
    await runner.cleanup()


@pytest.fixture
async def database(tmp_path):
    database = open_database(f"sqlite:///{tmp_path}/books.sqlite")
    await database.write(migrate)
    yield database
    await database.close()


def worker_of(database, vault, receiver, ledger, clock=lambda: 1_000):
    async def resolve(host, port):
        return ["127.0.0.1"]

    sending = WebhookSender(("hooks.example", "127.0.0.1"), resolve, receiver.trust)
    return Worker(database, vault, ledger, sending, clock, rest_s=0.01)


async def added(database, vault, receiver):
    webhook = await database.write(subscriptions.add, vault, BANK, receiver.url, None, 0, 1)
    receiver.secrets = webhook.secrets
    return webhook


async def kept(database, vault, webhook):
    return await database.read(subscriptions.undelivered, vault, BANK, webhook.number, 10)


async def test_everything_is_told_once_where_nothing_goes_wrong(database, vault, receiver):
    await added(database, vault, receiver)
    worker = worker_of(database, vault, receiver, Ledger(70))
    await worker.start()
    await receiver.until(lambda: len(receiver.told) >= 70)
    await worker.stop()
    assert sorted(number for _, number in receiver.told) == list(range(1, 71))
    assert ("7-0-1", 7) in receiver.told


@pytest.mark.parametrize("status", [503, 302])
async def test_what_does_not_arrive_waits_and_comes_again(database, vault, receiver, status):
    webhook = await added(database, vault, receiver)
    receiver.status, now_ms = status, [1_000]
    worker = worker_of(database, vault, receiver, Ledger(3), lambda: now_ms[0])
    await worker.start()
    async with asyncio.timeout(120):
        while len(await kept(database, vault, webhook)) < 3:  # the worker stores it slightly later
            await asyncio.sleep(0.01)
    await worker.stop()
    waiting = await kept(database, vault, webhook)
    assert [(each.position >> 20, each.why) for each in waiting] == [
        (height, f"the receiver returned HTTP {status}") for height in (1, 2, 3)
    ]
    receiver.status, now_ms[0] = 200, 1_000 + 5_001
    worker = worker_of(database, vault, receiver, Ledger(3), lambda: now_ms[0])
    await worker.start()
    async with asyncio.timeout(120):
        while await kept(database, vault, webhook):
            await asyncio.sleep(0.01)
    await worker.stop()
    assert sorted(number for _, number in receiver.told) == [1, 2, 3]


async def test_a_receiver_that_was_down_for_a_day_hears_everything_within_half_an_hour(
    database, vault, receiver
):
    """This includes events from after the retry queue filled up and new deliveries stopped."""
    webhook = await added(database, vault, receiver)
    many, back_ms = subscriptions.WAITING_MAX, 24 * 3_600_000
    lost = [
        subscriptions.Delivery(Place(n, 0).position, 1, 48, None, "") for n in range(1, many + 1)
    ]
    await database.write(
        subscriptions.record_results, webhook.number, lost[-1].position, [], lost, back_ms
    )
    assert not await database.read(subscriptions.has_queue_capacity, webhook.number)
    worker = worker_of(database, vault, receiver, Ledger(many + 5), lambda: back_ms + 1_800_000)
    await worker.start()
    await receiver.until(lambda: len({name for name, _ in receiver.told}) == many + 5)
    await worker.stop()


async def test_somebody_asks_for_what_was_given_up(database, vault, receiver):
    webhook = await added(database, vault, receiver)
    lost = subscriptions.Delivery(
        Place(9, 0).position, 1, len(subscriptions.RETRY_DELAYS_S), None, "it was down"
    )
    await database.write(
        subscriptions.record_results, webhook.number, Place(9, 0).position, [], [lost], 1
    )
    (shown,) = await database.read(subscriptions.of, vault, BANK)
    assert (shown.waiting, shown.given_up) == (0, 1)
    assert await database.write(subscriptions.send_again, vault, BANK, webhook.number, 500) == 1
    worker = worker_of(database, vault, receiver, Ledger(9))
    await worker.start()
    await receiver.until(lambda: receiver.told)
    await worker.stop()
    assert receiver.told == [("9-0-1", 9)]


class BusyLedger(Ledger):
    """An event source that refuses the first queries, as while another release rebuilds the
    tables.
    """

    refusals = 3

    async def after(self, webhook, most):
        if self.refusals:
            self.refusals -= 1
            raise Refused(RejectReason.NOT_READY, "Another release makes these books anew.")
        return await super().after(webhook, most)


async def test_events_wait_while_the_books_cannot_answer_and_the_server_lives_on(
    database, vault, receiver
):
    await added(database, vault, receiver)
    died = []
    asyncio.get_running_loop().set_exception_handler(lambda loop, context: died.append(context))
    worker = worker_of(database, vault, receiver, BusyLedger(3))
    await worker.start()
    await receiver.until(lambda: len(receiver.told) >= 3)
    await worker.stop()
    assert sorted(number for _, number in receiver.told) == [1, 2, 3]
    assert not died


async def test_of_two_servers_one_tells(database, vault, receiver):
    webhook = await added(database, vault, receiver)
    assert [
        each.number
        for each in await database.write(subscriptions.lease_webhooks, vault, 1_000, 61_000)
    ] == [webhook.number]
    assert await database.write(subscriptions.lease_webhooks, vault, 30_000, 90_000) == []
    assert await database.write(subscriptions.lease_webhooks, vault, 61_001, 121_001) != []


async def test_nobody_sees_or_ends_a_strangers(database, vault, receiver):
    webhook = await added(database, vault, receiver)
    stranger = Viewer("token:bank-b", participant=3)
    assert await database.read(subscriptions.of, vault, stranger) == []
    for work in (subscriptions.remove, subscriptions.rotate_secret):
        with pytest.raises(Exception, match="no webhook"):
            await database.write(work, vault, stranger, webhook.number)
    changed = await database.write(subscriptions.rotate_secret, vault, BANK, webhook.number)
    assert changed.secrets[1:] == webhook.secrets


async def first_failures(database, vault, receiver, webhook):
    """Run a worker until it has stored the results of its first batch; return the webhook."""
    worker = worker_of(database, vault, receiver, Ledger(40))
    await worker.start()
    async with asyncio.timeout(120):
        while not await kept(database, vault, webhook):
            await asyncio.sleep(0.01)
    await worker.stop()
    return await database.read(subscriptions.one, vault, BANK, webhook.number)


async def delivers_everything(database, vault, receiver, now_ms):
    receiver.status = 200
    worker = worker_of(database, vault, receiver, Ledger(40), lambda: now_ms)
    await worker.start()
    await receiver.until(lambda: len(receiver.told) >= 40)
    await worker.stop()
    assert sorted(number for _, number in receiver.told) == list(range(1, 41))


async def test_410_disables_the_webhook_until_its_owner_resumes_it(database, vault, receiver):
    webhook = await added(database, vault, receiver)
    receiver.status = 410
    shown = await first_failures(database, vault, receiver, webhook)
    assert (shown.state, shown.waiting, shown.given_up) == ("disabled", 0, 32)
    assert await database.write(subscriptions.lease_webhooks, vault, 10**12, 10**13) == []
    assert receiver.refused == 32
    await database.write(subscriptions.send_again, vault, BANK, webhook.number, 1_000)
    await delivers_everything(database, vault, receiver, 1_000)


@pytest.mark.parametrize("status", [429, 503])
async def test_retry_after_delays_retries_and_new_events(database, vault, receiver, status):
    webhook = await added(database, vault, receiver)
    receiver.status, receiver.headers = status, {"Retry-After": "120"}
    shown = await first_failures(database, vault, receiver, webhook)
    assert (shown.state, shown.waiting, receiver.refused) == ("paused", 32, 32)
    assert {each.next_ms for each in await kept(database, vault, webhook)} == {121_000}
    assert await database.write(subscriptions.lease_webhooks, vault, 120_999, 200_000) == []
    await delivers_everything(database, vault, receiver, 121_001)


@pytest.mark.parametrize(
    ("header", "seconds"),
    [
        (" 120 ", 120),
        ("Thu, 01 Jan 1970 00:20:00 GMT", 200),
        ("Thu Jan  1 00:20:00 1970", 200),
        ("Thu, 01 Jan 1970 00:00:01 GMT", 0),
        ("9" * 40, RETRY_AFTER_S_MAX),
        *((text, 0) for text in ("", "-5", "soon", "²")),
    ],
)
def test_retry_after_is_seconds_or_a_date(header, seconds):
    assert retry_after_s(header, now_s=1_000) == seconds
