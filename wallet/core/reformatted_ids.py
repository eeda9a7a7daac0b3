"""Detects payment ids that a spreadsheet may have reformatted, such as 0001 to 1, or 2026-12 to
Dec-26.

Spreadsheets convert such ids to numbers and dates. The ledger treats a changed id as a new payment
and would pay it again. Sequential ids (1.9 and 1.10, or 2026-01-02 and 2026-02-01) are treated as
distinct. The caller compares the other payment details.
"""

import re
from collections import Counter
from collections.abc import Iterator
from itertools import permutations
from typing import Final

from tallystick.wallet.tabular.number_formats import DIGITS_MAX

PADDED_TO_MAX: Final = 20
"""Maximum length in digits to which leading zeros are restored."""

DAYS_MAX: Final = 31
"""Maximum number of days in a month."""

_DECIMAL: Final = re.compile(r"[0-9]+\.[0-9]+")
_PART: Final = re.compile(r"[0-9]{1,4}|[A-Za-z]{3,}")
_DATE: Final = re.compile(rf"({_PART.pattern})([-/.:]({_PART.pattern})){{1,3}}")
_YEAR: Final = re.compile(r"[0-9]{4}")

_MONTHS: Final = (
    "jan ene gen", "feb fev", "mar mrt mrz", "apr abr avr", "may mai mag mei maj", "jun giu", "jul lug", "aug ago aou", "sep set",
    "oct okt out ott", "nov", "dec dez dic",
)  # fmt: skip
"""Prefixes of each month's name in English, Dutch, French, German, Italian, Portuguese, Spanish and
Swedish.
"""

_MONTH: Final = {name: n for n, names in enumerate(_MONTHS, start=1) for name in names.split()}


def is_respelled(before: str, after: str) -> bool:
    """Return whether a spreadsheet, or retyping by hand, could have changed the id `before` into
    `after`.
    """
    if before == after:
        return False
    if before.casefold() == after.casefold():
        return True
    if before.isdigit() and after.isdigit():
        kept = before[:DIGITS_MAX]  # spreadsheets replace later digits with zeros
        return before.lstrip("0") == after.lstrip("0") or after == kept.ljust(len(before), "0")
    if _DECIMAL.fullmatch(before):
        return after == before.strip("0").rstrip(".") or after == before.rstrip("0").rstrip(".")
    return _is_same_date(before, after)


def marks_of(id_text: str) -> frozenset[str]:
    """Return normalized forms of a payment id, for use as lookup keys.

    An id shares at least one key with each version that a spreadsheet could turn it into, so
    matches can be found without comparing every pair.
    """
    marks = {id_text.casefold()}
    if id_text.isdigit():
        marks.add(id_text.lstrip("0"))
        marks.add(id_text[:DIGITS_MAX])
    if _DECIMAL.fullmatch(id_text):
        marks |= {id_text.strip("0").rstrip("."), id_text.rstrip("0").rstrip(".")}
    values = sorted(map(_value, _parts(id_text)))
    for parts in (values, *(values[:n] + values[n + 1 :] for n in range(len(values)))):
        if len(parts) >= 2:
            marks.add("/".join(map(str, parts)))
    return frozenset(marks)


def former_spellings(id_text: str) -> Iterator[str]:
    """Yield the other ways in which a payment id may have been written when it was paid, such as
    0001 for 1, or 1 for 0001.

    Used when only the hash of an earlier payment's id is known.
    """
    spellings = [id_text.upper(), id_text.lower(), id_text.capitalize()]
    if id_text.isdigit():
        number = id_text.lstrip("0") or "0"
        spellings += (number.zfill(width) for width in range(len(number), PADDED_TO_MAX + 1))
    elif _DECIMAL.fullmatch(id_text):
        whole, _, decimals = id_text.partition(".")
        kept = decimals.rstrip("0")
        spellings += (f"{whole}.{kept.ljust(width, '0')}".rstrip(".") for width in range(5))
    else:
        spellings += (each for each in _dates(id_text) if _is_same_date(id_text, each))
    yield from (each for each in dict.fromkeys(spellings) if each != id_text)


def _dates(text: str) -> Iterator[str]:
    """Yield every date that the parts of `text` could represent, in the formats common in programs
    and spreadsheets.
    """
    values = list(map(_value, _parts(text)))
    if len(values) not in (2, 3):
        return
    for year, month, *days in permutations(values):
        day = days[0] if days else 1
        if not (1 <= month <= len(_MONTHS) and 1 <= day <= DAYS_MAX):
            continue
        yield f"20{year:02}-{month:02}-{day:02}"
        yield f"{day:02}.{month:02}.20{year:02}"
        yield f"{day:02}/{month:02}/20{year:02}"
        yield f"{month}/{day}/20{year:02}"
        if day == 1:
            yield f"20{year:02}-{month:02}"
            yield f"{_MONTHS[month - 1][:3].capitalize()}-{year:02}"


def _is_same_date(before: str, after: str) -> bool:
    """Return whether two texts are the same date in different formats. A spreadsheet may add the
    year, the first day of the month, or seconds.
    """
    ours, theirs = _parts(before), _parts(after)
    if min(len(ours), len(theirs)) < 2 or _shape(before) == _shape(after):
        return False
    one, other = Counter(map(_value, ours)), Counter(map(_value, theirs))
    added = [*(one - other).elements(), *(other - one).elements()]
    if not added:
        return True
    longer = ours if len(ours) > len(theirs) else theirs
    if len(added) > 1 or len(ours) == len(theirs):
        return False
    years = [_value(part) for part in longer if _YEAR.fullmatch(part)]
    names = any(part.isalpha() for part in (*ours, *theirs))
    return (
        added[0] in years
        or (added == [1] and bool(years or names))
        or (added == [0] and ":" in before)
    )


def _parts(text: str) -> list[str]:
    """Split a date or time into its parts. Return an empty list if `text` is neither."""
    parts = _PART.findall(text) if _DATE.fullmatch(text) else []
    return parts if all(part.isdigit() or part[:3].lower() in _MONTH for part in parts) else []


def _value(part: str) -> int:
    """Convert a date part to a number, dropping the century from years and resolving month
    names.
    """
    return int(part) % 100 if part.isdigit() else _MONTH[part[:3].lower()]


def _shape(text: str) -> str:
    """Return the format pattern of a date text. Different dates in the same format have the same
    pattern.
    """
    return re.sub(r"[A-Za-z]+", "a", re.sub(r"[0-9]{1,3}", "9", _YEAR.sub("#", text)))
