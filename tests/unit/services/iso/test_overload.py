"""The worker paces its batches, repeats no work, and refuses payments beyond its capacity."""

import asyncio
import math
from dataclasses import replace

import pytest

from localnet.waiting import TIMEOUT_S
from tallystick.network.wire.errors import Refused
from tallystick.network.wire.reason_codes import RejectReason
from tallystick.services.iso import scheduler, worker
from tallystick.services.iso.intake.file_intake import Upload
from tallystick.services.iso.messages.payment_status import PENDING, Verdict
from tallystick.services.iso.store import message_store
from tallystick.services.sql.connections import open_database
from tests.unit.network.iso20022.samples import sample_document
from tests.unit.services.iso.harness import (
    SETTLED,
    GatewayHarness,
    make_uetrs,
    payment_xml,
    running_gateway,
)
from tests.unit.services.iso.instant_samples import build_instant
from tests.work_counts import count_work

CAPACITY = 4


@pytest.fixture
async def gateway(tmp_path, monkeypatch):
    monkeypatch.setattr(scheduler, "ADMITTED_MAX", CAPACITY)
    monkeypatch.setattr(GatewayHarness, "has_urgent_lane", True)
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
        assert work.counts == {"thread jobs": 1, "reads": 1, "statements": 1}, work.describe()
        assert (await gateway.database.read(message_store.read_backlog))[0] == CAPACITY
        rows = await gateway.worker._select_batch(gateway.worker._ordinary)
        await gateway.worker._run_batch(gateway.worker._ordinary, rows, {})
        assert len(gateway.read_statuses()) == round_ * CAPACITY


async def test_cap_on_waiting_payments_refuses_new_requests_but_no_file_or_resend(gateway):
    gateway.intake.lacks_capacity = lambda _: True
    (text,) = map(payment_xml, make_uetrs(1))
    with pytest.raises(Refused, match="overloaded"):
        await post(gateway, text)
    results = gateway.intake.ingest_small_files([Upload(text.encode())])
    assert [result.new async for result in results] == [1]
    assert (await post(gateway, text)).repeated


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
    rows = await gateway.worker._read_due_messages(gateway.worker._ordinary)
    with count_work(gateway.database, gateway.vault) as work:
        for _ in range(3):
            gateway.now_ms += 60_000
            await gateway.process_due()
            await gateway.worker.report_pending(rows)
    assert gateway.read_statuses() == dict.fromkeys(make_uetrs(3), "PDNG")
    assert work.counts["encryptions"] == 3


@pytest.fixture
async def batches(gateway, monkeypatch):
    """Run the worker. Yield a queue with each batch's size and a future for its status."""
    started = asyncio.Queue()

    async def pay(payments):
        started.put_nowait((len(payments), status := asyncio.Future()))
        yield {}
        yield dict.fromkeys((row.number for row, _ in payments), await status)

    for name in "WAIT_FACTOR", "SLOW_BATCH_S", "ADMITTED_MAX":
        monkeypatch.setattr(scheduler, name, math.inf)
    gateway.payments.pay, gateway.worker._ordinary._wait_s_max = pay, math.inf
    task = asyncio.create_task(gateway.worker.run())
    yield started
    task.cancel()
    await asyncio.wait([task])


async def test_messages_collect_until_the_previous_batch_has_outcomes(gateway, batches):
    first, *others = map(payment_xml, make_uetrs(4))
    async with asyncio.timeout(TIMEOUT_S):
        await post(gateway, first)
        _, status = await batches.get()
        for text in others:
            await post(gateway, text)
        status.set_result(SETTLED)
        assert (await batches.get())[0] == 3


@pytest.mark.parametrize("source", ["request", "large file", "earlier process"])
async def test_urgent_payment_and_its_retry_pass_a_full_worker(
    gateway, batches, monkeypatch, source
):
    monkeypatch.setattr(scheduler, "IN_PROGRESS_MAX", 2)
    monkeypatch.setattr(worker, "FIRST_RECHECK_MS", 0)
    uetr, *others = make_uetrs(7)
    urgent, bulk = build_instant(uetr, gateway.now_ms), list(map(payment_xml, others))
    async with asyncio.timeout(TIMEOUT_S):
        gateway.worker.accept(await gateway.take(*bulk[:2]))
        await batches.get()
        gateway.worker.accept(await gateway.take(*bulk[2:-1]))
        if source == "earlier process":
            result = await gateway.intake.ingest_request(urgent.encode())
        else:
            padding = " " * 40_000 if source == "large file" else ""
            result = await post(gateway, f"<All>{urgent}{bulk[-1]}{padding}</All>")
        for verdict in Verdict(PENDING), SETTLED:
            size, status = await batches.get()
            assert size == 1
            status.set_result(verdict)
        (response,) = await gateway.answers.wait_for_final_responses(result.numbers[:1], 120)
    assert b"ACSC" in response


@pytest.mark.parametrize("is_queued", [True, False])
async def test_payment_passes_unanswered_status_requests(gateway, batches, monkeypatch, is_queued):
    async def never_answer(_):
        is_answering.set()
        await asyncio.Future()

    monkeypatch.setattr(scheduler, "IN_PROGRESS_MAX", 2)
    is_answering, gateway.answer = asyncio.Event(), never_answer
    requests = [sample_document("pacs.028.001.03").replace("M-1", id_) for id_ in "ABC"]
    result = await gateway.intake.ingest_request(f"<All>{''.join(requests)}</All>".encode())
    gateway.worker.accept(result if is_queued else replace(result, messages=[]))
    async with asyncio.timeout(TIMEOUT_S):
        await is_answering.wait()
        await post(gateway, payment_xml(*make_uetrs(1)))
        assert (await batches.get())[0] == 1


async def test_backlog_runs_in_fewer_and_smaller_batches_after_an_urgent_payment(
    gateway, batches, monkeypatch
):
    limits = {"SHARED_BATCH_SIZE": 4, "YIELDING_BATCH_SIZE": 2, "SLOW_BATCH_S": 600}
    for name, value in limits.items():
        monkeypatch.setattr(scheduler, name, value)
    monkeypatch.setattr(worker, "YIELD_S", 600)
    first, second, *others = make_uetrs(18)
    async with asyncio.timeout(TIMEOUT_S):
        gateway.worker.accept(await gateway.take(*map(payment_xml, others)))
        for uetr, sizes in (first, [4, 4, 1]), (second, [2, 1]):
            running = [await batches.get() for _ in sizes[1:]]
            await post(gateway, build_instant(uetr, gateway.now_ms))
            running.append(await batches.get())
            assert [size for size, _ in running] == sizes
            for _, status in running:
                status.set_result(SETTLED)


async def test_finished_payments_make_room_while_their_batch_waits_for_a_slow_bank(gateway):
    async def pay(payments):
        slow, *others = (row.number for row, _ in payments)
        yield dict.fromkeys(others, SETTLED)
        observed.append((gateway.worker.is_overloaded, lane.list_running() == [slow]))

    gateway.payments.pay, lane, observed = pay, gateway.worker._ordinary, []
    await post_together(gateway, map(payment_xml, make_uetrs(CAPACITY)))
    assert gateway.worker.is_overloaded
    parsed = lane.start(list(lane.queue), 0.0)
    await gateway.worker._run_batch(lane, [row for row, _ in parsed.values()], parsed)
    assert observed == [(False, True)]
