"""A calendar that has run out keeps its asset closed, and no reader shows the end day."""

import math
from datetime import UTC, date, datetime
from zoneinfo import ZoneInfo

import pytest
from msgspec.structs import replace

from tallystick import OpeningHours, business_days
from tallystick.deploy.bank.instant_checks import has_closed_hours
from tallystick.network.iso20022.business_day_writer import DayError, DayReport
from tallystick.network.iso20022.messages import iter_messages
from tallystick.network.proofs.business_calendar import (
    END_DAY,
    NO_CALENDAR,
    Phase,
    apply_calendar_days,
)
from tallystick.network.wire.errors import Refused
from tallystick.network.wire.transactions.queues import find_calendar_error
from tallystick.node.api.queue_metrics import _compute_remaining_s
from tallystick.services.books.payments.queue_option import _next_opening_ms
from tallystick.services.iso.inquiries.business_days import build_day_report
from tallystick.services.iso.intake import ordered_returns
from tallystick.services.iso.messages.order_schedule import schedule_order
from tallystick.services.iso.messages.queue_terms import DATE_CLOSED, compute_queue_terms
from tests.unit.network.iso20022.samples import DAY, sample_document

HOURS = OpeningHours("UTC", "07:00", "18:00")
DAYS = business_days(HOURS, "2027-03-04", "2027-03-05")
OPEN_ENDED = replace(NO_CALENDAR, from_ms=DAYS[0].open_ms, days=DAYS)
CALENDAR = replace(OPEN_ENDED, days=(*DAYS, END_DAY))
WEEK_MS = 7 * 86_400_000


def march(day: int, hour: int = 12) -> datetime:
    return datetime(2027, 3, day, hour, tzinfo=UTC)


def march_ms(day: int, hour: int = 12) -> int:
    return int(march(day, hour).timestamp()) * 1_000


def build_order(execution: str):
    text = sample_document("pain.001.001.09").replace(f"<Dt>{DAY}</Dt>", execution)
    return next(iter_messages([text.encode()]))


def test_asset_stays_closed_until_a_renewal_or_a_clearing():
    assert find_calendar_error(CALENDAR.days) is None
    assert CALENDAR.phase_at(march_ms(8)) is Phase.CLOSED
    days = (*business_days(HOURS, "2027-03-09", "2027-03-09"), END_DAY)
    renewed = apply_calendar_days(CALENDAR, days, march_ms(8))
    phases = [renewed.phase_at(march_ms(day)) for day in (8, 9, 10)]
    assert phases == [Phase.CLOSED, Phase.OPEN, Phase.CLOSED]
    assert apply_calendar_days(CALENDAR, (), march_ms(8)).phase_at(march_ms(8)) is Phase.CONTINUOUS


def test_metric_counts_down_to_the_last_close():
    assert _compute_remaining_s(CALENDAR, march_ms(5, 17)) == 3_600
    assert _compute_remaining_s(CALENDAR, march_ms(8)) == 0
    assert _compute_remaining_s(OPEN_ENDED, march_ms(8)) == math.inf


@pytest.mark.parametrize("execution", ["<Dt>2027-03-08</Dt>", "<DtTm>2027-03-08T00:00:00</DtTm>"])
def test_order_beyond_the_last_day_waits_for_its_date(execution):
    order = build_order(execution)
    assert schedule_order(order, CALENDAR, march(4)) == (order, march_ms(8, 0))


def test_order_is_rejected_once_the_calendar_has_run_out():
    order = build_order("<Dt>2027-03-08</Dt>")
    assert compute_queue_terms(order, march(8), CALENDAR, WEEK_MS) is DATE_CLOSED


def test_payment_for_the_last_day_expires_with_that_day():
    order = build_order("<Dt>2027-03-05</Dt>")
    terms = compute_queue_terms(order, march(4), CALENDAR, WEEK_MS)
    assert terms.settle_by_ms < march_ms(6, 7)


def test_business_day_report_says_closed():
    arguments = march_ms(8), ZoneInfo("UTC")
    report = build_day_report("EUR", CALENDAR, None, *arguments)
    assert report == DayReport("EUR", date(2027, 3, 8), "CLSD")
    assert isinstance(build_day_report("EUR", CALENDAR, date(9999, 12, 30), *arguments), DayError)


def test_ordered_return_has_no_value_date_after_the_last_cutoff(monkeypatch):
    monkeypatch.setattr(ordered_returns, "load_current_calendar", lambda *_: CALENDAR)
    times_ms = march_ms(5), DAYS[-1].interbank_cutoff_ms - 1, march_ms(8)
    dates = [ordered_returns._choose_value_date(None, "EUR", ms, UTC) for ms in times_ms]
    assert dates == [date(2027, 3, 5), None, None]


def test_payment_form_does_not_queue_for_the_end_day():
    assert _next_opening_ms(CALENDAR, march_ms(4, 20)) == DAYS[1].open_ms
    with pytest.raises(Refused, match="no further business day"):
        _next_opening_ms(CALENDAR, march_ms(8))


def test_calendar_without_closed_hours_suits_instant_payments_until_it_runs_out():
    days = business_days(OpeningHours("UTC", "0:00", "24:00"), "2027-03-04", "2027-03-05")
    calendar = replace(NO_CALENDAR, days=(*days, END_DAY))
    assert [has_closed_hours(calendar, march_ms(day)) for day in (4, 8)] == [False, True]
