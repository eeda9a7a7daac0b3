"""A requested report is stored and delivered page by page, appears as a whole, and expires."""

import asyncio
from random import Random

import pytest
from aiohttp import MultipartReader, web
from aiohttp.test_utils import TestClient, TestServer
from sqlalchemy import delete, func, select

from localnet.waiting import wait_until_async
from tallystick.common.errors import OperationalError
from tallystick.services.database.tables.gateway import ANSWERS
from tallystick.services.iso.reports import report_pages
from tallystick.services.iso.reports.account_reports import ReportFile
from tallystick.services.iso.reports.report_pages import KEEP_MS, ReportPages
from tallystick.services.iso.response_body import MULTIPART, stream_response
from tallystick.services.iso.store import message_store, outbox_store, report_store
from tests.unit.network.iso20022.samples import sample_document
from tests.unit.services.iso.harness import make_uetrs, payment_xml, running_gateway

REQUEST = sample_document("camt.060.001.05")
DOCUMENTS = [f"<Page>{Random(seed).randbytes(500).hex()}</Page>\n".encode() for seed in range(3)]
PAGES = [b'<?xml version="1.0"?>\n' + document for document in DOCUMENTS]


@pytest.fixture
async def gateway(tmp_path, database, monkeypatch):
    """A gateway with an open request, whose outbox loads one page at a time."""
    monkeypatch.setattr(outbox_store, "REPORT_BYTES_MAX", 500)
    async with running_gateway(tmp_path, database) as harness:
        await harness.take(REQUEST)
        (harness.row,) = await database.read(message_store.read_due_messages, harness.now_ms, 1)
        harness.pages = ReportPages(
            database, harness.vault, harness.answers, lambda: harness.now_ms
        )
        yield harness


async def generate_pages(gateway, contents=PAGES, at_end=None):
    for content in contents:
        gateway.now_ms += 1
        yield ReportFile("page", content)
    if at_end:
        await at_end()


async def count_responses(gateway):
    return await gateway.database.read(lambda db: db.scalar(select(func.count(ANSWERS.c.id))))


async def test_hub_gets_the_pages_of_exactly_one_complete_attempt(gateway):
    async def lose_first_draft():
        assert await count_responses(gateway) == len(PAGES)
        assert await gateway.answers.read_contents([gateway.row.number]) == []
        statement = delete(ANSWERS).filter_by(made_ms=gateway.now_ms - 2)
        await gateway.database.write(lambda db: db.execute(statement).rowcount)

    async def answer_at_another_instance():
        other = ReportPages(
            gateway.database, gateway.vault, gateway.answers, lambda: gateway.now_ms
        )
        await other.send(gateway.row, generate_pages(gateway))

    with pytest.raises(OperationalError, match="lost"):
        await gateway.pages.send(gateway.row, generate_pages(gateway, at_end=lose_first_draft))
    assert await count_responses(gateway) == 0
    slower = generate_pages(gateway, [b"other"] * 4, answer_at_another_instance)
    assert await gateway.pages.send(gateway.row, slower)
    assert sorted(file.read_bytes() for file in gateway.out.glob("*.xml")) == sorted(PAGES)
    assert await count_responses(gateway) == len(PAGES)


async def test_statuses_pass_a_report_which_expires_only_when_acknowledged(gateway, monkeypatch):
    gateway.uses_folders = False
    gateway.vault.close()
    await gateway.start()
    pages = ReportPages(gateway.database, gateway.vault, gateway.answers, lambda: gateway.now_ms)
    monkeypatch.setattr(report_pages, "BYTES_PER_S", 2 * len(PAGES[0]))
    await pages.send(gateway.row, generate_pages(gateway))
    await gateway.take(payment_xml(*make_uetrs(1)))
    await gateway.process_due()

    async def collect():
        messages = await gateway.outbox.fetch("out", 100)
        await gateway.outbox.acknowledge([entry.id for entry in messages])
        return list(messages.values())

    page, status = await collect()
    assert (page, b"ACSC" in status) == (PAGES[0], True)
    assert [await collect(), await collect()] == [[PAGES[1]], []]
    draft = "left by a crash", gateway.row.number, b"", gateway.now_ms
    await gateway.database.write(report_store.add_draft, *draft)
    gateway.now_ms += KEEP_MS
    await pages.delete_expired()
    assert await count_responses(gateway) == 5
    gateway.now_ms += 1
    await pages.delete_expired()
    assert await count_responses(gateway) == 4
    assert await collect() == [PAGES[2]]
    await pages.delete_expired()
    assert await count_responses(gateway) == 1
    assert (await gateway.take(REQUEST)).new


@pytest.mark.parametrize("url", ["sqlite"], indirect=True)
async def test_resent_request_streams_its_pages_in_both_forms(gateway):
    await gateway.pages.send(gateway.row, generate_pages(gateway))

    async def respond(request):
        return await stream_response(request, gateway.answers.iter_contents([gateway.row.number]))

    app = web.Application()
    app.router.add_get("/", respond)
    async with TestClient(TestServer(app)) as client:
        body = await (await client.get("/")).read()
        assert body.endswith(b"<Answers>\n" + b"".join(DOCUMENTS) + b"</Answers>\n")
        response = await client.get("/", headers={"Accept": MULTIPART})
        assert [
            await part.read() async for part in MultipartReader.from_response(response)
        ] == PAGES


@pytest.mark.parametrize("url", ["sqlite"], indirect=True)
async def test_payment_does_not_wait_for_a_report_that_arrived_with_it(gateway):
    gateway.answer = lambda _: asyncio.Event().wait()
    await gateway.take(payment_xml(*make_uetrs(1)))
    worker = asyncio.create_task(gateway.worker.run())
    await wait_until_async(lambda: count_responses(gateway))
    worker.cancel()
    await asyncio.wait([worker])
    assert len(gateway.payments.paid) == 1
