"""The gateway signs no payment that the ledger might reject at a cap on waiting payments."""

import asyncio
from collections import Counter
from dataclasses import replace
from unittest.mock import AsyncMock, Mock

import pytest
from sqlalchemy import Connection, insert, select

from tallystick.common.errors import OperationalError
from tallystick.deploy.bank import checks
from tallystick.network.proofs.receipts import Status
from tallystick.network.wire import bounds
from tallystick.network.wire.transactions import Priority
from tallystick.services.database.tables.gateway import ALLOWANCES, ANSWERS, MESSAGES
from tallystick.services.iso.messages.queue_terms import QueueTerms
from tallystick.services.iso.payment import free_capacity, held_rechecks, waiting_capacity
from tallystick.services.iso.payment.free_capacity import FreeCapacity
from tallystick.services.iso.payment.payment_records import store_signed
from tallystick.services.iso.payment.payment_signer import SigningTerms
from tallystick.services.iso.payment.routed_payment import RoutedPayment
from tallystick.services.iso.payment.waiting_capacity import WaitingCapacity
from tallystick.services.iso.store import message_store
from tallystick.services.iso.store.message_numbers import list_row_numbers
from tallystick.services.iso.worker import CLAIM_MS
from tests.books.hub_customers import ERIKA, make_order, open_hub_bank
from tests.books.ledgers import ALDER


def route(order, row=None, may_hold=True, queue=None):
    terms = SigningTerms(0, 1, may_hold, queue)
    return RoutedPayment(row, order.message, order.amount, None, terms)


@pytest.mark.parametrize(
    ("queued", "balance_minor", "priority", "earliest_ms", "admitted"),
    [
        ({"USD": 890}, 0, Priority.NORMAL, 0, 5),
        ({"USD": 890}, 0, Priority.HIGH, 0, 105),
        ({"USD": 900}, 3_00, Priority.NORMAL, 0, 3),
        ({"USD": 900}, 3_00, Priority.NORMAL, 1, 0),
        ({"USD": 995}, 3_00, Priority.URGENT, 0, 0),
        ({"EUR": 1_000}, 0, Priority.NORMAL, 0, 895),
        (dict.fromkeys("ABCD", 970), 0, Priority.NORMAL, 0, 15),
    ],
)
def test_queue_keeps_a_reserve_for_urgent_and_funded_payments(
    queued, balance_minor, priority, earliest_ms, admitted
):
    headroom = FreeCapacity(100_000, Counter(queued), Counter(USD=balance_minor), in_flight=5)
    payment = route(make_order(ERIKA, 1), queue=QueueTerms(0, earliest_ms, priority, True))
    assert headroom.allowance <= admitted
    assert sum(headroom.admit(payment) for _ in range(1_000)) == admitted


async def test_instances_share_the_places_of_held_payments_and_those_in_flight(
    database, tmp_path, monkeypatch
):
    def sign(connection, capacity, batch):
        excess = capacity.take_places(connection, batch)
        admitted = [payment for payment in batch if payment.row.number not in excess]
        message_store.store_signed(connection, {item.row.number: b"signed" for item in admitted})
        return admitted

    async def hold(held):
        raws = (bank.make_payment(bank.settlement, 1_00, payment.row.key) for payment in held)
        assert {outcome.status for outcome in bank.ledger.seal(*raws)} == {Status.HELD}
        await bank.catch_up()

    monkeypatch.setattr(free_capacity, "RESERVE", bounds.WAITING_MAX - 5)
    monkeypatch.setattr(bounds, "POOLED_WAITING_MAX", bounds.WAITING_MAX)
    monkeypatch.setattr(waiting_capacity, "POLL_S", 0)
    monkeypatch.setattr(waiting_capacity, "SHORTAGE_S", 3_600)
    async with open_hub_bank(database, tmp_path) as bank:
        orders = [make_order(ERIKA, 1) for _ in range(9)]
        await bank.check(*orders)
        rows = await database.read(message_store.find_messages, [order.id for order in orders])
        payments = [route(order, rows[order.id]) for order in orders]
        first, second = (
            WaitingCapacity(bank.books, ALDER, bank.settlement.account, lambda: 0) for _ in range(2)
        )
        await hold(await database.write(sign, first, payments[:2]))
        of_first, of_second = await asyncio.gather(
            database.write(sign, first, payments[2:4]), database.write(sign, second, payments[4:7])
        )
        assert len(of_first + of_second) == 3
        late, messages = payments[7:8], [orders[7].message]
        assert not await first.wait_for_places(late, -waiting_capacity.WAIT_MS_MAX)
        assert not first.should_refuse(messages)  # Those in flight may settle at any moment.

        await hold(of_first + of_second)
        assert not await first.wait_for_places(late, 0)
        assert first.should_refuse(messages)
        instant = route(orders[8], payments[8].row, may_hold=False)
        group = [*late, instant]
        assert await first.remove_postponed_payments([group]) == {late[0].row.number}
        assert group == [instant]

        monkeypatch.setattr(free_capacity, "RESERVE", bounds.WAITING_MAX - 6)
        assert not await first.remove_postponed_payments([late])
        assert not first.should_refuse(messages)
        assert await database.write(sign, first, payments[7:]) == late


