"""The message of a payment is delivered however late the payment settles or is noticed."""

import asyncio

from localnet.waiting import wait_until_async
from tallystick.common.background_tasks import cancel_and_wait
from tallystick.network.wire.transactions import Instruction, Leg
from tallystick.network.wire.transactions.instructions import InstructionOption
from tallystick.services.iso.delivery import inbound_delivery
from tallystick.services.iso.payment.pending_watch import PendingWatch
from tests.books.changes import check_loops_are_idle
from tests.books.ledgers import ALDER, BIRCH
from tests.unit.services.iso.delivery.gateways import make_outbound_payment, open_gateways
from tests.work_counts import count_work

HOUR_MS = 3_600_000


async def test_queued_payment_is_delivered_after_announced_deadline(fake_ledger, tmp_path):
    payer, payee = fake_ledger.get_root_holder(ALDER), fake_ledger.get_root_holder(BIRCH)
    fake_ledger.seal(
        fake_ledger.make_transfer(
            payer, fake_ledger.get_root_holder(BIRCH), fake_ledger.balance(payer, "EUR"), "EUR"
        )
    )
    async with open_gateways(tmp_path, fake_ledger, ALDER, BIRCH) as (alder, birch):
        (root,) = await alder.sender.hand_over(
            BIRCH, [make_outbound_payment(fake_ledger, payer, payee)]
        )
        queued = Instruction(
            **fake_ledger._next_common_fields(payer, b"\1" * 32),
            legs=(Leg(payer.account, payee.account, "EUR", 1250_75),),
            settle_by_ms=fake_ledger.now_ms + 24 * HOUR_MS,
            request=root,
            options=int(InstructionOption.MAY_QUEUE),
        )
        fake_ledger.seal(fake_ledger.purse.sign(queued, payer.key))
        fake_ledger.now_ms += 5 * HOUR_MS
        fake_ledger.seal()
        await birch.index_and_deliver()
        assert birch.received_files() == []
        fake_ledger.seal(fake_ledger.make_issue(payer, 1250_75, "EUR"))
        fake_ledger.now_ms += 2_000
        fake_ledger.seal()
        await birch.index_and_deliver()
        assert len(birch.received_files()) == 1


async def test_pass_with_nothing_due_takes_one_read(fake_ledger, tmp_path):
    payer, payee = fake_ledger.get_root_holder(ALDER), fake_ledger.get_root_holder(BIRCH)
    async with open_gateways(tmp_path, fake_ledger, ALDER, BIRCH) as (alder, birch):
        await alder.sender.hand_over(BIRCH, [make_outbound_payment(fake_ledger, payer, payee)])
        await birch.delivery.deliver_settled()  # the first pass also deletes expired messages
        with count_work(birch.database, birch.vault) as work:
            assert await birch.delivery._run_pass(birch.statuses.report_due) == 0
        assert work.counts["reads"] == 1, work.describe()


async def test_backlog_is_not_deleted_during_delivery(fake_ledger, tmp_path, monkeypatch):
    monkeypatch.setattr(inbound_delivery, "DELIVERY_BATCH_MAX", 1)
    payer, payee, ids = (
        fake_ledger.get_root_holder(ALDER),
        fake_ledger.get_root_holder(BIRCH),
        (b"\1" * 32, b"\2" * 32),
    )
    async with open_gateways(tmp_path, fake_ledger, ALDER, BIRCH) as (alder, birch):
        roots = await alder.sender.hand_over(
            BIRCH,
            [make_outbound_payment(fake_ledger, payer, payee, payment_id[0]) for payment_id in ids],
        )
        for id_, root in zip(ids, roots, strict=True):
            fake_ledger.seal(
                fake_ledger.make_transfer(payer, payee, 1250_75, "EUR", id_, payload_root=root)
            )
        fake_ledger.now_ms += 5 * HOUR_MS
        fake_ledger.seal()
        await birch.index_and_deliver()
        await birch.index_and_deliver()
        assert len(birch.received_files()) == 2


async def test_delivery_does_not_scan_earlier_payments_or_messages(fake_ledger, tmp_path):
    def explain_query(snapshot):
        connection, tables = snapshot.connection, snapshot.tables
        query = inbound_delivery._select_settled_payments(
            tables.payments, tables.accounts, tables.assets, "sqlite"
        ).compile(connection)
        values = tuple(query.params[name] for name in query.positiontup)
        return [row[3] for row in connection.exec_driver_sql(f"EXPLAIN QUERY PLAN {query}", values)]

    async with open_gateways(tmp_path, fake_ledger, ALDER, BIRCH) as (_, birch):
        await birch.index_and_deliver()
        first_step, *steps = await birch.books.run_query(explain_query)
    assert "INDEX passed_messages_until" in first_step or "INDEX passed_messages_open" in first_step
    assert [step for step in steps if "SCAN" in step or "AUTOMATIC" in step] == []


async def test_postgresql_looks_up_payments_by_message(fake_ledger, tmp_path, server):
    def explain_query(snapshot):
        connection, tables = snapshot.connection, snapshot.tables
        query = inbound_delivery._select_settled_payments(
            tables.payments, tables.accounts, tables.assets, "postgresql"
        ).compile(connection)
        values = tuple(query.params[name] for name in query.positiontup)
        assert connection.exec_driver_sql("SHOW jit").scalar() == "off"
        return list(connection.exec_driver_sql(f"EXPLAIN {query}", values).scalars())

    stores = [server.create_database()]
    async with open_gateways(tmp_path, fake_ledger, BIRCH, stores=stores) as (birch,):
        await birch.index_and_deliver()
        steps = await birch.books.run_query(explain_query)
    (scan,) = (step for step in steps if " on payments_" in step and "Bitmap Index" not in step)
    assert "Seq Scan" not in scan
    assert any("Index Cond: (request = passed_messages.root)" in step for step in steps)


async def test_empty_blocks_and_lease_renewals_wake_no_loop(fake_ledger, tmp_path, monkeypatch):
    async with open_gateways(tmp_path, fake_ledger, BIRCH) as (birch,):

        async def index_empty_block():
            fake_ledger.seal()
            await birch.index()

        watch = PendingWatch(
            birch.books, BIRCH, bytes(20), lambda: None, lambda: fake_ledger.now_ms
        )
        loops = birch.run_delivery(), birch.lost_messages.run(), watch.run()
        await check_loops_are_idle(birch.database, loops, 3, index_empty_block, monkeypatch)


async def test_running_delivery_follows_blocks_without_polling(fake_ledger, tmp_path, monkeypatch):
    for name in ("IDLE_POLL_S", "POLL_INTERVAL_S"):
        monkeypatch.setattr(inbound_delivery, name, 3_600)
    payer, payee = fake_ledger.get_root_holder(ALDER), fake_ledger.get_root_holder(BIRCH)
    async with open_gateways(tmp_path, fake_ledger, ALDER, BIRCH) as (alder, birch):
        task = asyncio.create_task(birch.run_delivery())
        for number in (1, 2):
            payment = make_outbound_payment(fake_ledger, payer, payee, number)
            (root,) = await alder.sender.hand_over(BIRCH, [payment])
            terms = payer, payee, 1250_75, "EUR", payment.payment
            fake_ledger.seal(fake_ledger.make_transfer(*terms, payload_root=root))
            await birch.index()
            await wait_until_async(lambda number=number: len(birch.received_files()) >= number)
        await cancel_and_wait(task)
