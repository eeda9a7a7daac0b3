"""Pure functions that format amounts, times and accounts consistently on all pages.

Amounts have thousands separators and all of the asset's decimal places. Times are in the network's
time zone.
"""

import re
from collections.abc import Iterable, Mapping
from dataclasses import dataclass
from datetime import UTC, date, datetime, time, timedelta
from typing import Final
from zoneinfo import ZoneInfo

from tallystick.common.time_units import HOUR_MS
from tallystick.network.proofs.uetr_ids import parse_uetr_id
from tallystick.services.database.queries.rejection_advice import format_money

_YEAR_MAX: Final = 9998
_GERMAN: Final = re.compile(r"(\d{1,2})\.\s?(\d{1,2})\.\s?(\d{4})", re.ASCII)
"""Matches a date in the day.month.year format that is common in Europe."""


def format_signed_amount(minor: int, exponent: int) -> str:
    """Format a balance change, with a plus sign if it is positive."""
    return f"{'+' if minor > 0 else ''}{format_money(minor, exponent)}"


def group_thousands(amount: str) -> str:
    """Add thousands separators to a plain decimal amount, as in `750,000.00`."""
    whole, point, fraction = amount.partition(".")
    return f"{int(whole):,}{point}{fraction}" if whole.isdecimal() else amount


def extract_uetr(id_: bytes) -> str | None:
    """Return the UETR from which an id was derived, for any message type and attempt."""
    parsed = parse_uetr_id(id_)
    return None if parsed is None else parsed.uetr


def format_count(number: int) -> str:
    """Format an integer with thousands separators, as in `48,210`."""
    return f"{number:,}"


def abbreviate_id(account: bytes) -> str:
    """Abbreviate an account or payment id to its first six and last four hex digits."""
    text = account.hex()
    return f"{text[:6]}…{text[-4:]}"


def format_elapsed(ms: int) -> str:
    """Format a duration using at most its two largest units: `0.4 s`, `3 min 20 s`, `2 h 5 min`,
    `3 days`.
    """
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


def format_percent(part: int, whole: int) -> str:
    """Format `part` as a percentage of `whole`, as in `12.5 %`. Return "" if `whole` is not
    positive.
    """
    if whole <= 0:
        return ""
    tenths = (1000 * part + whole // 2) // whole
    return f"{tenths // 10}.{tenths % 10} %"


def format_ratio(part: int, whole: int) -> str:
    """Format `part / whole` as a value from 0 to 1 for a `<meter>` element."""
    return f"{min(part, whole) / whole:.3f}" if whole > 0 else "1"


def format_period_name(text: str) -> str:
    """Format a month such as `2026-12` as `December 2026`. Return a year unchanged."""
    return f"{date.fromisoformat(text + '-01'):%B %Y}" if len(text) == 7 else text


KINDS: Final[Mapping[int, str]] = {
    1: "Account opened",
    2: "Issuance",
    3: "Payment",
    4: "Validator set changed",
    5: "Spare validator activated",
    6: "Account keys replaced",
    7: "Protocol upgrade",
    8: "Limits or roles changed",
    9: "Payment",
    10: "Review decision",
    11: "Attestation",
    12: "Reviewers appointed",
    14: "Limit rows or roles changed",
    15: "Accounts linked to a customer",
    16: "Restriction changed",
    17: "Seizure",
    18: "Payment",
    19: "Decision on a pending payment",
    20: "Redemption",
    21: "Queue reordered",
    22: "Business calendar set",
    23: "Business day extended",
    24: "Account seed replaced",
    25: "Signing limits set",
    26: "Member bank changed",
    27: "Issuer or supply cap changed",
    28: "Limit on validator set changes lifted",
    29: "Keys for signing limits named",
    30: "Account unlinked from its customer",
}
"""Display name of each transaction type."""


@dataclass(frozen=True, slots=True)
class Day:
    """A calendar day in the network's time zone, from `from_ms` (inclusive) to `to_ms`
    (exclusive).
    """

    date: date
    from_ms: int
    to_ms: int

    @property
    def previous_day(self) -> str:
        """The previous day in ISO format, for use in URLs."""
        return (self.date - timedelta(days=1)).isoformat()


def active_hours(times_ms: Iterable[int], day: Day) -> tuple[int, int]:
    """Return the range of whole hours within `day` that covers `times_ms`, or the whole day if none
    of them fall on it.
    """
    times = [time_ms for time_ms in times_ms if day.from_ms <= time_ms < day.to_ms]
    if not times:
        return day.from_ms, day.to_ms
    begin_ms = day.from_ms + (min(times) - day.from_ms) // HOUR_MS * HOUR_MS
    end_ms = day.from_ms + ((max(times) - day.from_ms) // HOUR_MS + 1) * HOUR_MS
    return begin_ms, min(end_ms, day.to_ms)


@dataclass(frozen=True, slots=True)
class Zone:
    """The network's time zone, which determines when each day starts."""

    info: ZoneInfo

    def to_local_time(self, ms: int) -> datetime:
        return (datetime(1970, 1, 1, tzinfo=UTC) + timedelta(milliseconds=ms)).astimezone(self.info)

    def day(self, date_: date) -> Day:
        """Return the `Day` for a date. It has 23 or 25 hours when daylight saving time starts or
        ends.
        """
        first = datetime.combine(date_, time(), self.info)
        after = datetime.combine(date_ + timedelta(days=1), time(), self.info)
        return Day(date_, _to_ms(first), _to_ms(after))

    def day_containing(self, ms: int) -> Day:
        return self.day(self.to_local_time(ms).date())

    def parse_day(self, text: str) -> Day | None:
        """Parse a date in the format `2026-12-23` or `23.12.2026`. Return None if it is invalid."""
        text = text.strip()
        dotted_match = _GERMAN.fullmatch(text)
        try:
            parsed = (
                date.fromisoformat(text)
                if dotted_match is None
                else date(*map(int, dotted_match.groups()[::-1]))
            )
        except ValueError:
            return None
        return self.day(parsed) if 1970 < parsed.year <= _YEAR_MAX else None

    def format_time(self, ms: int) -> str:
        """Format a time of day, as in `14:03:22`."""
        return self.to_local_time(ms).strftime("%H:%M:%S")

    def format_datetime(self, ms: int) -> str:
        """Format a date and time, as in `23 Dec 2026, 14:03:22`."""
        local_time = self.to_local_time(ms)
        return f"{local_time.day} {local_time:%b %Y, %H:%M:%S}"

    def name(self, ms: int) -> str:
        """Return the zone's name and its abbreviation at time `ms`, as in `Europe/Zurich (CET)`.
        Omit the abbreviation if it equals the name.
        """
        abbreviation = self.to_local_time(ms).tzname() or ""
        return (
            self.info.key
            if abbreviation in {"", self.info.key}
            else f"{self.info.key} ({abbreviation})"
        )


def format_long_date(date_: date) -> str:
    """Format a date in full, as in `Wednesday, 23 December 2026`."""
    return f"{date_:%A}, {date_.day} {date_:%B %Y}"


def _to_ms(timestamp: datetime) -> int:
    return int(timestamp.timestamp()) * 1000
