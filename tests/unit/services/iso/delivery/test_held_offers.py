"""An instant payment waits for no timer: its request is held, and delivery reports its status."""

import asyncio
import copy
from types import SimpleNamespace
from unittest.mock import AsyncMock

import pytest
from sqlalchemy import insert

from localnet.waiting import wait_until_async
from tallystick.common.background_tasks import cancel_and_wait
from tallystick.services.compliance.screening.requests import inbound_message_key, mark_screened
from tallystick.services.iso.delivery import inbound_delivery, offer_sender, peer_client, receiver
from tallystick.services.iso.delivery.envelope_store import OfferPoll
from tallystick.services.iso.interbank.reply_kinds import AWAITS_ANSWER
from tallystick.services.iso.store.interbank_store import Row
from tallystick.services.sql.changes import Watch
from tallystick.services.sql.connections import open_database
from tests.books.changes import wait_until_listening
from tests.books.ledgers import ALDER, BIRCH
from tests.unit.services.iso.delivery import offered_payments
from tests.unit.services.iso.delivery.gateways import make_outbound_payment
from tests.unit.services.iso.delivery.offered_payments import Payment, accept
from tests.unit.services.iso.instant_samples import summarize

banks, store = offered_payments.banks, offered_payments.store
NEVER_S = 3_600


@pytest.fixture
async def envelopes(banks, monkeypatch):
    """The envelopes that Birch has received. No hold ends by itself, and no offer expires."""

    async def record_envelope(body, *arguments):
        bodies.append(body)
        return await process(body, *arguments)

    bodies, process = [], banks[1].receiver.process_envelope
    banks[1].receiver.process_envelope = record_envelope
    monkeypatch.setattr(receiver, "HOLD_S", NEVER_S)
    monkeypatch.setattr(peer_client, "HEDGE_DELAYS_S", [])
    monkeypatch.setattr(offer_sender, "unix_ms", lambda: banks[0].fake_ledger.now_ms - 60_000)
    await wait_until_listening(banks[1].database)
    return bodies


def offer(*payments):
    return payments[0].alder.offer_sender.offer(BIRCH, [item.outbound for item in payments])


async def hold(*payments):
    """Offer a batch. Once its request is held, return its answers and the task for the first."""
    counts = payments[0].birch.receiver._held_counts
    held_count, answers = counts[ALDER], offer(*payments)
    task = asyncio.ensure_future(anext(answers))
    await wait_until_async(lambda: counts[ALDER] > held_count)
    return answers, task


async def screen(*payments):
    keys = [inbound_message_key(item.outbound.payer, item.key.id) for item in payments]
    await payments[0].birch.database.write(mark_screened, keys)


@pytest.mark.parametrize("last_step", ["answer", "screening"])
async def test_batch_takes_one_envelope_even_if_another_instance_gets_the_answers(
    banks, envelopes, monkeypatch, last_step
):
    async def answer():
        for payment in payments:
            await payment.answer(at=other)

    birch, other = banks[1], copy.copy(banks[1])
    other.database = open_database(birch.store or f"sqlite:///{birch.folder / 'books.sqlite'}")
    other.start()
    monkeypatch.setattr(receiver, "SILENCE_S_MIN", NEVER_S)
    payments = [Payment(banks) for _ in range(5)]
    _, task = await hold(*payments)
    await (screen(*payments) if last_step == "answer" else answer())
    await wait_until_async(lambda: birch.database._changes.waiting)
    assert not task.done()
    await (answer() if last_step == "answer" else screen(*payments))
    assert list(map(type, (await task).values())) == [Row] * 5
    assert len(envelopes) == 1
    await other.database.close()


async def test_answer_does_not_wait_for_the_rest_of_its_batch(banks, envelopes):
    prompt, slow = Payment(banks), Payment(banks)
    answers, task = await hold(prompt, slow)
    await prompt.answer("RJCT", "AC04")
    assert {id_: reply.code for id_, reply in (await task).items()} == {prompt.key.id: "AC04"}
    await slow.answer()
    assert isinstance((await anext(answers))[slow.key.id], Row)
    assert len(envelopes) == 2


async def test_rejection_does_not_wait_for_the_rest_of_its_batch(banks, envelopes):
    early = Payment(banks, lead_ms=2_001)
    results = await anext(offer(early, Payment(banks)))
    assert {id_: reply.code for id_, reply in results.items()} == {early.key.id: "DT01"}