@pytest.fixture
async def bank(database, tmp_path):
    """A bank with three signed and answered messages: held, failed, and not yet ordered."""

    def sign_and_answer(connection):
        message_store.store_signed(connection, dict.fromkeys(bank.numbers, b"signed"))
        answer = insert(ANSWERS).values(status="PDNG", sealed=b"", made_ms=0, staged=0)
        for number in connection.scalars(select(MESSAGES.c.number)).all():
            connection.execute(answer.values(id=str(number), message=number))

    async with open_hub_bank(database, tmp_path) as bank:
        orders = [make_order(ERIKA, 1) for _ in range(3)]
        await bank.check(*orders)
        rows = await database.read(message_store.find_messages, [order.id for order in orders])
        bank.numbers = [rows[order.id].number for order in orders]
        await database.write(sign_and_answer)
        held, failed = bank.ledger.seal(
            bank.make_payment(bank.settlement, 1_00, orders[0].id),
            bank.make_payment(bank.settlement, 10**15, orders[1].id),
        )
        assert (held.status, failed.status) == (Status.HELD, Status.REJECTED)
        await bank.catch_up()
        yield bank


async def test_payment_with_a_withheld_rejection_takes_no_place(bank):
    numbers = list_row_numbers(bank.numbers)
    for listed in None, numbers:
        query = free_capacity.find_in_flight, bank.settlement.account, listed
        assert await bank.books.run_query(*query) == numbers[2:]


async def test_count_expires_and_keeps_only_the_payments_in_flight(bank):
    clock = Mock(side_effect=[0, waiting_capacity.RECOUNT_MS, waiting_capacity.RECOUNT_MS + 1])
    capacity = WaitingCapacity(bank.books, ALDER, bank.settlement.account, clock)
    held = route(make_order(ERIKA, 1), Mock(number=bank.numbers[0]))
    for listed_count in (2, 3, 2):
        await bank.database.write(capacity.take_places, [held])
        listed = await bank.database.read(Connection.scalar, select(ALLOWANCES.c.in_flight))
        assert len(listed.split()) == listed_count


async def add_payments(bank, number):
    orders = [make_order(ERIKA, 1) for _ in range(number)]
    await bank.check(*orders)
    rows = await bank.database.read(message_store.find_messages, [order.id for order in orders])
    return [replace(route(order, rows[order.id]), route=Mock()) for order in orders]


async def test_count_rebuilds_a_stored_row_that_lists_no_payments(bank):
    capacity = WaitingCapacity(bank.books, ALDER, bank.settlement.account, lambda: 0)
    own, unlisted = await add_payments(bank, 2)
    await bank.database.write(message_store.store_signed, {unlisted.row.number: b"signed"})
    row = insert(ALLOWANCES).values(account=bank.settlement.account, payments=0, counted_ms=0)
    await bank.database.write(lambda connection: connection.execute(row).rowcount)
    await bank.database.write(capacity.take_places, [own])
    listed = await bank.database.read(Connection.scalar, select(ALLOWANCES.c.in_flight))
    in_flight = list_row_numbers([bank.numbers[2], own.row.number, unlisted.row.number])
    assert sorted(map(int, listed.split())) == sorted(in_flight)


