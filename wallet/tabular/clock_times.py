"""Parses times of day, with or without a UTC offset, as users type them and spreadsheets display
them.
"""

import re
import unicodedata
from datetime import UTC, timedelta, timezone
from typing import Final

from tallystick.network.wire.errors import bad_field_error

_TIME: Final = re.compile(
    r"(?P<hours>\d{1,2})(?:(?:(?P<mark>[:.]?)| ?h ?)(?P<minutes>[0-5]\d)"
    r"(?:(?(mark)(?P=mark)|:)(?P<seconds>[0-5]\d)(?:[.,](?P<fraction>\d+))?)?)?"
    r" ?(?:(?P<half>[ap])\.? ?m\.?|h|hrs|uhr)?",
    re.ASCII,
)
"""Minutes and seconds need the same separator, so that the day fraction 0.3750 is not 00:37:50."""
_NAMED_TIMES: Final = {"noon": "12:00", "12 noon": "12:00", "midday": "12:00"}
_OFFSET: Final = re.compile(
    r"(?:z|utc|gmt|(?:(?:utc|gmt) ?)?([-+])(0?\d|1[0-4])(?::?([0-5]\d))?)$", re.ASCII
)
_DASHES: Final = str.maketrans(dict.fromkeys("‐‑‒–—−", "-"))


def parse_time_of_day(text: str) -> timedelta:
    """Parse a time such as 07:00, 7.30, 17h30, 1730 or "5:30 pm", and return it as the wall-clock
    time since midnight. 24:00 is the end of the day. Raises `Refused` if the text is not a time.
    """
    normalized = normalize_typed_text(text)
    if match := _TIME.fullmatch(_NAMED_TIMES.get(normalized, normalized)):
        hours = int(match["hours"] or 0)
        minutes = int(match["minutes"] or 0)
        seconds = int(match["seconds"] or 0)
        meridiem = match["half"]
        is_valid = meridiem is None or 1 <= hours <= 12
        if meridiem:
            hours %= 12
        if meridiem == "p":
            hours += 12
        fraction = match["fraction"] or ""
        micros = int(fraction[:6].ljust(6, "0"))
        elapsed = timedelta(hours=hours, minutes=minutes, seconds=seconds, microseconds=micros)
        if is_valid and elapsed <= timedelta(days=1):
            return elapsed
    detail = f"{text!r} is not a time of day such as 07:00, 5:30 pm or 24:00"
    raise bad_field_error(detail)


def parse_zoned_time(text: str) -> tuple[timedelta, timezone | None]:
    """Parse a time of day that may end in Z, UTC, +02:00 or GMT+2. Return the wall-clock time since
    midnight and the offset, if any. Raises `Refused` if the text is not a time.
    """
    normalized = normalize_typed_text(text)
    if (match := _OFFSET.search(normalized)) is None:
        return parse_time_of_day(text), None
    sign, hours, minutes = match.groups("")
    offset = timedelta(hours=int(hours or 0), minutes=int(minutes or 0))
    zone = timezone(-offset if sign == "-" else offset) if offset else UTC
    return parse_time_of_day(normalized[: match.start()]), zone


def normalize_typed_text(text: str) -> str:
    """Return text in lower case, with ordinary digits, hyphens and single spaces."""
    return " ".join(unicodedata.normalize("NFKC", text).translate(_DASHES).casefold().split())
