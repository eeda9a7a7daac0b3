"""Parses amounts that users type, such as `1,250.75`, `1.250,75`, `41,10 EUR` or `1'999.–`.

An ambiguous amount is an error in a payment form; in a search, both interpretations match. The
rules are the same as for payment files (`normalize_amount`).
"""

import re
from typing import Final
from unicodedata import decimal

from tallystick.network.wire.errors import Refused, bad_field_error
from tallystick.network.wire.money import format_amount, parse_amount
from tallystick.wallet.tabular.amount_parser import DecimalSeparator, normalize_amount

_SIGNS: Final = "+-\N{MINUS SIGN} "
_DASH: Final = re.compile(r"([.,])[-\N{EN DASH}\N{EM DASH}]{1,2}(?!\d)")
"""Matches `.–` in place of the cents, as on Swiss invoices."""
_AMBIGUOUS: Final = re.compile(r"\D*([1-9]\d{0,2})[.,](\d{3})\D*")
"""Matches an amount whose separator before the last three digits could mark thousands or
decimals.
"""
_SEPARATORS: Final = str.maketrans(
    {
        "\N{ARABIC DECIMAL SEPARATOR}": ".",
        "\N{ARABIC THOUSANDS SEPARATOR}": ",",
        "\N{FULLWIDTH FULL STOP}": ".",
        "\N{FULLWIDTH COMMA}": ",",
    }
)
_ONCE: Final = "typed"


def parse_possible_amounts(text: str, asset: str, decimals: int) -> tuple[int, ...]:
    """Return every amount that `text` could mean, in minor units and ascending order. The result is
    empty if the text is not an amount or names another currency.
    """
    unsigned_text = _to_ascii(text).strip().lstrip(_SIGNS)
    digits = _DASH.sub("", unsigned_text.upper())
    amounts = set()
    for decimal_mark in (".", ","):
        try:
            separator = DecimalSeparator(decimal_mark, 1, _ONCE)
            decimal_text = normalize_amount(digits, asset, decimals, separator)
            amounts.add(_parse_minor(decimal_text, decimals))
        except Refused:
            continue
    return tuple(sorted(amounts))


def _to_ascii(text: str) -> str:
    """Convert Japanese, Arabic and other non-ASCII digits and separators to ASCII."""
    digits = (str(decimal(char)) if char.isdecimal() else char for char in text)
    return "".join(digits).translate(_SEPARATORS)


def _parse_minor(decimal_text: str, decimals: int) -> int:
    """Convert a decimal such as `1250.750` to minor units, ignoring leading and trailing zeros."""
    whole, point, fraction = decimal_text.partition(".")
    fraction = fraction[:decimals] + fraction[decimals:].rstrip("0")
    return parse_amount(
        f"{whole.lstrip('0') or '0'}{point and fraction and '.'}{fraction}", decimals
    )


def normalize_typed_amount(text: str, asset: str, decimals: int) -> str:
    """Normalize a typed payment amount to the format `1250.75`. Raise `Refused(BAD_FIELD)` if it is
    invalid or ambiguous.
    """
    candidates = [
        format_amount(minor, decimals) for minor in parse_possible_amounts(text, asset, decimals)
    ]
    if not candidates or text.strip().startswith(tuple(_SIGNS)):
        message = (
            f"{text!r} is not a valid {asset} amount. Enter an amount such as "
            f"{format_amount(125_075, decimals)}."
        )
        raise bad_field_error(message)
    ambiguous_match = _AMBIGUOUS.fullmatch(_to_ascii(text)) if decimals else None
    if ambiguous_match is not None:
        whole, fraction = ambiguous_match.groups()
        message = (
            f"{text!r} could mean {whole}{fraction} or {whole}.{fraction}. Enter all decimal "
            f"places, such as {candidates[-1]}."
        )
        raise bad_field_error(message)
    return candidates[-1]
