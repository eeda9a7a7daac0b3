"""Amounts as people type them: `1,250.75`, `1.250,75`, `41,10 EUR`, `1'999.–`. What may mean two amounts is asked back where money leaves, and found
as both where somebody searches.

The rules are those of payment files (`wallet.tabular.amount_parser`).
"""

import re
from typing import Final
from unicodedata import decimal

from tallystick.network.wire.errors import Refused
from tallystick.network.wire.money import format_amount, parse_amount
from tallystick.network.wire.reason_codes import RejectReason
from tallystick.wallet.tabular.amount_parser import DecimalSign, plain_amount

_SIGNS: Final = "+-\N{MINUS SIGN} "
_DASH: Final = re.compile(r"([.,])[-\N{EN DASH}\N{EM DASH}]{1,2}(?!\d)")
"""`.–` in the place of cents, as Swiss bills have it."""
_UNDECIDED: Final = re.compile(r"\D*([1-9]\d{0,2})[.,](\d{3})\D*")
"""What stands before the last three digits may be a sign for thousands or for decimals."""
_SEPARATORS: Final = str.maketrans(
    {
        "\N{ARABIC DECIMAL SEPARATOR}": ".",
        "\N{ARABIC THOUSANDS SEPARATOR}": ",",
        "\N{FULLWIDTH FULL STOP}": ".",
        "\N{FULLWIDTH COMMA}": ",",
    }
)
_ONCE: Final = "typed"


def amounts_meant(text: str, asset: str, decimals: int) -> tuple[int, ...]:
    """Return each amount of an asset that a text may mean, in minor units, ascending; none if it is no amount, or names another currency."""
    bare = _DASH.sub("", _in_ascii(text).strip().lstrip(_SIGNS).upper())
    found = set()
    for mark in (".", ","):
        try:
            plain = plain_amount(bare, asset, decimals, DecimalSign(mark, 1, _ONCE))
            found.add(_minor(plain, decimals))
        except Refused:
            continue
    return tuple(sorted(found))


def _in_ascii(text: str) -> str:
    """Return the text with the digits and separators of Japanese, Arabic and other keyboards as the usual ones."""
    digits = (str(decimal(each)) if each.isdecimal() else each for each in text)
    return "".join(digits).translate(_SEPARATORS)


def _minor(plain: str, decimals: int) -> int:
    """Minor units of `1250.750`: zeros at either end change nothing."""
    whole, point, fraction = plain.partition(".")
    fraction = fraction[:decimals] + fraction[decimals:].rstrip("0")
    return parse_amount(
        f"{whole.lstrip('0') or '0'}{point and fraction and '.'}{fraction}", decimals
    )


def amount_typed(text: str, asset: str, decimals: int) -> str:
    """Return the one amount that somebody means to pay, as `1250.75`. `Refused(BAD_FIELD)` if it may be two, or none."""
    meant = [format_amount(minor, decimals) for minor in amounts_meant(text, asset, decimals)]
    if not meant or text.strip().startswith(tuple(_SIGNS)):
        sentence = (
            f"{text!r} is not an amount of {asset} such as {format_amount(125_075, decimals)}."
        )
        raise Refused(RejectReason.BAD_FIELD, sentence)
    undecided = _UNDECIDED.fullmatch(_in_ascii(text)) if decimals else None
    if undecided is not None:
        whole, fraction = undecided.groups()
        sentence = f"{text!r} may mean {whole}{fraction} or {whole}.{fraction}: write all decimals, such as {meant[-1]}."
        raise Refused(RejectReason.BAD_FIELD, sentence)
    return meant[-1]
