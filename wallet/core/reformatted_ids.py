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

PADDED_WIDTH_MAX: Final = 20
"""Maximum length in digits to which leading zeros are restored."""

DAYS_MAX: Final = 31
"""Maximum number of days in a month."""

_DECIMAL: Final = re.compile(r"[0-9]+\.[0-9]+")
_PART: Final = re.compile(r"[0-9]{1,4}|[A-Za-z]{3,}")
_DATE: Final = re.compile(rf"({_PART.pattern})([-/.:]({_PART.pattern})){{1,3}}")
_YEAR: Final = re.compile(r"[0-9]{4}")

_MONTHS: Final = (
    "jan ene gen",
    "feb fev",
    "mar mrt mrz",
    "apr abr avr",
    "may mai mag mei maj",
    "jun giu",
    "jul lug",
    "aug ago aou",
    "sep set",
    "oct okt out ott",
    "nov",
    "dec dez dic",
)
"""Prefixes of each month's name in English, Dutch, French, German, Italian, Portuguese, Spanish and
Swedish.
"""

_MONTH_NUMBERS: Final = {
    name: n for n, names in enumerate(_MONTHS, start=1) for name in names.split()
}


def is_reformatted(before: str, after: str) -> bool:
    """Return whether a spreadsheet, or retyping by hand, could have changed the id `before` into
    `after`.
    """
    if before == after:
        return False
    if before.casefold() == after.casefold():
        return True
    if before.isdigit() and after.isdigit():
        significant = before[:DIGITS_MAX]  # spreadsheets replace later digits with zeros
        return before.lstrip("0") == after.lstrip("0") or after == significant.ljust(
            len(before), "0"
        )
    if _DECIMAL.fullmatch(before):
        return after == before.strip("0").rstrip(".") or after == before.rstrip("0").rstrip(".")
    return _is_same_date(before, after)


def lookup_forms(id_text: str) -> frozenset[str]:
    """Return normalized forms of a payment id, for use as lookup keys.

    An id shares at least one key with each version that a spreadsheet could turn it into, so
    matches can be found without comparing every pair.
    """
    forms = {id_text.casefold()}
    if id_text.isdigit():
        forms.add(id_text.lstrip("0"))
        forms.add(id_text[:DIGITS_MAX])
    if _DECIMAL.fullmatch(id_text):
        forms |= {id_text.strip("0").rstrip("."), id_text.rstrip("0").rstrip(".")}
    values = sorted(map(_parse_date_part, _split_date_parts(id_text)))
    for parts in (values, *(values[:index] + values[index + 1 :] for index in range(len(values)))):
        if len(parts) >= 2:
            forms.add("/".join(map(str, parts)))
    return frozenset(forms)


def iter_former_spellings(id_text: str) -> Iterator[str]:
    """Yield the other ways in which a payment id may have been written when it was paid, such as
    0001 for 1, or 1 for 0001.

    Used when only the hash of an earlier payment's id is known.
    """
    spellings = [id_text.upper(), id_text.lower(), id_text.capitalize()]
    if id_text.isdigit():
        number = id_text.lstrip("0") or "0"
        spellings += (number.zfill(width) for width in range(len(number), PADDED_WIDTH_MAX + 1))
    elif _DECIMAL.fullmatch(id_text):
        whole, _, decimals = id_text.partition(".")
        significant = decimals.rstrip("0")
        spellings += (f"{whole}.{significant.ljust(width, '0')}".rstrip(".") for width in range(5))
    else:
        spellings += (
            spelling
            for spelling in _iter_date_spellings(id_text)
            if _is_same_date(id_text, spelling)
        )
    yield from (spelling for spelling in dict.fromkeys(spellings) if spelling != id_text)


def _iter_date_spellings(text: str) -> Iterator[str]:
    """Yield every date that the parts of `text` could represent, in the formats common in programs
    and spreadsheets.
    """
    values = list(map(_parse_date_part, _split_date_parts(text)))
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
    before_parts = _split_date_parts(before)
    after_parts = _split_date_parts(after)
    if min(len(before_parts), len(after_parts)) < 2 or _date_format_pattern(
        before
    ) == _date_format_pattern(after):
        return False
    before_counts = Counter(map(_parse_date_part, before_parts))
    after_counts = Counter(map(_parse_date_part, after_parts))
    extra_values = [
        *(before_counts - after_counts).elements(),
        *(after_counts - before_counts).elements(),
    ]
    if not extra_values:
        return True
    longer = before_parts if len(before_parts) > len(after_parts) else after_parts
    if len(extra_values) > 1 or len(before_parts) == len(after_parts):
        return False
    years = [_parse_date_part(part) for part in longer if _YEAR.fullmatch(part)]
    has_month_name = any(part.isalpha() for part in (*before_parts, *after_parts))
    return (
        extra_values[0] in years
        or (extra_values == [1] and bool(years or has_month_name))
        or (extra_values == [0] and ":" in before)
    )


def _split_date_parts(text: str) -> list[str]:
    """Split a date or time into its parts. Return an empty list if `text` is neither."""
    parts = _PART.findall(text) if _DATE.fullmatch(text) else []
    return (
        parts if all(part.isdigit() or part[:3].lower() in _MONTH_NUMBERS for part in parts) else []
    )


def _parse_date_part(part: str) -> int:
    """Convert a date part to a number, dropping the century from years and resolving month
    names.
    """
    return int(part) % 100 if part.isdigit() else _MONTH_NUMBERS[part[:3].lower()]


def _date_format_pattern(text: str) -> str:
    """Return the format pattern of a date text. Different dates in the same format have the same
    pattern.
    """
    return re.sub(r"[A-Za-z]+", "a", re.sub(r"[0-9]{1,3}", "9", _YEAR.sub("#", text)))
