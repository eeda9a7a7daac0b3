"""The state record of an asset's business days, and what it says about a given block time.

A calendar is in force from the opening of its first day until the close of its last. Outside that
period, and without a calendar, the asset settles around the clock.
`tallystick.contracts.queues.calendars` maintains the record.

The SDK ends every calendar with `END_DAY`. After the last planned day, the ledger waits for that
day to open, so the asset stays closed until the calendar is renewed or cleared. Ledger rules treat
it like any other day. Code that shows days or chooses one must use the planned days.
"""

from bisect import bisect_right
from collections.abc import Iterable
from enum import Enum
from operator import attrgetter
from typing import Annotated, Final, Literal

from msgspec import Meta, Struct
from msgspec.structs import astuple, replace

from tallystick.network.wire import bounds
from tallystick.network.wire.codec import Codec
from tallystick.network.wire.digest import ZERO, Tag
from tallystick.network.wire.transactions import NO_ACCOUNT, Bytes20, Bytes32, Height, TimeMs
from tallystick.network.wire.transactions.queues import BusinessDay, ExtendDay, find_calendar_error

CALENDAR: Final = b"calendar/"

_END_MS: Final = 253_402_128_000_000
END_DAY: Final = BusinessDay(9999_12_30, _END_MS, _END_MS + 1, _END_MS + 1, _END_MS + 1)
"""The day that keeps an asset closed after its last planned day. It opens at midnight UTC."""
PLANNED_DAYS_MAX: Final = bounds.CALENDAR_DAYS_MAX - 1
"""The most business days that fit into one calendar change beside `END_DAY`."""

_DIGEST: Final = Tag(b"tallystick/calendar")
_CLOSE: Final = attrgetter("close_ms")
_OPEN_MS_MAX: Final = bounds.OPEN_DAYS_MAX * 86_400_000


class Phase(Enum):
    """The phase of an asset's business day."""

    CONTINUOUS = "continuous"
    """No calendar is in effect."""
    OPEN = "open"
    AFTER_CUSTOMER_CUTOFF = "after_customer_cutoff"
    AFTER_INTERBANK_CUTOFF = "after_interbank_cutoff"
    CLOSED = "closed"


class CalendarRecord(Struct, array_like=True, frozen=True, forbid_unknown_fields=True):
    """An asset's calendar.

    When the calendar is updated, it retains the most recently closed business day and drops earlier
    days.
    """

    format: Literal[1]
    from_ms: TimeMs
    """The time from which the calendar is in effect."""
    days: Annotated[tuple[BusinessDay, ...], Meta(max_length=bounds.CALENDAR_DAYS_MAX + 2)]
    height: Height
    account: Bytes20
    id: Bytes32
    """Together with `height` and `account`, identifies the last transaction to change the calendar.
    """

    @property
    def until_ms(self) -> int:
        """The time at which the calendar ends, or 0 if it has no days."""
        return self.days[-1].close_ms if self.days else 0

    @property
    def planned_days(self) -> tuple[BusinessDay, ...]:
        """The business days without `END_DAY`."""
        return omit_end_day(self.days)

    @property
    def planned_until_ms(self) -> int:
        """The close of the last planned day, or 0 if there is none."""
        return max((day.close_ms for day in self.planned_days), default=0)

    @property
    def ends_closed(self) -> bool:
        """Whether the asset stays closed after the last planned day.

        It does not if the calendar was cleared, or was last set by release 0.6.0 or earlier.
        """
        return self.days[-1:] == (END_DAY,)

    def has_run_out(self, time_ms: int) -> bool:
        """Return whether the asset is closed at `time_ms` until its calendar is renewed."""
        return self.day_at(time_ms) == END_DAY

    def planned_day_at(self, time_ms: int) -> BusinessDay | None:
        """Like `day_at`, but also return None once the calendar has run out."""
        day = self.day_at(time_ms)
        return None if day == END_DAY else day

    def closed_by(self, time_ms: int) -> int:
        """Return how many of the calendar's business days have closed by `time_ms`."""
        return bisect_right(self.days, time_ms, key=_CLOSE)

    def last_close_ms(self, time_ms: int) -> int:
        """Return the latest closing time at or before `time_ms`, or 0 if there is none."""
        closed_count = self.closed_by(time_ms)
        return self.days[closed_count - 1].close_ms if closed_count else 0

    def last_closed_day(self, time_ms: int) -> BusinessDay:
        """Return the last business day that has closed by `time_ms`.

        Call this method only if at least one business day has closed.
        """
        return self.days[self.closed_by(time_ms) - 1]

    def day_at(self, time_ms: int) -> BusinessDay | None:
        """Return the current or next business day, or None if the calendar is not in effect.

        A block's business day is determined by the timestamp of the previous block. The first block
        at or after closing time therefore still belongs to the business day that is ending, as do
        any further blocks of that day's final netting cycle.
        """
        in_force = self.from_ms <= time_ms < self.until_ms
        return self.days[self.closed_by(time_ms)] if in_force else None

    def phase_at(self, time_ms: int) -> Phase:
        """Return the phase of the business day at `time_ms`."""
        day = self.day_at(time_ms)
        if day is None:
            return Phase.CONTINUOUS
        if time_ms < day.open_ms:
            return Phase.CLOSED
        if time_ms < day.customer_cutoff_ms:
            return Phase.OPEN
        if time_ms < day.interbank_cutoff_ms:
            return Phase.AFTER_CUSTOMER_CUTOFF
        return Phase.AFTER_INTERBANK_CUTOFF


