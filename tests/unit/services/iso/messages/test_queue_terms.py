"""A message's dates, times and priority determine how it waits in the ledger's queue."""

from datetime import date, datetime, timedelta
from zoneinfo import ZoneInfo

import pytest
from msgspec.structs import replace

from tallystick.network.iso20022.business_day_writer import DayError
from tallystick.network.iso20022.header_writer import RespondingBank
from tallystick.network.iso20022.messages import iter_messages
from tallystick.network.proofs.business_calendar import NO_CALENDAR
from tallystick.network.wire.reason_codes import RejectReason
from tallystick.network.wire.transactions import Priority
from tallystick.network.wire.transactions.queues import BusinessDay
from tallystick.services.iso.inquiries.business_days import build_day_report
from tallystick.services.iso.messages.execution_dates import to_unix_ms
from tallystick.services.iso.messages.payment_status import ledger_rejection_status
from tallystick.services.iso.messages.queue_terms import (
    DATE_CLOSED,
    NOT_DUE,
    QueueTerms,
    compute_queue_terms,
    is_date_withdrawn,
)
from tallystick.services.iso.payment.pacs008_builder import build_pacs008
from tests.unit.network.iso20022.samples import DAY, agent_xml, sample_document

ZURICH = ZoneInfo("Europe/Zurich")
HOUR_MS = 3_600_000


def local_time(day: int, hour: int) -> datetime:
    return datetime(2027, 1, day, hour, tzinfo=ZURICH)


def time_ms(day: int, hour: int) -> int:
    return int(local_time(day, hour).timestamp()) * 1_000


CALENDAR = replace(
    NO_CALENDAR,
    days=(
        BusinessDay(20270128, time_ms(28, 7), time_ms(28, 16), time_ms(28, 17), time_ms(28, 18)),
        BusinessDay(20270129, time_ms(28, 20), time_ms(29, 16), time_ms(29, 17), time_ms(29, 18)),
    ),
)
"""The 29th opens on the evening before."""


def build_message(day: int, more: str = "", name: str = "pacs.008.001.08"):
    text = sample_document(name).replace(f"{DAY}</IntrBkSttlmDt>", f"{DAY}</IntrBkSttlmDt>{more}")
    parsed = next(iter_messages([text.replace(DAY, f"2027-01-{day}").encode()]))
    assert parsed.faults == ()
    return parsed


def time_request_xml(start: str = "", end: str = "") -> str:
    inner = (start and f"<FrTm>{start}</FrTm>") + (end and f"<RjctTm>{end}</RjctTm>")
    return f"<SttlmTmReq>{inner}</SttlmTmReq>"


@pytest.mark.parametrize(
    ("day", "more", "hour", "expected"),
    [
        (28, "", 10, (0, time_ms(28, 11))),
        (27, time_request_xml("15:00:00"), 10, "TM01"),
        (28, time_request_xml("21:00:00"), 10, "TM01"),
        (28, time_request_xml("15:00:00"), 10, (time_ms(28, 15), time_ms(28, 16))),
        (28, time_request_xml("11:00:00Z", "24:00:00"), 10, (time_ms(28, 12), time_ms(29, 0))),
        (28, "", 6, (time_ms(28, 7), time_ms(28, 8))),
        (28, "", 19, "TM01"),
        (28, "", 21, "TM01"),
        (29, "", 19, (time_ms(28, 20), time_ms(28, 21))),
        (29, "", 21, (0, time_ms(28, 22))),
        (29, "", 10, (time_ms(28, 20), time_ms(28, 21))),
        (29, "", 6, NOT_DUE),
        (28, "<SttlmTmReq><TillTm>14:00:00</TillTm></SttlmTmReq>", 10, (0, time_ms(28, 14))),
        (30, time_request_xml("08:00:00"), 21, NOT_DUE),
        (28, time_request_xml(end="10:00:00"), 10, "AB03"),
        (28, time_request_xml("12:00:00", "12:00:00"), 10, "DT01"),
        (28, time_request_xml(end="06:30:00"), 6, "DT01"),
        # These times are in the evening on which the business day opens.
        (29, time_request_xml("21:00:00", "23:00:00"), 19, (time_ms(28, 21), time_ms(28, 23))),
        (29, time_request_xml("21:00:00Z", "09:00:00Z"), 19, (time_ms(28, 22), time_ms(29, 10))),
        (29, time_request_xml("21:00:00"), 22, (0, time_ms(28, 23))),
        (29, time_request_xml(end="23:00:00"), 21, (0, time_ms(28, 23))),
        # These deadlines are after the close.
        (29, time_request_xml(end="21:00:00"), 22, (0, time_ms(29, 21))),
        (29, time_request_xml("09:00:00", "23:00:00"), 21, (time_ms(29, 9), time_ms(29, 23))),
        (29, time_request_xml(end="24:00:00"), 21, (0, time_ms(30, 0))),
    ],
)
def test_queue_parameters_follow_requested_date_and_times(day, more, hour, expected):
    terms = compute_queue_terms(build_message(day, more), local_time(28, hour), CALENDAR, HOUR_MS)
    if isinstance(terms, QueueTerms):
        assert (terms.earliest_ms, terms.settle_by_ms) == expected
    else:
        assert (terms.reason or terms) == expected


