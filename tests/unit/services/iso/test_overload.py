"""The worker overlaps its batches, repeats no work, and refuses payments beyond its capacity."""

import asyncio
import math

import pytest

from tallystick.network.wire.errors import Refused
from tallystick.network.wire.reason_codes import RejectReason
from tallystick.services.db.connections import open_database
from tallystick.services.iso import worker
from tallystick.services.iso.messages.payment_status import PENDING, Verdict
from tallystick.services.iso.store import message_store
from tests.unit.network.iso20022.samples import sample_document
from tests.unit.services.iso.harness import SETTLED, make_uetrs, payment_xml, running_gateway
from tests.work_counts import count_work

CAPACITY = 4


@pytest.fixture
async def gateway(tmp_path, monkeypatch):
    monkeypatch.setattr(worker, "ADMITTED_MAX", CAPACITY)
    database = open_database(f"sqlite:///{tmp_path / 'books.sqlite'}")
    async with running_gateway(tmp_path, database) as harness:
        yield harness
    await database.close()


async def post(gateway, text):
    result = await gateway.intake.ingest_request(text.encode(), "", gateway.worker.is_overloaded)
    gateway.worker.accept(result, is_request=True)
    return result


async def post_together(gateway, texts):
    return await asyncio.gather(*(post(gateway, text) for text in texts), return_exceptions=True)


async def test_five_times_the_capacity_keeps_the_rate_and_costs_one_read(gateway):
    texts = map(payment_xml, make_uetrs(10 * CAPACITY))
    for round_ in (1, 2):
        await post_together(gateway, [next(texts) for _ in range(CAPACITY)])
        with count_work(gateway.database, gateway.vault) as work:
            errors = await post_together(gateway, [next(texts) for _ in range(4 * CAPACITY)])
        assert {error.reason for error in errors} == {RejectReason.OVERLOADED}
        assert work.counts == {"thread jobs": 2, "reads": 1, "statements": 1}, work.describe()
        assert (await gateway.database.read(message_store.read_backlog))[0] == CAPACITY
        await gateway.process_due()
        assert len(gateway.read_statuses()) == round_ * CAPACITY


async def test_overload_refuses_no_resend_recall_or_invalid_request(gateway):
    *stored, first, second, third = map(payment_xml, make_uetrs(CAPACITY + 3))
    originals = await post_together(gateway, stored)
    recall, mixed = sample_document("camt.056.001.08"), f"<All>{stored[1]}{second}</All>"
    recall = f"<All>{third}{recall}</All>"
    results = await post_together(gateway, [stored[0], first, recall, mixed, "no XML"])
    assert isinstance(results.pop(1), Refused)
    assert [(result.new, result.repeated, bool(result.rejection)) for result in results] == [
        (0, originals[0].numbers, False),
        (2, [], False),
        (1, originals[1].numbers, False),
        (0, [], True),
    ]


async def test_pending_status_is_built_once(gateway):
    gateway.payments.verdict = lambda *_: Verdict(PENDING)
    await gateway.take(*map(payment_xml, make_uetrs(3)))
    rows = await gateway.worker._read_due_messages()
    with count_work(gateway.database, gateway.vault) as work:
        for _ in range(3):
            gateway.now_ms += 60_000
            await gateway.process_due()
            await gateway.worker.report_pending(rows)
    assert gateway.read_statuses() == dict.fromkeys(make_uetrs(3), "PDNG")
    assert work.counts["encryptions"] == 3


async def test_next_batch_starts_when_one_reaches_the_ledger_and_at_most_two_run(
    gateway, monkeypatch
):
    batches = asyncio.Queue()

    async def pay(payments):
        batches.put_nowait((len(payments), submit := asyncio.Event(), settle := asyncio.Event()))
        await submit.wait()
        yield {}
        await settle.wait()
        yield {row.number: SETTLED for row, _ in payments}

    async def post_next(count):
        for _ in range(count):
            await post(gateway, next(texts))

    monkeypatch.setattr(worker, "PARTIAL_BATCH_WAIT_S", None)
    monkeypatch.setattr(worker, "ADMITTED_MAX", math.inf)
    gateway.payments.pay, texts = pay, map(payment_xml, make_uetrs(6))
    await post_next(1)
    task = asyncio.create_task(gateway.worker.run())
    try:
        async with asyncio.timeout(120):
            _, submit_first, settle_first = await batches.get()
            await post_next(2)
            submit_first.set()
            size, submit_second, _ = await batches.get()
            submit_second.set()
            await post_next(3)
            settle_first.set()
            assert (size, (await batches.get())[0]) == (2, 3)
    finally:
        task.cancel()
        await asyncio.wait([task])
