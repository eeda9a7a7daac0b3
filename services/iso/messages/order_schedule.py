"""Determines when a customer's order is due, if the gateway keeps orders until then.

Such an order stays out of the ledger's queue, so it also follows a holiday that is declared later.
"""

from dataclasses import replace
from datetime import datetime
from typing import Final

from tallystick.network.iso20022.messages import Message
from tallystick.network.iso20022.values import Initiation
from tallystick.network.proofs.business_calendar import CalendarRecord
from tallystick.network.wire.transactions.queues import date_from_number, date_to_number
from tallystick.services.iso.messages.execution_dates import to_unix_ms, value_date
from tallystick.services.iso.messages.payment_status import (
    PENDING,
    Verdict,
    gateway_rejection_status,
)

LEAD_MS_MAX: Final = 366 * 24 * 3_600_000
RECHECK_MS: Final = 3_600_000
"""How often a waiting order is compared with the calendar."""


def schedule_order(order: Message, calendar: CalendarRecord, now: datetime) -> tuple[Message, int]:
    """Return an order with the date on which it is paid, and the time at which it is due.

    Only its parsed content changes, so it keeps its id and its hash.
    """
    if not isinstance(content := order.content, Initiation):
        return order, 0
    (batch,), day, now_ms = content.batches, value_date(order), round(now.timestamp() * 1_000)
    time_of_day = batch.execution.partition("T")[2]
    due_ms, number = to_unix_ms(day, time_of_day or "00:00:00", now.tzinfo), date_to_number(day)
    later_days = (listed for listed in calendar.planned_days if listed.date >= number)
    business_day = calendar.planned_day_at(due_ms) if time_of_day else next(later_days, None)
    if business_day is None or (time_of_day and due_ms >= business_day.open_ms):
        return order, due_ms
    first = calendar.days[0]
    is_before_calendar = to_unix_ms(day, "24:00:00", now.tzinfo) <= calendar.from_ms
    # The calendar drops old business days, so an earlier date need not be a holiday.
    if max(now_ms, due_ms) < calendar.from_ms or (
        number < first.date and (is_before_calendar or first.close_ms <= now_ms)
    ):
        return order, due_ms
    batch = replace(batch, execution=date_from_number(business_day.date).isoformat())
    return replace(order, content=replace(content, batches=(batch,))), business_day.open_ms


def build_scheduled_status(order: Message, wait_ms: int) -> Verdict:
    """Return the status of an order that is due in `wait_ms`."""
    if wait_ms > LEAD_MS_MAX:
        return gateway_rejection_status("DT01", "ReqdExctnDt is more than a year ahead.")
    text = f"The order is scheduled for {value_date(order)}."
    return Verdict(PENDING, None, text, is_waiting=True, recheck_ms=min(wait_ms, RECHECK_MS))