@pytest.mark.parametrize(
    ("zone", "start", "end", "hours"),
    [
        ("Asia/Tokyo", "23:00:00Z", "03:00:00Z", (8, 12)),
        ("Asia/Tokyo", "22:00:00Z", "23:00:00Z", (7, 8)),
        ("America/New_York", "00:30:00Z", "01:00:00Z", (19.5, 20)),
        ("America/New_York", "15:00:00Z", "01:00:00Z", (10, 20)),
    ],
)
def test_utc_times_map_to_business_day_that_spans_utc_midnight(zone, start, end, hours):
    midnight = datetime(2027, 1, 28, tzinfo=ZoneInfo(zone))

    def local_ms(hour: float) -> int:
        return int(midnight.timestamp() * 1_000 + hour * HOUR_MS)

    calendar = replace(NO_CALENDAR, days=(BusinessDay(20270128, local_ms(6), *[local_ms(21)] * 3),))
    terms = compute_queue_terms(
        build_message(28, time_request_xml(start, end)), midnight, calendar, HOUR_MS
    )
    assert (terms.earliest_ms, terms.settle_by_ms) == tuple(map(local_ms, hours))


@pytest.mark.parametrize(("day", "hours"), [(date(2027, 3, 28), 23), (date(2027, 10, 31), 25)])
def test_daylight_saving_day_ends_at_midnight(day, hours):
    start_ms, end_ms = (to_unix_ms(day, clock, ZURICH) for clock in ("00:00:00", "24:00:00"))
    assert end_ms - start_ms == hours * HOUR_MS


@pytest.mark.parametrize(("more", "hour"), [("", 7), (time_request_xml("15:00:00"), 15)])
def test_earliest_settlement_time_that_just_passed_is_still_sent_to_ledger(more, hour):
    now = local_time(28, hour) + timedelta(seconds=2)
    assert compute_queue_terms(
        build_message(28, more), now, CALENDAR, HOUR_MS
    ).earliest_ms == time_ms(28, hour)


def test_order_time_can_use_another_time_zone():
    requested_time = "<DtTm>2027-01-29T00:00:00+09:00</DtTm>"
    text = sample_document("pain.001.001.09").replace(f"<Dt>{DAY}</Dt>", requested_time)
    terms = compute_queue_terms(
        next(iter_messages([text.encode()])), local_time(28, 10), CALENDAR, HOUR_MS
    )
    assert terms.earliest_ms == time_ms(28, 16)


@pytest.mark.parametrize(
    ("name", "code", "priority", "is_for_customer"),
    [
        ("pacs.008.001.08", "HIGH", Priority.HIGH, True),
        ("pacs.009.001.08", "URGT", Priority.URGENT, False),
        ("pacs.004.001.09", "HIGH", Priority.HIGH, False),
        ("pacs.009.001.08", "NORM", Priority.NORMAL, False),
        ("pain.001.001.09", "NORM", Priority.NORMAL, True),
        ("pain.001.001.03", "NORM", Priority.NORMAL, True),
    ],
)
def test_message_type_and_code_set_priority_and_cutoff(name, code, priority, is_for_customer):
    parsed = build_message(28, f"<SttlmPrty>{code}</SttlmPrty>", name)
    terms = compute_queue_terms(parsed, local_time(28, 10), NO_CALENDAR, HOUR_MS)
    assert (terms.priority, terms.is_for_customer) == (priority, is_for_customer)


def test_next_day_order_is_forwarded_with_its_date():
    text = sample_document("pain.001.001.09").replace(
        "<Cdtr>", agent_xml("CdtrAgt", "BANKFRPP") + "<Cdtr>"
    )
    order = next(iter_messages([text.replace(DAY, "2027-01-29").encode()]))
    forwarded = build_pacs008(
        order, RespondingBank("BANKDEFF", None, None, None), bytes(32), local_time(28, 21)
    )
    assert forwarded.content.settlement_date == date(2027, 1, 29)


@pytest.mark.parametrize(
    ("hour", "day", "status"),
    [(6, 28, "CLSD"), (7, 28, "ACTV"), (16, 28, "CLSG"), (18, 29, "CLSD"), (20, 29, "ACTV")],
)
def test_day_report_shows_current_day_and_status(hour, day, status):
    report = build_day_report("EUR", CALENDAR, None, time_ms(28, hour), ZURICH)
    assert (report.day.day, report.status) == (day, status)
    assert report.events[-1] == ("CLOSE", local_time(day, 18))