async def test_offer_that_expires_leaves_the_request_to_the_others(banks, envelopes, monkeypatch):
    expired, fresh = Payment(banks, lead_ms=-6_000), Payment(banks)
    monkeypatch.setattr(offer_sender, "unix_ms", lambda: expired.deadline_ms - 1_000)
    monkeypatch.setattr(offer_sender, "HOLD_S", -1)  # so that the request is held anyway
    monkeypatch.setattr(receiver, "SILENCE_S_MIN", NEVER_S)
    answers, task = await hold(expired, fresh)
    assert list(await task) == [expired.key.id]
    for payment in expired, fresh:
        await payment.answer("RJCT", "AC04")
    assert ((await anext(answers))[fresh.key.id].code, len(envelopes)) == ("AC04", 1)


async def test_held_requests_are_limited_and_block_no_other(banks, envelopes):
    alder, birch = banks
    tasks = [(await hold(Payment(banks)))[1] for _ in range(receiver.HELD_REQUESTS_MAX)]
    assert await Payment(banks).offer() == AWAITS_ANSWER
    ordinary = make_outbound_payment(alder.fake_ledger, *Payment(banks).accounts)
    assert list(map(type, await alder.sender.hand_over(BIRCH, [ordinary]))) == [bytes]
    assert not any(task.done() for task in tasks)
    birch.fake_ledger.now_ms += 7_001
    await Payment(banks).answer()  # which only wakes them
    replies = [reply for results in await asyncio.gather(*tasks) for reply in results.values()]
    assert {reply.code for reply in replies} == {"AB05"}
    assert birch.receiver._held_counts[ALDER] == 0


async def test_polls_beyond_that_limit_wait_for_their_banks_slots(banks, monkeypatch):
    polls, limit = [], receiver.HELD_REQUESTS_MAX + receiver.CONCURRENT_ENVELOPES_MAX
    payee, poll = banks[1].receiver, OfferPoll(banks[0].sender._own.card, {bytes(32)})

    async def stall(poll):
        polls.append(poll)
        await asyncio.Event().wait()

    monkeypatch.setattr(payee._poll_groups, "submit", stall)
    tasks = [asyncio.create_task(payee._await_answers(poll, 0)) for _ in range(2 * limit)]
    await asyncio.sleep(0)
    assert len(polls) == limit
    for task in tasks:
        await cancel_and_wait(task)


@pytest.mark.parametrize("cause", ["previous sender", "large", "split", "deadline"])
async def test_request_is_not_held_if_that_could_delay_others(banks, envelopes, monkeypatch, cause):
    sender, payments = banks[0].offer_sender, [Payment(banks), Payment(banks)]
    if cause == "previous sender":  # it has one request at a time, and sends no such header
        monkeypatch.setattr(offer_sender, "WAIT_HEADER", ("Accept", "*/*"))
    elif cause == "large":
        monkeypatch.setattr(receiver, "SMALL_ENVELOPE_BYTES", 0)
    elif cause == "split":
        sender._batch_bytes[BIRCH] = 1
    else:
        monkeypatch.setattr(offer_sender, "unix_ms", lambda: payments[0].deadline_ms - 2_000)
    replies = await sender.send_payments(BIRCH, [payment.outbound for payment in payments])
    assert [reply.message for reply in replies] == [AWAITS_ANSWER] * 2


async def test_receiver_that_holds_nothing_is_polled_at_growing_intervals(banks, monkeypatch):
    async def advance_clock(seconds):
        times_s.append(times_s[-1] + seconds)

    payment, times_s = Payment(banks), [0.0]
    start_ms = payment.ledger.now_ms
    monkeypatch.setattr(receiver, "HOLD_S", 0)
    replies = await payment.alder.offer_sender.send_payments(BIRCH, [payment.outbound])
    with monkeypatch.context() as patch:
        patch.setattr(payment.alder.offer_sender, "send_payments", AsyncMock(return_value=replies))
        patch.setattr(offer_sender, "monotonic", lambda: times_s[-1])
        patch.setattr(offer_sender, "unix_ms", lambda: start_ms + round(1_000 * times_s[-1]))
        patch.setattr(asyncio, "sleep", advance_clock)
        (results,) = [item async for item in offer(payment)]
    assert results[payment.key.id].code == "AB05"
    assert times_s[:3] == [0, 0, 0.1]
    assert len(times_s) < 35


