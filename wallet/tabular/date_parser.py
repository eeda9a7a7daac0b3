"""Parses dates and times in the formats that users and spreadsheets commonly produce.

A date without a time means the end of that day. Ambiguous dates such as 03/04 are rejected. The
caller supplies the local time zone.
"""

import re
from collections.abc import Callable
from datetime import UTC, date, datetime, time, timedelta
from typing import Final, TypeAlias

from tallystick.network.wire import bounds
from tallystick.network.wire.errors import Refused, bad_field_error
from tallystick.network.wire.reason_codes import RejectReason
from tallystick.wallet.tabular.clock_times import parse_zoned_time

Localizer: TypeAlias = Callable[[datetime], datetime]
"""A function that adds the caller's local UTC offset to a naive datetime."""

_EPOCH: Final = datetime(1970, 1, 1, tzinfo=UTC)
_DATE_END: Final = re.compile(r"[\s,Tt_]+")
_DAY: Final = re.compile(r"([0-9]{1,2})([./-])([0-9]{1,2})\2([0-9]{4})")
_YEAR_FIRST: Final = re.compile(r"([0-9]{4})([./])([0-9]{1,2})\2([0-9]{1,2})\.?")
_UNLIKELY_MS_RANGE: Final = range(36_526, 2_600_000_000)
"""Numbers that are probably not Unix milliseconds, but a spreadsheet serial date (from 2000 on), a
date such as 20270331, or Unix seconds.
"""
_END_OF_DAY: Final = time(23, 59, 59, 999_000)


def parse_timestamp_ms(text: str, localize: Localizer | None = None) -> int:
    """Parse a date, a time or a Unix timestamp in milliseconds, and return Unix milliseconds.

    Accepts forms such as 2027-03-31, 31.03.2027 16:00 and 2027-03-31T16:00:00+01:00. Raises
    `Refused` if the text is invalid or ambiguous.
    """
    if text.isascii() and text.isdigit():
        time_ms = int(text)
        if time_ms in _UNLIKELY_MS_RANGE:
            raise bad_field_error(
                f"{text!r} would be read as milliseconds, a time in January 1970: if it is a "
                "date, write it like 2027-03-31"
            )
    else:
        moment = parse_datetime(text)
        if moment.tzinfo is None:
            if localize is None:
                raise bad_field_error(f"{text!r} has no UTC offset: add one, such as Z or +01:00")
            moment = localize(moment)
        time_ms = (moment - _EPOCH) // timedelta(milliseconds=1)
    if not 1 <= time_ms <= bounds.TIME_MS_MAX:
        raise bad_field_error(f"{text!r} is out of range")
    return time_ms


def parse_datetime(text: str, default_time: time = _END_OF_DAY) -> datetime:
    """Parse a numeric date and a time of day. The result is naive if the text has no UTC offset.

    Raises `Refused` if the text is invalid or ambiguous.
    """
    # `datetime.fromisoformat` would read 16.30 as 16:00:00.3, and 2027-03-31+01:00 as one o'clock.
    day_text, *time_parts = _DATE_END.split(text.strip(), maxsplit=1)
    iso_date = normalize_date(day_text)
    try:
        day = date.fromisoformat(iso_date)
        if not time_parts:
            return datetime.combine(day, default_time)
        time_of_day, zone = parse_zoned_time(time_parts[0])
        return datetime.combine(day, time(), zone) + time_of_day
    except (ValueError, OverflowError, Refused):
        raise bad_field_error(f"{text!r} is not a time such as 2027-03-31T16:00:00Z") from None


def normalize_date(text: str) -> str:
    """Convert a date such as 31.3.2027 to ISO format (2027-03-31), and return other text unchanged.

    A date written with slashes or dashes may have the month first, so it is refused if it is
    ambiguous.
    """
    if match := _YEAR_FIRST.fullmatch(text):  # as in East Asia and Hungary
        return f"{match[1]}-{int(match[3]):02}-{int(match[4]):02}"
    match = _DAY.fullmatch(text)
    if match is None:
        return text
    day_text, separator, month_text, year = match.group(1, 2, 3, 4)
    day = int(day_text)
    month = int(month_text)
    if separator != ".":  # with other separators, the month may come first
        if day != month and day <= 12 and month <= 12:
            readings = f"{year}-{month:02}-{day:02} or {year}-{day:02}-{month:02}"
            detail = f"{text!r} may be {readings}: write it in one of these forms"
            raise Refused(RejectReason.BAD_FIELD, detail, ambiguous=True)
        if month > 12:
            day, month = month, day
    return f"{year}-{month:02}-{day:02}"