def test_day_report_handles_unknown_date_and_missing_calendar():
    assert isinstance(
        build_day_report("EUR", CALENDAR, date(2027, 1, 30), time_ms(28, 9), ZURICH), DayError
    )
    report = build_day_report("EUR", NO_CALENDAR, None, time_ms(28, 23), ZURICH)
    assert (report.day.day, report.status, report.events) == (28, "ACTV", ())


def test_full_queue_has_own_reason_code():
    assert ledger_rejection_status(RejectReason.QUEUE_FULL).reason == "QUEUE_FULL"


def order(requested: str):
    text = sample_document("pain.001.001.09").replace(f"<Dt>{DAY}</Dt>", requested)
    return next(iter_messages([text.encode()]))


def test_backdated_payment_is_paid_without_calendar_or_if_bank_allows_it():
    for calendar, is_allowed in ((NO_CALENDAR, False), (CALENDAR, True)):
        terms = compute_queue_terms(
            build_message(27), local_time(28, 10), calendar, HOUR_MS, is_allowed
        )
        assert (terms.earliest_ms, terms.next_opening_ms) == (0, None)


def test_payment_must_be_ordered_before_the_next_business_day_opens():
    assert compute_queue_terms(
        build_message(28), local_time(28, 15), CALENDAR, HOUR_MS
    ).next_opening_ms == time_ms(28, 20)


def test_payment_dated_today_waits_while_previous_business_day_is_open():
    late_day = BusinessDay(20270128, time_ms(28, 7), *[time_ms(29, 2)] * 3)
    days = late_day, BusinessDay(20270129, time_ms(29, 3), *[time_ms(29, 18)] * 3)
    terms = compute_queue_terms(
        build_message(29), local_time(29, 1), replace(CALENDAR, days=days), HOUR_MS
    )
    assert terms.earliest_ms == time_ms(29, 3)


@pytest.mark.parametrize(
    ("requested", "is_closed"),
    [
        ("<Dt>2027-01-28</Dt>", True),
        ("<Dt>1999-01-01</Dt>", False),
        ("<DtTm>2027-01-28T15:00:00</DtTm>", True),
        ("<DtTm>2027-01-28T20:30:00</DtTm>", False),
    ],
)
def test_order_for_a_closed_business_day_is_rejected(requested, is_closed):
    terms = compute_queue_terms(order(requested), local_time(28, 21), CALENDAR, HOUR_MS)
    assert terms is DATE_CLOSED if is_closed else isinstance(terms, QueueTerms)


@pytest.mark.parametrize(
    ("days", "now_ms", "is_withdrawn"),
    [
        (CALENDAR.days, time_ms(28, 10), False),
        (
            (CALENDAR.days[0], BusinessDay(20270129, time_ms(29, 7), *[time_ms(29, 18)] * 3)),
            time_ms(28, 10),
            False,
        ),
        (
            (CALENDAR.days[0], BusinessDay(20270130, time_ms(29, 20), *[time_ms(30, 18)] * 3)),
            time_ms(28, 10),
            True,
        ),
        (
            (CALENDAR.days[0], BusinessDay(20270130, time_ms(28, 20), *[time_ms(30, 18)] * 3)),
            time_ms(28, 10),
            True,
        ),
        ((BusinessDay(20270130, time_ms(29, 20), *[time_ms(30, 18)] * 3),), time_ms(31, 10), False),
        (CALENDAR.days[:1], time_ms(28, 10), False),
    ],
)
def test_value_date_is_withdrawn_only_if_calendar_skips_it(days, now_ms, is_withdrawn):
    calendar = replace(CALENDAR, days=days)
    assert is_date_withdrawn(build_message(29), time_ms(28, 20), calendar, now_ms) is is_withdrawn


def test_denied_payment_is_reported_like_any_confidential_control():
    assert ledger_rejection_status(RejectReason.DENIED) == ledger_rejection_status(
        RejectReason.DECLINED
    )


@pytest.mark.parametrize(
    ("day", "hour", "next_opening_hour", "settle_by_ms"),
    [
        (28, 6, 20, time_ms(28, 20) - 1),
        (28, 6, 18, time_ms(28, 18) + 60_000),  # it takes part in the last netting cycle
        (29, 10, 20, time_ms(29, 19) - 1),  # the calendar has no later day yet
        (28, 10, 20, time_ms(31, 10)),  # an open day cannot become a holiday
    ],
)
def test_payment_cannot_outlast_a_day_that_may_become_a_holiday(
    day, hour, next_opening_hour, settle_by_ms
):
    days = CALENDAR.days[0], replace(CALENDAR.days[1], open_ms=time_ms(28, next_opening_hour))
    terms = compute_queue_terms(
        build_message(day), local_time(28, hour), replace(CALENDAR, days=days), 72 * HOUR_MS
    )
    assert terms.settle_by_ms == settle_by_ms