CALENDAR_RECORD: Final = Codec(CalendarRecord, bytes_max=8_192)

NO_CALENDAR: Final = CalendarRecord(1, 0, (), 0, NO_ACCOUNT, ZERO)
"""Stands for a missing record."""


def omit_end_day(days: Iterable[BusinessDay]) -> tuple[BusinessDay, ...]:
    """Return the days other than `END_DAY`."""
    return tuple(day for day in days if day != END_DAY)


def calendar_key(asset: str) -> bytes:
    return CALENDAR + asset.encode("ascii")


def calendar_digest(calendar: CalendarRecord) -> bytes:
    """Return the value of `SetCalendar.replaces` for the current calendar."""
    return ZERO if calendar == NO_CALENDAR else _DIGEST.hash(CALENDAR_RECORD.encode(calendar))


def apply_calendar_days(
    calendar: CalendarRecord, days: tuple[BusinessDay, ...], time_ms: int
) -> CalendarRecord | None:
    """Return the calendar after a `SetCalendar` at `time_ms`, or None if the days conflict with it.

    Days that have already closed are ignored, unless there are no others. A day that is in progress
    stays as it is, and may be repeated unchanged.
    """
    closed_count = calendar.closed_by(time_ms)
    open_days = tuple(
        day for day in calendar.days[closed_count : closed_count + 1] if day.open_ms <= time_ms
    )
    # Keep the last closed day and the day that is open now.
    retained_days = calendar.days[max(0, closed_count - 1) : closed_count] + open_days
    upcoming_days = tuple(day for day in days if day.close_ms > time_ms)
    if days and not upcoming_days:
        return None
    new_days = tuple(day for day in upcoming_days if day not in open_days)
    if any(is_day_too_long(day, time_ms) for day in new_days):
        return None
    if retained_days and new_days:
        previous_day, next_day = retained_days[-1], new_days[0]
        if next_day.date <= previous_day.date or next_day.open_ms < previous_day.close_ms:
            return None
    keeps_start = calendar.day_at(time_ms) is not None or not new_days
    from_ms = calendar.from_ms if keeps_start else new_days[0].open_ms
    return replace(calendar, from_ms=from_ms, days=retained_days + new_days)


def find_shortened_dates(before: CalendarRecord, after: CalendarRecord) -> list[int]:
    """Return the dates that a change has added, opens later or closes earlier.

    From level 7, the close of such a day leaves the payments that were queued before the change.
    """
    previous = {day.date: day for day in before.days}
    return [
        day.date
        for day in after.days
        if (old := previous.get(day.date)) is None
        or day.open_ms > old.open_ms
        or day.close_ms < old.close_ms
    ]


def is_day_too_long(day: BusinessDay, time_ms: int) -> bool:
    """Return whether a day that is set at `time_ms` would stay open for longer than allowed."""
    return day.close_ms - max(day.open_ms, time_ms) > _OPEN_MS_MAX


def apply_day_extension(
    calendar: CalendarRecord, extension: ExtendDay, time_ms: int
) -> CalendarRecord | None:
    """Return the calendar after an `ExtendDay` at `time_ms`, or None if it conflicts with it.

    The day must not have closed, and no instant may move to an earlier time. The next day opens
    later if necessary, but still before its customer cut-off.
    """
    days = list(calendar.days)
    index = next((index for index, day in enumerate(days) if day.date == extension.date), None)
    if index is None or days[index].close_ms <= time_ms:
        return None
    old_day = days[index]
    new_day = BusinessDay(
        extension.date,
        old_day.open_ms,
        extension.customer_cutoff_ms,
        extension.interbank_cutoff_ms,
        extension.close_ms,
    )
    # An extension must not move any of the day's times earlier.
    if any(new < old for new, old in zip(astuple(new_day), astuple(old_day), strict=True)):
        return None
    days[index] = new_day
    if index + 1 < len(days):
        next_day = days[index + 1]
        days[index + 1] = replace(next_day, open_ms=max(next_day.open_ms, new_day.close_ms))
    if find_calendar_error(days[index : index + 2]):
        return None
    return replace(calendar, days=tuple(days))
