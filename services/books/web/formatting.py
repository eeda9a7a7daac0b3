"""Writes amounts, times and accounts for people: pure functions, used as filters in the templates.

Decided here: the one spelling of each on all pages. An amount has separators and all of its asset's decimals, a time stands in the
network's own zone.
"""

import re
from collections.abc import Iterable, Mapping
from dataclasses import dataclass
from datetime import UTC, date, datetime, time, timedelta
from typing import Final
from zoneinfo import ZoneInfo

from tallystick.services.books.queries.rejection_advice import money

HOUR_MS: Final = 3_600_000
DAY_MS: Final = 24 * HOUR_MS
_YEAR_MAX: Final = 9998
_GERMAN: Final = re.compile(r"(\d{1,2})\.\s?(\d{1,2})\.\s?(\d{4})", re.ASCII)
"""A day as much of Europe writes it."""


def moved(minor: int, exponent: int) -> str:
    """The same with a plus sign in front of what came in."""
    return f"{'+' if minor > 0 else ''}{money(minor, exponent)}"


def count(number: int) -> str:
    """`48,210`."""
    return f"{number:,}"


def short(account: bytes) -> str:
    """The two ends of an account's or payment's id, which tell it from its neighbours."""
    text = account.hex()
    return f"{text[:6]}…{text[-4:]}"


def lasted(ms: int) -> str:
    """How long, in the two largest units that count: `0.4 s`, `3 min 20 s`, `2 h 5 min`, `3 days`."""
    if ms < 10_000:
        return f"{max(0, ms) / 1000:.1f} s"
    seconds = ms // 1000
    if seconds < 60:
        return f"{seconds} s"
    minutes, seconds = divmod(seconds, 60)
    if minutes < 60:
        return f"{minutes} min {seconds} s" if seconds else f"{minutes} min"
    hours, minutes = divmod(minutes, 60)
    if hours < 48:
        return f"{hours} h {minutes} min" if minutes else f"{hours} h"
    return f"{hours // 24} days"


def percent(part: int, whole: int) -> str:
    """`12.5 %`; nothing where there is no whole."""
    if whole <= 0:
        return ""
    tenths = (1000 * part + whole // 2) // whole
    return f"{tenths // 10}.{tenths % 10} %"


def share(part: int, whole: int) -> str:
    """A part of a whole as a number from 0 to 1, for a meter."""
    return f"{min(part, whole) / whole:.3f}" if whole > 0 else "1"


def period_name(text: str) -> str:
    """`December 2026` of `2026-12`; a year as it is."""
    return f"{date.fromisoformat(text + '-01'):%B %Y}" if len(text) == 7 else text


KINDS: Final[Mapping[int, str]] = {
    1: "Account opened",
    2: "New money issued",
    3: "Payment",
    4: "Members changed",
    5: "Spare member took its place",
    6: "New keys for an account",
    7: "New level for the network",
    8: "New limits or roles",
    9: "Payment",
    10: "Decision about a payment",
    11: "Word of a service about a payment",
    12: "Who decides for a bank",
}
"""What a transaction of each kind did."""


@dataclass(frozen=True, slots=True)
class Day:
    """One day of the network's zone: block times from `from_ms` up to, not including, `to_ms`."""

    date: date
    from_ms: int
    to_ms: int

    @property
    def before(self) -> str:
        """The day before, as addresses have it."""
        return (self.date - timedelta(days=1)).isoformat()


def hours_of(times_ms: Iterable[int], day: Day) -> tuple[int, int]:
    """The whole hours of a day in which something happened, from the first to the last; the whole day if nothing did."""
    times = [each for each in times_ms if day.from_ms <= each < day.to_ms]
    if not times:
        return day.from_ms, day.to_ms
    begin_ms = day.from_ms + (min(times) - day.from_ms) // HOUR_MS * HOUR_MS
    end_ms = day.from_ms + ((max(times) - day.from_ms) // HOUR_MS + 1) * HOUR_MS
    return begin_ms, min(end_ms, day.to_ms)


@dataclass(frozen=True, slots=True)
class Zone:
    """The network's time zone, in which a day begins at midnight."""

    info: ZoneInfo

    def at(self, ms: int) -> datetime:
        """A block's time as people there read it."""
        return (datetime(1970, 1, 1, tzinfo=UTC) + timedelta(milliseconds=ms)).astimezone(self.info)

    def day(self, date_: date) -> Day:
        """The day of a date; it has 23 or 25 hours where clocks change."""
        first = datetime.combine(date_, time(), self.info)
        after = datetime.combine(date_ + timedelta(days=1), time(), self.info)
        return Day(date_, _ms(first), _ms(after))

    def day_of(self, ms: int) -> Day:
        """The day in which a time lies."""
        return self.day(self.at(ms).date())

    def day_from(self, text: str) -> Day | None:
        """The day that somebody typed or chose as `2026-12-23` or `23.12.2026`; None if it is no date."""
        text = text.strip()
        german = _GERMAN.fullmatch(text)
        try:
            found = (
                date.fromisoformat(text)
                if german is None
                else date(*map(int, german.groups()[::-1]))
            )
        except ValueError:
            return None
        return self.day(found) if 1970 < found.year <= _YEAR_MAX else None

    def clock(self, ms: int) -> str:
        """`14:03:22`."""
        return self.at(ms).strftime("%H:%M:%S")

    def when(self, ms: int) -> str:
        """`23 Dec 2026, 14:03:22`."""
        moment = self.at(ms)
        return f"{moment.day} {moment:%b %Y, %H:%M:%S}"

    def name(self, ms: int) -> str:
        """`Europe/Zurich (CET)`, as at that time of the year; `UTC` once where both are the same."""
        short_ = self.at(ms).tzname() or ""
        return self.info.key if short_ in {"", self.info.key} else f"{self.info.key} ({short_})"


def on_day(date_: date) -> str:
    """`Wednesday, 23 December 2026`."""
    return f"{date_:%A}, {date_.day} {date_:%B %Y}"


def _ms(moment: datetime) -> int:
    return int(moment.timestamp()) * 1000