async def test_hold_ends_before_the_first_hedge_however_often_it_is_woken(banks, monkeypatch):
    async def wake_early(_, timeout_s):
        pauses_s.append(min(timeout_s, 0.125))
        assert sum(pauses_s) < peer_client.HEDGE_DELAYS_S[0]

    payment, pauses_s = Payment(banks), []
    clock = SimpleNamespace(monotonic=lambda: sum(pauses_s), time_ns=receiver.time.time_ns)
    monkeypatch.setattr(receiver, "time", clock)
    monkeypatch.setattr(offer_sender, "unix_ms", lambda: payment.ledger.now_ms)
    monkeypatch.setattr(Watch, "wait", wake_early)
    assert await payment.offer() == AWAITS_ANSWER
    assert sum(pauses_s) == peer_client.HOLD_S


async def test_only_offers_get_more_connections_than_three_instances_hold(banks):
    offer_limit, ordinary_limit = (
        sender.client._get_session(is_hedge=False).connector.limit_per_host
        for sender in (banks[0].offer_sender, banks[0].sender)
    )
    assert offer_limit > 3 * receiver.HELD_REQUESTS_MAX
    assert ordinary_limit <= receiver.CONCURRENT_ENVELOPES_MAX


async def test_held_request_does_not_postpone_the_hedge(banks, envelopes, monkeypatch):
    monkeypatch.setattr(peer_client, "HOLD_S", NEVER_S)
    _, task = await hold(payment := Payment(banks))
    await payment.answer("RJCT", "AC04")
    await task
    (latency_s,) = payment.alder.offer_sender.client._latencies_s.values()
    assert latency_s <= 0


async def fetch_statuses(bank):
    messages = await bank.outbox.fetch("offers", 100)
    return [summarize(data.decode()) for data in messages.values()]


async def test_pass_that_delivers_a_payment_reports_its_status(banks, monkeypatch):
    birch, payment = banks[1], await accept(banks)
    payment.pay()
    await birch.index()
    birch.uses_folders = True
    birch.start()
    monkeypatch.setattr(Watch, "wait", AsyncMock(side_effect=StopAsyncIteration))
    with pytest.raises(StopAsyncIteration):
        await birch.run_delivery()
    (status,) = (birch.folder / "offers").glob("*.xml")
    assert (summarize(status.read_text()), len(birch.received_files())) == ("ACSC", 1)


@pytest.mark.parametrize("obstacle", ["none", "delivery fails", "instant payments are off"])
async def test_empty_block_rejects_an_expired_offer(banks, monkeypatch, obstacle):
    birch, payment = banks[1], await accept(banks)
    for name in ("IDLE_POLL_S", "POLL_INTERVAL_S"):
        monkeypatch.setattr(inbound_delivery, name, NEVER_S)
    monkeypatch.setattr(inbound_delivery, "RETRY_DELAY_S", 0.01)
    birch.offers.is_enabled = obstacle != "instant payments are off"
    if obstacle == "delivery fails":
        birch.delivery.deliver_settled = AsyncMock(side_effect=OSError("the disk is full"))
    await wait_until_listening(birch.database)
    task = asyncio.create_task(birch.run_delivery())
    await wait_until_async(lambda: obstacle == "delivery fails" or birch.database._changes.waiting)
    payment.seal(1)
    await birch.index()
    assert await wait_until_async(lambda: fetch_statuses(birch)) == ["RJCT AB03"]
    await cancel_and_wait(task)


async def test_snapshot_shows_a_gap_that_opens_without_a_new_block(banks):
    await banks[1].index()
    books = banks[1].books
    gap = {"first": 1, "last": 1, "begin_ms": 0, "end_ms": 1, "governance": b""}
    before = await books.run_query(lambda snapshot: snapshot)
    await books.database.write(lambda db: db.execute(insert(before.tables.gaps), gap).rowcount)
    after = await books.run_query(lambda snapshot: snapshot)
    assert (after.as_of, len(before.gaps), len(after.gaps)) == (before.as_of, 0, 1)
