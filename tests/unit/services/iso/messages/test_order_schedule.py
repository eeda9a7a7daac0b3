"""When the gateway pays a customer's order under `schedule_orders`."""

from datetime import UTC, datetime

import pytest

from tallystick.network.iso20022.messages import iter_messages
from tallystick.network.proofs.business_calendar import CalendarRecord
from tallystick.network.wire.transactions.queues import BusinessDay, date_to_number
from tallystick.services.iso.messages.order_schedule import schedule_order
from tallystick.services.iso.messages.queue_terms import (
    DATE_CLOSED,
    QueueTerms,
    compute_queue_terms,
    is_date_withdrawn,
)
from tests.unit.network.iso20022.samples import DAY, sample_document


def at(day, hour=0):
    return datetime(2027, 3, day, hour, tzinfo=UTC)


def at_ms(day, hour=0):
    return int(at(day, hour).timestamp() * 1_000)


CALENDAR = CalendarRecord(
    format=1,
    height=1,
    account=bytes(20),
    id=bytes(32),
    from_ms=at_ms(4),
    days=tuple(
        BusinessDay(date_to_number(at(day).date()), *(at_ms(day, hour) for hour in (7, 16, 17, 18)))
        for day in (4, 5, 8, 9)
    ),
)


def schedule(execution, now):
    tag = "DtTm" if "T" in execution else "Dt"
    text = sample_document("pain.001.001.09").replace(
        f"<Dt>{DAY}</Dt>", f"<{tag}>2027-03-{execution}</{tag}>"
    )
    return schedule_order(next(iter_messages([text.encode()])), CALENDAR, now)


@pytest.mark.parametrize(
    ("execution", "due"),
    [
        ("05", (5, 7)),
        ("06", (8, 7)),
        ("07T10:00:00", (8, 7)),
        ("09T10:00:00", (9, 10)),
        ("20", (20, 0)),
    ],
)
def test_order_is_payable_when_it_becomes_due(execution, due):
    for now in at(4, 9), at(*due):
        order, due_ms = schedule(execution, now)
        assert due_ms == at_ms(*due)
    assert isinstance(compute_queue_terms(order, now, CALENDAR, 1_000), QueueTerms)
    assert not is_date_withdrawn(order, due_ms, CALENDAR, due_ms)


@pytest.mark.parametrize(("execution", "today"), [("01", 4), ("05", 8), ("06", 9)])
def test_order_whose_business_day_has_closed_is_not_moved(execution, today):
    order, _ = schedule(execution, at(today, 9))
    assert compute_queue_terms(order, at(today, 9), CALENDAR, 1_000) is DATE_CLOSED