async def test_places_are_taken_last_and_only_placed_payments_are_signed(bank, monkeypatch):
    async def store(free_holds, *batch):
        headroom = FreeCapacity(free_capacity.RESERVE + free_holds)
        monkeypatch.setattr(waiting_capacity, "read_free_capacity", lambda *_: headroom)
        signed = {payment.row.number: b"new" for payment in batch}
        records = steps.screening, bank.settlement.account, batch, signed, ()
        return await bank.database.write(store_signed, steps, *records)

    async def read_signatures():
        ids = [payment.row.key for payment in payments]
        rows = await bank.database.read(message_store.find_messages, ids)
        return [rows[id_].signed for id_ in ids]

    capacity = WaitingCapacity(bank.books, ALDER, bank.settlement.account, lambda: 0)
    steps = Mock(take_places=Mock(wraps=capacity.take_places))
    taken, _, late = payments = await add_payments(bank, 3)
    await bank.database.write(message_store.store_signed, {taken.row.number: b"other"})

    refused, excess, _ = await store(3, *payments)  # two are in flight already
    assert (refused, excess) == ({taken.row.number, late.row.number}, {late.row.number})
    last_steps = [name for name, *_ in steps.mock_calls[-2:]]
    assert last_steps == ["screening.add_outgoing_requests", "take_places"]
    assert await read_signatures() == [b"other", b"new", None]

    assert not (await store(4, late)).refused
    assert await read_signatures() == [b"other", b"new", b"new"]


async def test_lookup_of_a_hold_is_deferred_until_its_turn_while_books_are_current(
    bank, monkeypatch
):
    async def defer(due_in_ms, turn_in_ms, lag_ms=0):
        now_ms = bank.ledger.now_ms + lag_ms
        monkeypatch.setattr(held_rechecks, "id_suffix", lambda _: now_ms + turn_in_ms)
        await bank.database.write(message_store.reschedule, bank.numbers, now_ms + due_in_ms)
        rechecks = held_rechecks.HeldRechecks(bank.books, bank.settlement.account, lambda: now_ms)
        await rechecks.defer_lookups()
        query = select(MESSAGES.c.due_ms - now_ms).order_by(MESSAGES.c.number)
        held_ms, *others = await bank.database.read(lambda store: store.scalars(query).all())
        assert others == [due_in_ms, due_in_ms]
        return held_ms

    assert await defer(5_000, 500_000) == 60_000
    assert await defer(5_000, 20_000) == 20_000
    assert await defer(5_000, 5_000) == 5_000
    assert await defer(5_000, 500_000, lag_ms=120_000) == 5_000
    assert await defer(CLAIM_MS, 500_000) == CLAIM_MS


async def test_lookups_are_deferred_each_second_while_holds_are_many_and_after_an_outage(
    monkeypatch,
):
    few, interval_s = held_rechecks.POLLED_HOLDS_MAX, held_rechecks.COUNT_INTERVAL_S
    counts = [few, OperationalError("down"), few + 1, few + 1, few, asyncio.CancelledError]
    delays_s, times_s = [], []

    async def defer(_):
        times_s.append(sum(delays_s))

    monkeypatch.setattr(
        held_rechecks, "asyncio", Mock(sleep=AsyncMock(side_effect=delays_s.append))
    )
    monkeypatch.setattr(held_rechecks.HeldRechecks, "defer_lookups", defer)
    books = Mock(run_query=AsyncMock(side_effect=counts))
    with pytest.raises(asyncio.CancelledError):
        await held_rechecks.HeldRechecks(books, b"account", Mock()).run()
    assert times_s == list(range(3 * interval_s, 5 * interval_s))
    assert books.run_query.await_args.args[0].__self__ == free_capacity.HoldCounter(b"account")


@pytest.mark.parametrize(
    ("free_holds", "queued", "warnings"), [(101, 899, 0), (100, 0, 1), (1_000, 900, 1)]
)
def test_bank_check_warns_near_a_cap(monkeypatch, free_holds, queued, warnings):
    headroom = FreeCapacity(free_holds, Counter(USD=queued))
    monkeypatch.setattr(checks, "load_fraud", Mock())
    monkeypatch.setattr(checks, "query_books", lambda *_: headroom)
    results = checks.BankChecks.check_capacity(Mock(_gateway=Mock(account="00")))
    assert [finding.subject for _, finding in results] == ["capacity"] * warnings
