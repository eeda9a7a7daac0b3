"""Computes how a workbook cell displays a number. A format can round it, scale it by thousands or
hide it.

Format codes follow ECMA-376 part 1, section 18.8.31, with the grammar of [MS-XLS] 2.4.126. Only
plain numbers are rendered; fractions, scientific notation and similar formats are reported as not
plain. Libraries that render every format use floats, which are not precise enough for amounts.
"""

import re
from collections.abc import Iterator
from dataclasses import dataclass
from decimal import ROUND_HALF_UP, Context, Decimal
from functools import lru_cache
from typing import Final

DIGITS_MAX: Final = 15
"""Number of significant digits that a spreadsheet stores."""

GENERAL: Final = "General"
GENERAL_WIDTH: Final = 11
"""Maximum width of the General format, including the decimal point. Longer numbers are rounded or
shown in scientific notation.
"""

BUILT_IN: Final = {
    0: GENERAL, 1: "0", 2: "0.00", 3: "#,##0", 4: "#,##0.00", 9: "0%", 10: "0.00%", 11: "0.00E+00", 12: "# ?/?", 13: "# ??/??",
    37: "#,##0;(#,##0)", 38: "#,##0;(#,##0)", 39: "#,##0.00;(#,##0.00)", 40: "#,##0.00;(#,##0.00)",
    41: "#,##0", 42: "#,##0", 43: "#,##0.00", 44: "#,##0.00", 48: "##0.0E+0", 49: "@",
}  # fmt: skip
"""Built-in format codes by id (section 18.8.30).

Formats 5 to 8, 42 and 44 show the currency of the viewer's locale, so their symbol is omitted here.
"""
BUILT_IN.update({5: "#,##0", 6: "#,##0", 7: "#,##0.00", 8: "#,##0.00"})

DATES: Final = frozenset((*range(14, 23), *range(27, 37), *range(45, 48), *range(50, 59)))
"""Ids of the built-in date and time formats."""

_ROUNDED: Final = Context(prec=DIGITS_MAX, rounding=ROUND_HALF_UP)
_WIDE: Final = Context(prec=60, rounding=ROUND_HALF_UP)

_TOKEN: Final = re.compile(
    r'"([^"]*)"?|\\(.)|_.|\*.|\[\$([^\]-]*)[^\]]*\]|\[([^\]]*)\]|(General|E[+-])|(.)',
    re.IGNORECASE | re.DOTALL,
)
"""Matches one token of a format code: quoted text, an escaped character, padding, a fill, a
currency, a condition or colour, a keyword, or any other character.
"""

_CONDITION: Final = re.compile(r"(<=|>=|<>|<|>|=)\s*(-?[0-9.]+)")
_ELAPSED: Final = re.compile(r"h+|m+|s+", re.IGNORECASE)
_PLACES: Final = re.compile(r"[#0?,]*(\.[#0?,]*)?")
_SEPARATORS: Final = " \u00a0\u202f'’"
"""Literal characters that can appear between digits without changing the number."""


@dataclass(frozen=True, slots=True)
class DisplayedNumber:
    """The displayed form of a numeric cell."""

    text: str
    """The displayed text, normalized to a decimal point and no thousands separators."""
    number: Decimal | None
    """The displayed value, or None if it is not a plain number."""
    beside: str = ""
    """Text displayed next to the digits, such as a currency symbol."""


@dataclass(frozen=True, slots=True)
class _Section:
    """One of the up to four sections of a format code: for positive numbers, negative numbers, zero
    and text.
    """

    before: str = ""
    after: str = ""
    places: str = ""
    """The digit placeholders, including commas and the decimal point."""
    condition: tuple[str, Decimal] | None = None
    is_general: bool = False
    is_plain: bool = True
    """False for fractions, scientific notation, and digits interleaved with other text."""


