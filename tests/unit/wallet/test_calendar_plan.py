"""Generating business days from local hours, and reading typed dates and times."""

from dataclasses import replace
from datetime import UTC, date, datetime, timedelta

import pytest

from tallystick import OpeningHours, business_days
from tallystick.network.wire.errors import Refused
from tallystick.wallet.tabular.typed_times import date_in, duration_in, time_of_day

BERLIN = OpeningHours("Europe/Berlin", "7:00", "6 pm", customer_cutoff="17h")


def utc(time_ms: int) -> str:
    return f"{datetime.fromtimestamp(time_ms / 1_000, UTC):%d %H:%M}"


def test_hours_follow_daylight_saving_and_skip_weekends_and_holidays() -> None:
    days = business_days(BERLIN, "25.3.2027", "March 30, 2027", ["26 Mar 2027", date(2027, 3, 29)])
    assert [(utc(it.open_ms), utc(it.customer_cutoff_ms), utc(it.close_ms)) for it in days] == [
        ("25 06:00", "25 16:00", "25 17:00"),
        ("30 05:00", "30 15:00", "30 16:00"),
    ]


def test_a_day_can_open_the_evening_before_a_clock_change_and_close_at_midnight() -> None:
    hours = OpeningHours("new york", "9pm", "19:00", opens_day_before=True, weekend=())
    (day,) = business_days(hours, "2027-03-14", "2027-03-14")
    assert (utc(day.open_ms), utc(day.close_ms)) == ("14 02:00", "14 23:00")
    days = business_days(OpeningHours("UTC", "0:00", "24:00", weekend=()), "2027-01-01")
    assert (len(days), days[0].close_ms) == (128, days[1].open_ms)


@pytest.mark.parametrize(
    ("changes", "last", "message"),
    [
        ({"zone": "EST"}, None, "not a known time zone"),
        ({"customer_cutoff": "19:00"}, None, "must not be later than its interbank cut-off"),
        ({"opens_day_before": True}, None, "opens before 2027-01-04 has closed"),
        ({"weekend": ["S"]}, None, "not a weekday"),
        ({}, "2027-12-31", "at most 128 business days; end this one on 2027-06-30"),
        ({}, "2026-12-31", "no business day"),
        ({}, "03/04/2027", "may be 2027-04-03 or 2027-03-04"),
        ({}, "31.2.2027", "there is no date"),
        ({}, "1.3.27", "short year"),
    ],
)
def test_an_impossible_calendar_names_its_cause(changes: dict, last: str, message: str) -> None:
    with pytest.raises(Refused, match=message):
        business_days(replace(BERLIN, **changes), "2027-01-04", last)


def test_dates_times_and_durations_are_read_as_typed() -> None:
    dates = "2027-3-31", "20270331", "3/31/2027", "31-Mar-2027", "Wed, March 31st, 2027"
    assert {date_in(each) for each in dates} == {date(2027, 3, 31)}
    times = "17:30", "17.30", "17h30", "1730", "5:30\u202fPM", "5.30 p.m.", "17:30:00", "17:30 Uhr"
    assert {time_of_day(each) for each in times} == {timedelta(hours=17.5)}
    assert [time_of_day(each).seconds // 60 for each in ("12am", "12pm", "730")] == [0, 720, 450]
    assert {duration_in(each) for each in ("90m", "1,5h", "1 hour 30 min")} == {
        timedelta(hours=1.5)
    }
    for wrong in ("25:00", "13pm", "7:5", "17:60", ""):
        with pytest.raises(Refused, match="not a time of day"):
            time_of_day(wrong)
