"""A payment's trace in one gateway's store, and between two gateways."""

import asyncio

import pytest
from sqlalchemy import select

from tallystick.common import tracing
from tallystick.common.clock import unix_ms
from tallystick.services.database.store import payment_traces
from tallystick.services.iso.interbank.trace_header import ITEMS_PER_LINE
from tests.books.ledgers import ALDER, BIRCH, FakeLedger
from tests.traces import HUB_SPAN_ID, TRACE_ID, TRACEPARENT, trace_this_process
from tests.unit.services.iso.delivery.gateways import make_outbound_payment, open_gateways
from tests.unit.services.iso.harness import make_uetrs, payment_xml, running_gateway

OTHER_TRACE_ID = "ef" * 16


def read_rows(connection):
    return connection.execute(select(payment_traces.PAYMENT_TRACES)).all()


async def test_another_instance_continues_and_links_the_traces_of_a_batch(tmp_path, database):
    parents = TRACEPARENT, TRACEPARENT.replace(TRACE_ID, OTHER_TRACE_ID), TRACEPARENT[:-1] + "0"
    bodies = [payment_xml(uetr).encode() for uetr in make_uetrs(3)]
    async with running_gateway(tmp_path, database) as first:
        with trace_this_process() as collector:
            await asyncio.gather(*map(first.intake.ingest_request, bodies, parents))
            validated = {span.trace_id: span for span in collector.wait_for("validate message", 2)}
    async with running_gateway(tmp_path, database) as second:
        with trace_this_process() as collector:
            await second.process_due()
            spans = collector.wait_for("deliver response", 2)
            one, other = collector.wait_for("process payment", 2)

            await payment_traces.delete_old_traces(database, unix_ms())
            assert len(await database.read(read_rows)) == 2
            later_ms = unix_ms() + payment_traces.RETENTION_MS + 1
            await payment_traces.delete_old_traces(database, later_ms)
            assert await database.read(read_rows) == []

    assert len(second.read_statuses()) == 3
    assert {span.parent_id for span in validated.values()} == {HUB_SPAN_ID}
    assert {one.trace_id, other.trace_id} == validated.keys() == {TRACE_ID, OTHER_TRACE_ID}
    assert all(span.parent_id == validated[span.trace_id].id for span in (one, other, *spans))
    assert (one.links, other.links) == ({other.id}, {one.id})


async def test_next_attempt_continues_the_trace(tmp_path, database):
    async with running_gateway(tmp_path, database) as gateway:
        with trace_this_process():
            await gateway.intake.ingest_request(payment_xml(*make_uetrs(1)).encode(), TRACEPARENT)
            (row,) = await gateway.worker._read_due_messages(gateway.worker._ordinary)
            assert await gateway.worker._parts.attempts._change_message_key(row, None, b"k" * 32)
            traces = await payment_traces.load_traces(database, [row.key, b"k" * 32])
    assert traces[row.key] == traces[b"k" * 32]


async def test_malformed_headers_and_a_missing_table_only_lose_spans(tmp_path, database):
    parents = TRACEPARENT, "00-zz", TRACEPARENT + "-" * 8_000, "\udcff\0", f"00-{0:032}-{0:016}-01"
    bodies = [payment_xml(uetr).encode() for uetr in make_uetrs(2 * len(parents))]
    async with running_gateway(tmp_path, database) as gateway:
        with trace_this_process():
            await asyncio.gather(*map(gateway.intake.ingest_request, bodies, parents))
            await database.write(payment_traces.PAYMENT_TRACES.drop)
            await asyncio.gather(*map(gateway.intake.ingest_request, reversed(bodies), parents))
            await gateway.process_due()
            await payment_traces.copy_trace(database, b"old", b"new")
            await payment_traces.delete_old_traces(database, unix_ms())
    assert list(gateway.read_statuses().values()) == ["ACSC"] * len(bodies)
    assert len(gateway.payments.paid) == len(bodies)


async def test_file_starts_one_trace_per_payment_and_none_while_off(tmp_path, database):
    untraced, *traced = map(payment_xml, make_uetrs(3))
    async with running_gateway(tmp_path, database) as gateway:
        await gateway.intake.ingest_request(untraced.encode(), TRACEPARENT)
        assert await database.read(read_rows) == []
        with trace_this_process() as collector:
            await gateway.take(*traced)
            await gateway.process_due()
            spans = collector.wait_for("process payment", 2)
    assert len({span.trace_id for span in spans}) == len(spans) == 2


@pytest.mark.parametrize(
    ("banks", "count"), [((ALDER, BIRCH), ITEMS_PER_LINE + 50), ((ALDER,), 1), ((BIRCH,), 1)]
)
async def test_trace_crosses_only_if_both_banks_allow_it(tmp_path, banks, count):
    """The two gateways share the setting, so one bank in it is the consent of only the other."""
    ledger = FakeLedger()
    payer, payee = map(ledger.get_root_holder, (ALDER, BIRCH))
    ledger.seal(ledger.make_issue(payer, 1_000_00, "EUR"))
    payments = [make_outbound_payment(ledger, payer, payee, 1 + index) for index in range(count)]
    parents = {item.payment: f"00-{item.payment[:16].hex()}-{HUB_SPAN_ID}-01" for item in payments}
    async with open_gateways(tmp_path, ledger, ALDER, BIRCH) as (alder, birch):
        with trace_this_process(TALLYSTICK_TRACE_BANKS=",".join(map(str, banks))) as collector:
            with tracing.trace_payments("process payment", parents):
                roots = await alder.sender.hand_over(BIRCH, payments)
            assert all(isinstance(root, bytes) for root in roots)
            spans = collector.wait_for("receive message", count)
            # The same id from the payee's own hub is an onward payment.
            assert not await payment_traces.load_traces(birch.database, parents)
    continued = {span.attributes["tallystick.payment.id"][:32] == span.trace_id for span in spans}
    assert continued == {len(banks) == 2}
