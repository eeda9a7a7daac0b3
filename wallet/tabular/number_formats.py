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

BUILT_IN_FORMATS: Final = {
    0: GENERAL,
    1: "0",
    2: "0.00",
    3: "#,##0",
    4: "#,##0.00",
    9: "0%",
    10: "0.00%",
    11: "0.00E+00",
    12: "# ?/?",
    13: "# ??/??",
    37: "#,##0;(#,##0)",
    38: "#,##0;(#,##0)",
    39: "#,##0.00;(#,##0.00)",
    40: "#,##0.00;(#,##0.00)",
    41: "#,##0",
    42: "#,##0",
    43: "#,##0.00",
    44: "#,##0.00",
    48: "##0.0E+0",
    49: "@",
}
"""Built-in format codes by id (section 18.8.30).

Formats 5 to 8, 42 and 44 show the currency of the viewer's locale, so their symbol is omitted here.
"""
BUILT_IN_FORMATS.update({5: "#,##0", 6: "#,##0", 7: "#,##0.00", 8: "#,##0.00"})

DATE_FORMAT_IDS: Final = frozenset((*range(14, 23), *range(27, 37), *range(45, 48), *range(50, 59)))
"""Ids of the built-in date and time formats."""

SPREADSHEET_CONTEXT: Final = Context(prec=DIGITS_MAX, rounding=ROUND_HALF_UP)
_WIDE_CONTEXT: Final = Context(prec=60, rounding=ROUND_HALF_UP)

_TOKEN: Final = re.compile(
    r'"([^"]*)"?|\\(.)|_.|\*.|\[\$([^\]-]*)[^\]]*\]|\[([^\]]*)\]|(General|E[+-])|(.)',
    re.IGNORECASE | re.DOTALL,
)
"""Matches one token of a format code: quoted text, an escaped character, padding, a fill, a
currency, a condition or colour, a keyword, or any other character.
"""

_CONDITION: Final = re.compile(r"(<=|>=|<>|<|>|=)\s*(-?[0-9.]+)")
_ELAPSED: Final = re.compile(r"h+|m+|s+", re.IGNORECASE)
_PLACEHOLDERS: Final = re.compile(r"[#0?,]*(\.[#0?,]*)?")
_SEPARATORS: Final = " \u00a0\u202f'’"
"""Literal characters that can appear between digits without changing the number."""


@dataclass(frozen=True, slots=True)
class DisplayedNumber:
    """The displayed form of a numeric cell."""

    text: str
    """The displayed text, normalized to a decimal point and no thousands separators."""
    number: Decimal | None
    """The displayed value, or None if it is not a plain number."""
    adjacent_text: str = ""
    """Text displayed next to the digits, such as a currency symbol."""


@dataclass(frozen=True, slots=True)
class _Section:
    """One of the up to four sections of a format code: for positive numbers, negative numbers, zero
    and text.
    """

    prefix: str = ""
    suffix: str = ""
    placeholders: str = ""
    """The digit placeholders, including commas and the decimal point."""
    condition: tuple[str, Decimal] | None = None
    is_general: bool = False
    is_plain: bool = True
    """False for fractions, scientific notation, and digits interleaved with other text."""


def format_number(value: Decimal, code: str) -> DisplayedNumber:
    """Return how a cell with the format `code` displays `value`."""
    value = SPREADSHEET_CONTEXT.plus(value)
    section = _select_section(value, _parse_sections(code))
    if section is None:
        return DisplayedNumber("", None)
    if section.is_general:
        text, number = _format_general(value)
    elif not section.is_plain:
        return DisplayedNumber(f"{value:f} in the format {code}", None)
    elif not section.placeholders.strip(",."):
        return DisplayedNumber(section.prefix + section.suffix, None)
    else:
        number = _apply_placeholders(value, section)
        text = f"{number:f}"
    unit = " ".join(filter(None, (section.prefix.strip(), section.suffix.strip())))
    return DisplayedNumber(f"{section.prefix}{text}{section.suffix}".strip(), number, unit)


def is_date_format(code: str) -> bool:
    """Return whether a format code displays a date or time."""
    for _, _, _, bracket, keyword, char in _TOKEN.findall(code):
        if _ELAPSED.fullmatch(bracket) or (not keyword and char and char in "dmyhsDMYHS"):
            return True
    return False


def _format_general(value: Decimal) -> tuple[str, Decimal]:
    digits = max(value.adjusted(), 0) + 1
    if digits > GENERAL_WIDTH:
        number = Context(prec=6, rounding=ROUND_HALF_UP).plus(value)
        return f"{number:.5E}", number
    places = max(0, GENERAL_WIDTH - 1 - digits)
    number = round_to_places(value, places)
    text = f"{number:f}"
    return (text.rstrip("0").rstrip(".") if "." in text else text), number


def _apply_placeholders(value: Decimal, section: _Section) -> Decimal:
    whole, _, fraction = section.placeholders.partition(".")
    thousands = sum(len(part) - len(part.rstrip(",")) for part in (whole, fraction))
    percents = f"{section.prefix}{section.suffix}".count("%")
    scaled = value.scaleb(2 * percents - 3 * thousands, _WIDE_CONTEXT)
    return round_to_places(scaled, sum(char in "#0?" for char in fraction))


def round_to_places(value: Decimal, places: int) -> Decimal:
    """Round half up, as spreadsheets do."""
    return value.quantize(Decimal(1).scaleb(-places), context=_WIDE_CONTEXT)


def _select_section(value: Decimal, sections: tuple[_Section, ...]) -> _Section | None:
    """Return the format section that applies to `value`, or None if no condition matches (displayed
    as ####).
    """
    if any(section.condition for section in sections):
        matching = (
            section for section in sections[:3] if _matches_condition(value, section.condition)
        )
        return next(matching, None)
    if value < 0 and len(sections) > 1:
        return sections[1]
    return sections[2] if value == 0 and len(sections) > 2 else sections[0]


def _matches_condition(value: Decimal, condition: tuple[str, Decimal] | None) -> bool:
    if condition is None:
        return True
    comparison, limit = condition
    return {
        "<": value < limit,
        "<=": value <= limit,
        ">": value > limit,
        ">=": value >= limit,
        "=": value == limit,
        "<>": value != limit,
    }[comparison]


@lru_cache(maxsize=1_024)
def _parse_sections(code: str) -> tuple[_Section, ...]:
    return tuple(map(_parse_section, _split_sections(code)))


def _split_sections(code: str) -> Iterator[list[tuple[str, ...]]]:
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


def _parse_section(tokens: list[tuple[str, ...]]) -> _Section:
    """Split one section of a number format into its digit placeholders and the text around them."""
    prefix = suffix = placeholders = ""
    condition: tuple[str, Decimal] | None = None
    is_general = False
    is_plain = True
    for quoted, escaped, currency, bracket, keyword, char in tokens:
        if bracket:
            if match := _CONDITION.fullmatch(bracket):
                condition = match[1], Decimal(match[2])
        elif keyword.lower() == "general" or char == "@":
            is_general = True
        elif keyword or (char == "/" and placeholders):
            is_plain = False
        elif char in ("#", "0", "?", ".") or (char == "," and placeholders):
            if suffix.strip(_SEPARATORS):  # text between the digits
                is_plain = False
            placeholders += char
            suffix = ""
        else:
            literal = quoted or escaped or currency or char
            if placeholders or is_general:
                suffix += literal
            else:
                prefix += literal
    if not _PLACEHOLDERS.fullmatch(placeholders):
        is_plain = False
    return _Section(prefix, suffix, placeholders, condition, is_general, is_plain)
