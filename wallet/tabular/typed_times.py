"""Parses dates, times of day and durations as users type them and spreadsheets display them.

Unlike `date_parser`, this module does not convert them to instants, so it needs no time zone.
"""

import re
import unicodedata
from datetime import date, timedelta
from decimal import Decimal
from typing import Final

from tallystick.network.wire.errors import Refused
from tallystick.network.wire.reason_codes import RejectReason
from tallystick.wallet.tabular.date_parser import with_year_first

MONTHS: Final = (
    "jan",
    "feb",
    "mar",
    "apr",
    "may",
    "jun",
    "jul",
    "aug",
    "sep",
    "oct",
    "nov",
    "dec",
)
_MONTH: Final = rf"(?:{'|'.join(MONTHS)})[a-z]*\.?"
_DAY: Final = r"\d{1,2}(?:st|nd|rd|th|\.)?"

DATE: Final = re.compile(
    rf"(?<![\d:])(?:\d{{4}}[-./]\d{{1,2}}[-./]\d{{1,2}}|\d{{1,2}}[-./]\d{{1,2}}[-./]\d{{2,4}}"
    rf"|{_DAY}[ -]?{_MONTH}[ ,-]*\d{{2,4}}|{_MONTH} ?{_DAY},? \d{{4}}|(?:19|20)\d{{6}})(?![\d:])",
    re.ASCII | re.IGNORECASE,
)
"""Matches text that is meant as a date, even if it is ambiguous or impossible."""

_TIME: Final = re.compile(
    r"(\d{1,2})(?:[:.h]?([0-5]\d)(?:[:.]?([0-5]\d)(?:[.,]\d+)?)?)? ?(?:([ap])\.? ?m\.?|h|uhr)?",
    re.ASCII,
)
_NAMED_TIMES: Final = {"noon": "12:00", "midday": "12:00"}
_DURATION: Final = re.compile(
    r"\+? ?(?:(\d{1,4}(?:[.,]\d{1,2})?) ?(?:h|hrs?|hours?))? ?(?:(\d{1,5}) ?(?:m|mins?|minutes?))?"
    r" ?(?:(\d{1,6}) ?(?:s|secs?|seconds?))?",
    re.ASCII,
)
_YEARS: Final = range(1970, 3000)


def date_in(text: str) -> date:
    """Parse a date such as 2027-03-31, 31.3.2027, 3/31/2027 or "Wed, March 31, 2027".

    Raises `Refused` if the text has no date, several dates, or an ambiguous one such as 03/04/2027.
    """
    found = DATE.findall(_plain(text))
    if len(found) != 1:
        raise _refused(f"{text!r} is not one date such as 2027-03-31")
    numbers = re.findall(r"\d+", found[0])
    if all(len(each) < 4 for each in numbers):
        raise _refused(f"{text!r} has a short year: write the date like 2027-03-31")
    if month := re.search("|".join(MONTHS), found[0]):
        iso = f"{numbers[1]}-{MONTHS.index(month[0]) + 1:02}-{int(numbers[0]):02}"
    else:
        iso = with_year_first("/".join(numbers) if len(numbers[0]) == 4 else found[0])
    try:
        day = date.fromisoformat(iso)
    except ValueError:
        day = date.min
    if day.year not in _YEARS:
        raise _refused(f"there is no date {text!r}")
    return day


def time_of_day(text: str) -> timedelta:
    """Parse a time such as 07:00, 7.30, 17h30, 1730 or "5:30 pm", and return it as the wall-clock
    time since midnight. 24:00 is the end of the day. Raises `Refused` if the text is not a time.
    """
    plain = _plain(text)
    if found := _TIME.fullmatch(_NAMED_TIMES.get(plain, plain)):
        hours, minutes, seconds = (int(each or 0) for each in found.groups()[:3])
        is_valid = found[4] is None or 1 <= hours <= 12
        if found[4]:
            hours = hours % 12 + 12 * (found[4] == "p")
        offset = timedelta(hours=hours, minutes=minutes, seconds=seconds)
        if is_valid and offset <= timedelta(days=1):
            return offset
    raise _refused(f"{text!r} is not a time of day such as 07:00, 5:30 pm or 24:00")


def duration_in(text: str) -> timedelta | None:
    """Parse a duration such as 90m, 1.5h or "1 hour 30 minutes". Return None for other text."""
    found = _DURATION.fullmatch(_plain(text))
    if found is None or not any(found.groups()):
        return None
    hours, minutes, seconds = (Decimal((each or "0").replace(",", ".")) for each in found.groups())
    return timedelta(seconds=int(hours * 3_600 + minutes * 60 + seconds))


def _plain(text: str) -> str:
    return " ".join(unicodedata.normalize("NFKC", text).casefold().split())


def _refused(detail: str) -> Refused:
    return Refused(RejectReason.BAD_FIELD, detail)
