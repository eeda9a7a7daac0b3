"""Parses a party's details, customer number and holding dates as users enter them.

A wrong value could hide a true sanctions match or join two customers, so nothing ambiguous is
guessed.
"""

import re
from collections.abc import Callable, Mapping
from contextlib import suppress
from datetime import date
from typing import Final

from tallystick.network.country_names import find_country_code
from tallystick.network.month_names import MONTH_NUMBERS

PERSON: Final = "person"
ORGANIZATION: Final = "organization"
BIRTH_YEARS: Final = range(1900, 2100)
CUSTOMER_NUMBER_MAX: Final = 35
"""Maximum length of a customer number, in characters, as in ISO 20022."""

_TYPES: Final = {
    **dict.fromkeys((PERSON, "individual", "natural person"), PERSON),
    **dict.fromkeys(
        (ORGANIZATION, "organisation", "company", "business", "entity", "legal entity"),
        ORGANIZATION,
    ),
}
_YEAR_FIRST: Final = re.compile(r"(\d{4})([-/.]?)(\d\d?)\2(\d\d?)(?:[ T]00:00(?::00)?)?", re.ASCII)
_YEAR_LAST: Final = re.compile(r"(\d\d?)([-/.]) ?(\d\d?)\2 ?(\d{4})", re.ASCII)
_MONTH_NAME: Final = r"(?P<month>[^\W\d_]+)\.?"
_DAY: Final = r"(?P<day>[0-9]{1,2})\.?"
_YEAR: Final = r"(?P<year>[0-9]{4})"
_DAY_BEFORE_NAME: Final = re.compile(rf"{_DAY}(?: de |[-/ ])?{_MONTH_NAME}(?: de |[-/ ])?{_YEAR}")
_DAY_AFTER_NAME: Final = re.compile(rf"{_MONTH_NAME} {_DAY},? {_YEAR}")
_SHORT_YEAR: Final = re.compile(r"\d\d?[-/. ]+\w+[-/. ]+\d\d")
_MONTHS: Final = 12
_PLACEHOLDER: Final = re.compile(
    r"[0\W_]*|#?n[./]?[av]\.?|null|none|nan|unknown|\\n", re.IGNORECASE
)
"""What exports write for a missing value."""
_TIME_OF_DAY: Final = re.compile(r"[ T]\d\d?:\d\d[\d:.]*(?: ?[AP]M|Z| ?[+-][\d:]+)?$")


def parse_party_type(text: str) -> str:
    """Return `person` or `organization`. Raise `ValueError` for any other type."""
    if party_type := _TYPES.get(" ".join(text.casefold().split())):
        return party_type
    raise ValueError(f"must be {PERSON} or {ORGANIZATION}")


def parse_birth_date(text: str) -> str:
    """Return a date as `1961-03-02`, or a year as `1961`. Raise `ValueError` if it is neither."""
    if re.fullmatch(r"\d{4}", text, re.ASCII) and int(text) in BIRTH_YEARS:
        return text
    if (day := _parse_date(text)) and day.year in BIRTH_YEARS:
        return day.isoformat()
    raise ValueError("must be a date such as 1961-03-02, or a year")


def parse_holding_date(text: str) -> str:
    """Return a date as `2024-03-31`, or "" for a placeholder. Raise `ValueError` otherwise."""
    if _PLACEHOLDER.fullmatch(text):
        return ""
    if day := _parse_date(_TIME_OF_DAY.sub("", text)):
        # Databases write 1900-01-01 or 9999-12-31 for "no date".
        return day.isoformat() if day.year in BIRTH_YEARS[1:] else ""
    raise ValueError("must be a date such as 2024-03-31")


def parse_customer_number(text: str) -> str:
    """Return a customer number, or "" for a placeholder. Raise `ValueError` if it is invalid."""
    if _PLACEHOLDER.fullmatch(text):
        return ""
    number = re.sub(r"^(\d+)[.,]0$", r"\1", text)  # exported as a floating-point number
    if re.search(r"[,;|&+\n]| / ", number):
        raise ValueError("must be one number; write a row for each holder of a joint account")
    if len(number) > CUSTOMER_NUMBER_MAX or not re.fullmatch(r"[\w ./:-]+", number):
        raise ValueError(f"must be at most {CUSTOMER_NUMBER_MAX} letters, digits and separators")
    return number


def _parse_date(text: str) -> date | None:
    """Return a date, or None if the text is not one. Raise `ValueError` if it is ambiguous.

    A date with the year last is accepted if it names the month, if it has dots, which put the day
    first, or if only one order of day and month is possible.
    """
    year = month = day = 0
    if parts := _YEAR_FIRST.fullmatch(text):
        year, month, day = map(int, parts.group(1, 3, 4))
    elif parts := _YEAR_LAST.fullmatch(text):
        day, month, year = map(int, parts.group(1, 3, 4))
        may_be_month_first = parts[2] != "."  # dates with dots always start with the day
        if may_be_month_first and day != month and max(day, month) <= _MONTHS:
            raise ValueError("could have the day or the month first; write it as YYYY-MM-DD")
        if may_be_month_first and month > _MONTHS:
            day, month = month, day
    elif parts := _DAY_BEFORE_NAME.fullmatch(text) or _DAY_AFTER_NAME.fullmatch(text):
        year, day = int(parts["year"]), int(parts["day"])
        month = MONTH_NUMBERS.get(parts["month"].lower(), 0)
    elif _SHORT_YEAR.fullmatch(text):
        raise ValueError("has a year of two digits; write it as YYYY-MM-DD")
    with suppress(ValueError):
        return date(year, month, day)
    return None


def parse_country(text: str) -> str:
    """Return the ISO 3166 code of a country. Raise `ValueError` if it is unknown."""
    if code := find_country_code(text):
        return code
    raise ValueError("must be a country code such as DE, or the country's English name")


DETAIL_PARSERS: Final[Mapping[str, Callable[[str], str]]] = {
    "customer_type": parse_party_type,
    "birth_date": parse_birth_date,
    "country": parse_country,
}
"""The parser of each optional field of a directory entry. None accepts an empty text."""
HOLDER_PARSERS: Final[Mapping[str, Callable[[str], str]]] = {
    "customer_number": parse_customer_number,
    "held_from": parse_holding_date,
    "held_until": parse_holding_date,
}
"""The parser of each field that says which of the bank's own customers holds an account."""
