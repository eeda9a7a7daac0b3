"""The gateway signs no payment that the ledger might reject at a cap on waiting payments."""

import asyncio
from collections import Counter

import pytest

from tallystick.network.proofs.receipts import Status
from tallystick.network.wire import bounds
from tallystick.network.wire.transactions import Priority
from tallystick.services.iso.messages.queue_terms import QueueTerms
from tallystick.services.iso.payment import waiting_capacity, waiting_room
from tallystick.services.iso.payment.payment_signer import SigningTerms
from tallystick.services.iso.payment.routed_payment import RoutedPayment
from tallystick.services.iso.payment.waiting_capacity import WaitingCapacity
from tallystick.services.iso.payment.waiting_room import WaitingRoom
from tallystick.services.iso.store import message_store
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
    room = WaitingRoom(100_000, Counter(queued), Counter(USD=balance_minor), in_flight=5)
    payment = route(make_order(ERIKA, 1), queue=QueueTerms(0, earliest_ms, priority, True))
    assert room.allowance <= admitted
    assert sum(room.admit(payment) for _ in range(1_000)) == admitted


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

    monkeypatch.setattr(waiting_room, "RESERVE", bounds.WAITING_MAX - 5)
    monkeypatch.setattr(waiting_room, "get_pooled_holds_max", lambda _: bounds.WAITING_MAX)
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
        assert await first.remove_postponed([group]) == {late[0].row.number}
        assert group == [instant]

        monkeypatch.setattr(waiting_room, "RESERVE", bounds.WAITING_MAX - 6)
        assert not await first.remove_postponed([late])
        assert not first.should_refuse(messages)
        assert await database.write(sign, first, payments[7:]) == late
