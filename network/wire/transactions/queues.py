"""The transaction types of protocol level 6: queue management and the business day."""

from collections.abc import Sequence
from datetime import date
from enum import IntEnum
from itertools import pairwise
from typing import Annotated, Final

from msgspec import Meta, Struct

from tallystick.common.time_units import DAY_MS
from tallystick.network.wire import bounds
from tallystick.network.wire.transactions.envelope import (
    NO_ACCOUNT,
    AssetCode,
    Bytes20,
    Bytes32,
    Envelope,
    PublicEnvelope,
    TimeMs,
    Witnesses,
)

BusinessDate = Annotated[int, Meta(ge=1970_01_01, le=9999_12_31)]
"""A date as the decimal number YYYYMMDD."""

_EPOCH: Final = date(1970, 1, 1)


class QueueAction(IntEnum):
    """What a `ManageQueue` does to a queued payment."""

    SET_PRIORITY = 1
    """Move it to the end of the payments that have `priority`, unless it already has it."""
    MOVE_TO_FRONT = 2
    """Move it ahead of the other payments with the same priority."""
    MOVE_TO_END = 3
    """Move it behind the other payments with the same priority."""


class ManageQueue(Envelope, frozen=True, tag=21):
    """A transaction that reorders a queued payment. `Resolve` cancels one.

    It is sent by the payer, or by the root account or a reviewer of the payer's bank.
    """

    payer: Bytes20
    payment_id: Bytes32
    payment: Bytes32
    """The digest of the queued instruction."""
    action: Annotated[int, Meta(ge=1, le=3)]
    """A `QueueAction` value."""
    priority: Annotated[int, Meta(ge=0, le=2)] = 0
    """The new `Priority` for SET_PRIORITY, and 0 otherwise."""
    witnesses: Witnesses = ()

    def find_field_error(self) -> str | None:
        if self.priority and self.action != QueueAction.SET_PRIORITY:
            return "priority must be 0 unless the action sets the priority"
        return None


class BusinessDay(Struct, array_like=True, frozen=True, forbid_unknown_fields=True, gc=False):
    """One business day of an asset.

    The fields give the start time of each phase of the day, as measured by block timestamps.
    """

    date: BusinessDate
    open_ms: TimeMs
    customer_cutoff_ms: TimeMs
    interbank_cutoff_ms: TimeMs
    close_ms: TimeMs


class SetCalendar(PublicEnvelope, frozen=True, tag=22):
    """A transaction that replaces the business days of an asset that have not opened yet.

    The sender must be the root account of the asset's issuer, or the network's governor.
    """

    asset: AssetCode
    days: Annotated[tuple[BusinessDay, ...], Meta(max_length=bounds.CALENDAR_DAYS_MAX)]
    """The days, in ascending order. If empty, the asset settles around the clock after the current
    day.
    """
    replaces: Bytes32
    """The digest of the current calendar (`business_calendar.calendar_digest`), or zeros."""
    witnesses: Witnesses = ()

    def find_field_error(self) -> str | None:
        return find_calendar_error(self.days)


class ExtendDay(PublicEnvelope, frozen=True, tag=23):
    """A transaction with which two operators postpone a day's cut-offs and closing time."""

    asset: AssetCode
    date: BusinessDate
    customer_cutoff_ms: TimeMs
    interbank_cutoff_ms: TimeMs
    close_ms: TimeMs
    cosigner: Bytes20 = NO_ACCOUNT
    """The second operator, who has endorsed this transaction. Not needed if two keys sign it."""
    witnesses: Witnesses = ()

    def find_field_error(self) -> str | None:
        return _find_closing_time_error(self)


def date_from_number(number: int) -> date:
    """Convert YYYYMMDD to a date, or raise `ValueError` if there is no such date."""
    return date(number // 10_000, number // 100 % 100, number % 100)


def date_to_number(day: date) -> int:
    """Convert a date to YYYYMMDD."""
    return day.year * 10_000 + day.month * 100 + day.day


def find_calendar_error(days: Sequence[BusinessDay]) -> str | None:
    """Return a message that names the first impossible day, or None if the calendar is valid."""
    for day in days:
        if error := _find_closing_time_error(day):
            return error
        if day.open_ms >= day.customer_cutoff_ms:
            business_date = date_from_number(day.date)
            return f"business day {business_date} must open before its customer cut-off"
    for previous_day, next_day in pairwise(days):
        previous_date = date_from_number(previous_day.date)
        next_date = date_from_number(next_day.date)
        if previous_date >= next_date:
            return (
                f"business day {next_date} follows {previous_date}; list each date once, in "
                "ascending order"
            )
        if next_day.open_ms < previous_day.close_ms:
            return f"business day {next_date} opens before {previous_date} has closed"
    return None


def _find_closing_time_error(day: BusinessDay | ExtendDay) -> str | None:
    try:
        business_date = date_from_number(day.date)
    except ValueError:
        return f"{day.date} is not a date in the form YYYYMMDD"
    if day.customer_cutoff_ms > day.interbank_cutoff_ms:
        return (
            f"the customer cut-off of {business_date} must not be later than its interbank cut-off"
        )
    if day.interbank_cutoff_ms > day.close_ms:
        return f"the interbank cut-off of {business_date} must not be later than its close"
    close_offset_days = day.close_ms // DAY_MS - (business_date - _EPOCH).days
    if abs(close_offset_days) > bounds.CLOSE_OFFSET_DAYS_MAX:
        return (
            f"business day {business_date} must close within {bounds.CLOSE_OFFSET_DAYS_MAX} days "
            "of that date; give instants in milliseconds since 1970 UTC"
        )
    return None
