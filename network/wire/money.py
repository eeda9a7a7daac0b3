"""Converts amounts between decimal text and integer minor units, without floating point.

Only one text format is accepted, and sums saturate instead of overflowing.
"""

from typing import Final

from tallystick.network.wire import bounds
from tallystick.network.wire.errors import Refused
from tallystick.network.wire.reason_codes import RejectReason

_DIGITS: Final = frozenset("0123456789")

_DECIMALS: Final = {
    code: places
    for places, codes in {
        0: "BIF CLP DJF GNF ISK JPY KMF KRW PYG RWF UGX UYI VND VUV XAF XOF XPF",
        3: "BHD IQD JOD KWD LYD OMR TND",
        4: "CLF UYW",
    }.items()
    for code in codes.split(" ")
}
"""The ISO 4217 currencies that do not have two decimal places."""


def asset_decimals(code: str) -> int:
    """Return the number of decimal places of an asset that was added after genesis.

    The value comes from ISO 4217 and defaults to two, so a receipt's amount can be formatted
    offline.
    """
    return _DECIMALS.get(code, 2)


def parse_amount(text: str, exponent: int, minimum_minor: int = 1) -> int:
    """Convert a decimal string such as "1250.75" to minor units.

    `exponent` is the asset's number of decimal places (0 to 6). The text must be ASCII digits,
    optionally followed by a point and up to `exponent` digits. Raises `Refused(BAD_FIELD)` for
    signs, exponents, spaces, separators, leading zeros, too many decimal places (amounts are never
    rounded), and values below `minimum_minor` or above AMOUNT_MINOR_MAX.
    """
    if len(text) > bounds.AMOUNT_TEXT_LENGTH_MAX:
        raise Refused(RejectReason.BAD_FIELD, "the amount is too long", length=len(text))
    whole, point, fraction = text.partition(".")
    if not whole or not _DIGITS.issuperset(whole + fraction) or (point and not fraction):
        raise Refused(
            RejectReason.BAD_FIELD, f"{text!r} is not an amount; use a format such as 1250.75"
        )
    if len(whole) > 1 and whole[0] == "0":
        raise Refused(RejectReason.BAD_FIELD, f"{text!r} must not have leading zeros")
    if len(fraction) > exponent:
        raise Refused(RejectReason.BAD_FIELD, f"{text!r} has more than {exponent} decimals")
    amount_minor = int(whole + fraction.ljust(exponent, "0"))
    if amount_minor < minimum_minor:
        raise Refused(
            RejectReason.BAD_FIELD,
            f"{text!r} is below the minimum of {format_amount(minimum_minor, exponent)}",
        )
    if amount_minor > bounds.AMOUNT_MINOR_MAX:
        raise Refused(RejectReason.BAD_FIELD, f"{text!r} exceeds the largest supported amount")
    return amount_minor


def format_amount(minor: int, exponent: int) -> str:
    """Format minor units as a decimal string with all of the asset's decimal places.

    This is the inverse of `parse_amount`.
    """
    digits = str(abs(minor)).rjust(exponent + 1, "0")
    sign = "-" if minor < 0 else ""
    return f"{sign}{digits[:-exponent]}.{digits[-exponent:]}" if exponent else sign + digits
