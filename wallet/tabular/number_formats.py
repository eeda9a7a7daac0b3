"""Tells what people see of a number in a workbook's cell: its format may round it, count in thousands or show no number at all.

The codes are those of ECMA-376 part 1, section 18.8.31, with the grammar of [MS-XLS] 2.4.126. Only plain numbers are written out; for
fractions, powers of ten and the like the answer is that the cell shows no plain number. The packages that write out every code
compute with floats, which is not good enough for amounts.
"""

import re
from collections.abc import Iterator
from dataclasses import dataclass
from decimal import ROUND_HALF_UP, Context, Decimal
from functools import lru_cache
from typing import Final

DIGITS_MAX: Final = 15
"""Digits of a number that a spreadsheet keeps."""

GENERAL: Final = "General"
GENERAL_WIDTH: Final = 11
"""Characters that the format General shows at most, the point included; a longer number is rounded, or shown as a power of ten."""

BUILT_IN: Final = {
    0: GENERAL, 1: "0", 2: "0.00", 3: "#,##0", 4: "#,##0.00", 9: "0%", 10: "0.00%", 11: "0.00E+00", 12: "# ?/?", 13: "# ??/??",
    37: "#,##0;(#,##0)", 38: "#,##0;(#,##0)", 39: "#,##0.00;(#,##0.00)", 40: "#,##0.00;(#,##0.00)",
    41: "#,##0", 42: "#,##0", 43: "#,##0.00", 44: "#,##0.00", 48: "##0.0E+0", 49: "@",
}  # fmt: skip
"""The codes that a workbook names by number alone (section 18.8.30). 5 to 8, 42 and 44 add the currency of the country in which the file is
opened, so none is told."""
BUILT_IN.update({5: "#,##0", 6: "#,##0", 7: "#,##0.00", 8: "#,##0.00"})

DATES: Final = frozenset((*range(14, 23), *range(27, 37), *range(45, 48), *range(50, 59)))
"""Numbers of built-in formats that show a date or a time."""

_ROUNDED: Final = Context(prec=DIGITS_MAX, rounding=ROUND_HALF_UP)
_WIDE: Final = Context(prec=60, rounding=ROUND_HALF_UP)

_TOKEN: Final = re.compile(
    r'"([^"]*)"?|\\(.)|_.|\*.|\[\$([^\]-]*)[^\]]*\]|\[([^\]]*)\]|(General|E[+-])|(.)',
    re.IGNORECASE | re.DOTALL,
)
"""Quoted text, an escaped character, a blank of some width, a filling, a currency, a condition or colour, a word, anything else."""

_CONDITION: Final = re.compile(r"(<=|>=|<>|<|>|=)\s*(-?[0-9.]+)")
_ELAPSED: Final = re.compile(r"h+|m+|s+", re.IGNORECASE)
_PLACES: Final = re.compile(r"[#0?,]*(\.[#0?,]*)?")
_SEPARATORS: Final = " \u00a0\u202f'’"
"""Literal characters that may stand between digits without changing the number."""


@dataclass(frozen=True, slots=True)
class Shown:
    """What a cell shows of its number."""

    text: str
    """With a decimal point and without separators of thousands, whatever the country."""
    number: Decimal | None
    """What its digits say; None if they are no plain number."""
    beside: str = ""
    """What stands beside the digits, such as a currency."""


@dataclass(frozen=True, slots=True)
class _Section:
    """One of up to four parts of a code: for positive numbers, for negative ones, for zero, for texts."""

    before: str = ""
    after: str = ""
    places: str = ""
    """The digits' placeholders, with commas and the point."""
    condition: tuple[str, Decimal] | None = None
    is_general: bool = False
    is_plain: bool = True
    """False for fractions, powers of ten and digits with other text between them."""


def shown(value: Decimal, code: str) -> Shown:
    """Return what a cell with this format code shows of a number."""
    value = _ROUNDED.plus(value)
    section = _section_for(value, _sections(code))
    if section is None:
        return Shown("", None)
    if section.is_general:
        text, number = _general(value)
    elif not section.is_plain:
        return Shown(f"{value:f} in the format {code}", None)
    elif not section.places.strip(",."):
        return Shown(section.before + section.after, None)
    else:
        number = _in_places(value, section)
        text = f"{number:f}"
    beside = " ".join(filter(None, (section.before.strip(), section.after.strip())))
    return Shown(f"{section.before}{text}{section.after}".strip(), number, beside)


def is_date(code: str) -> bool:
    """Return whether a format code shows a date or a time."""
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
    """Return the section that is used for a number; None if no condition holds, which shows as ####."""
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
    """Yield each section's tokens, as the groups of `_TOKEN`."""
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