def shown(value: Decimal, code: str) -> DisplayedNumber:
    """Return how a cell with the format `code` displays `value`."""
    value = _ROUNDED.plus(value)
    section = _section_for(value, _sections(code))
    if section is None:
        return DisplayedNumber("", None)
    if section.is_general:
        text, number = _general(value)
    elif not section.is_plain:
        return DisplayedNumber(f"{value:f} in the format {code}", None)
    elif not section.places.strip(",."):
        return DisplayedNumber(section.before + section.after, None)
    else:
        number = _in_places(value, section)
        text = f"{number:f}"
    beside = " ".join(filter(None, (section.before.strip(), section.after.strip())))
    return DisplayedNumber(f"{section.before}{text}{section.after}".strip(), number, beside)


def is_date(code: str) -> bool:
    """Return whether a format code displays a date or time."""
    for _, _, _, bracket, word, other in _TOKEN.findall(code):
        if _ELAPSED.fullmatch(bracket) or (not word and other and other in "dmyhsDMYHS"):
            return True
    return False


def _general(value: Decimal) -> tuple[str, Decimal]:
    digits = max(value.adjusted(), 0) + 1
    if digits > GENERAL_WIDTH:
        number = Context(prec=6, rounding=ROUND_HALF_UP).plus(value)
        return f"{number:.5E}", number
    places = max(0, GENERAL_WIDTH - 1 - digits)
    number = _rounded(value, places)
    text = f"{number:f}"
    return (text.rstrip("0").rstrip(".") if "." in text else text), number


def _in_places(value: Decimal, section: _Section) -> Decimal:
    whole, _, fraction = section.places.partition(".")
    thousands = sum(len(part) - len(part.rstrip(",")) for part in (whole, fraction))
    percents = f"{section.before}{section.after}".count("%")
    scaled = value.scaleb(2 * percents - 3 * thousands, _WIDE)
    return _rounded(scaled, sum(each in "#0?" for each in fraction))


def _rounded(value: Decimal, places: int) -> Decimal:
    return value.quantize(Decimal(1).scaleb(-places), context=_WIDE)


def _section_for(value: Decimal, sections: tuple[_Section, ...]) -> _Section | None:
    """Return the format section that applies to `value`, or None if no condition matches (displayed
    as ####).
    """
    if any(each.condition for each in sections):
        holding = (each for each in sections[:3] if _holds(value, each.condition))
        return next(holding, None)
    if value < 0 and len(sections) > 1:
        return sections[1]
    return sections[2] if value == 0 and len(sections) > 2 else sections[0]


def _holds(value: Decimal, condition: tuple[str, Decimal] | None) -> bool:
    if condition is None:
        return True
    sign, limit = condition
    return {"<": value < limit, "<=": value <= limit, ">": value > limit, ">=": value >= limit,
            "=": value == limit, "<>": value != limit}[sign]  # fmt: skip


@lru_cache(maxsize=1_024)
def _sections(code: str) -> tuple[_Section, ...]:
    return tuple(map(_section, _split(code)))


def _split(code: str) -> Iterator[list[tuple[str, ...]]]:
    """Split a spreadsheet number format into its semicolon-separated sections, and yield the tokens
    of each.

    Each token is a tuple of the match groups of `_TOKEN`.
    """
    tokens: list[tuple[str, ...]] = []
    for groups in _TOKEN.findall(code):
        if groups[-1] == ";":
            yield tokens
            tokens = []
        else:
            tokens.append(groups)
    yield tokens


def _section(tokens: list[tuple[str, ...]]) -> _Section:
    before = after = between = places = ""
    condition: tuple[str, Decimal] | None = None
    is_general, is_plain = False, True
    for quoted, escaped, currency, bracket, word, other in tokens:
        if bracket:
            if found := _CONDITION.fullmatch(bracket):
                condition = found[1], Decimal(found[2])
        elif word.lower() == "general" or other == "@":
            is_general = True
        elif word or (other == "/" and places):
            is_plain = False
        elif other and (other in "#0?" or (other in ".," and places) or other == "."):
            is_plain = is_plain and not between.strip(_SEPARATORS)
            places, after, between = places + other, "", ""
        else:
            literal = quoted or escaped or currency or other
            if places or is_general:
                after, between = after + literal, between + literal
            else:
                before += literal
    if not _PLACES.fullmatch(places):
        is_plain = False
    return _Section(before, after, places, condition, is_general, is_plain)
