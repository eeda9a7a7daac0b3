"""Combines new opening hours with an asset's current calendar, and reports what that changes.

`SetCalendar` replaces every day that has not opened, so the days that stay must be signed again.
"""

from collections.abc import Collection, Sequence
from dataclasses import dataclass
from datetime import date, datetime, timedelta

from tallystick.network.wire import bounds
from tallystick.network.wire.errors import Refused
from tallystick.network.wire.transactions.queues import BusinessDay, date_of
from tallystick.wallet.core.calendar_plan import (
    OpeningHours,
    business_dates,
    business_days,
    merge_days,
    zone_named,
)
from tallystick.wallet.core.payment_queue import Calendar


@dataclass(frozen=True, slots=True)
class Renewal:
    """A planned calendar. All sequences ascend."""

    period: tuple[date, date]
    new: Sequence[BusinessDay]
    """The business days of the period."""
    days: Sequence[BusinessDay]
    """The days to sign: the new ones, and those that stay."""
    kept: Sequence[date]
    removed: Sequence[date]
    reopened: Sequence[date]
    """New days that the current calendar has closed, such as a holiday that was not repeated."""
    gap: Sequence[date]
    """The days that will be closed only because they lie between the calendar and the period."""
    refusal: str | None
    """Why the days that stay do not fit into one calendar with the new ones, if they do not."""


def plan_renewal(
    current: Calendar,
    hours: OpeningHours,
    period: tuple[date | None, date | None],
    holidays: Collection[date],
    replace: bool,
) -> Renewal:
    """Plan the business days of a period. The other days stay, unless `replace` is set.

    By default, the period starts on the first date that has not opened, and is as long as the
    calendar allows. Raises `NotSent` or `Refused` if the hours or the period are invalid.
    """
    opened = [date_of(day.date) for day in current.record.days if day.open_ms <= current.time_ms]
    coming = current.record.days[len(opened) :]
    today = datetime.fromtimestamp(current.time_ms // 1_000, zone_named(hours.zone)).date()
    next_date = max([today, *(day + timedelta(days=1) for day in opened)])
    first, last = period[0] or next_date, period[1]
    staying = () if replace else coming
    earlier = [date_of(day.date) for day in staying if date_of(day.date) < first]
    new = business_days(hours, first, last, holidays)
    if last is None:
        new = new[: max(1, bounds.CALENDAR_DAYS_MAX - len(earlier))]
        last = date_of(new[-1].date)
    try:
        days, refusal = merge_days(staying, new, first, last), None
    except Refused as refused:
        days, refusal = new, refused.detail
    old_dates, new_dates = ({date_of(day.date) for day in group} for group in (coming, new))
    kept = set() if replace else {day for day in old_dates if not first <= day <= last}
    covered_from = next_date if current.today else min(old_dates, default=date.max)
    covered_until = max(old_dates, default=date.min)
    gap = []
    if earlier or current.today:  # otherwise the asset settles around the clock until `first`
        after = earlier[-1] + timedelta(days=1) if earlier else next_date
        gap = business_dates(hours, after, first - timedelta(days=1), holidays)
    return Renewal(
        period=(first, last),
        new=new,
        days=days,
        kept=sorted(kept),
        removed=sorted(old_dates - new_dates - kept),
        reopened=sorted(
            day for day in new_dates - old_dates if covered_from <= day <= covered_until
        ),
        gap=[day for day in gap if day > covered_until],
        refusal=refusal,
    )
