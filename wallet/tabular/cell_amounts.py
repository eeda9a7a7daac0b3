"""Reads an amount from a numeric workbook cell, requiring the displayed and stored values to agree.

A cell can store 12.5 and display 13, or store 1250 and display 1.25. Users approve the displayed
value, while formulas use the stored one. The two must therefore match to the asset's last decimal
place.
"""

from decimal import ROUND_HALF_UP, Context, Decimal
from typing import Final

from tallystick.network.wire.errors import Refused
from tallystick.network.wire.reason_codes import RejectReason
from tallystick.wallet.tabular.amount_parser import check_unit
from tallystick.wallet.tabular.number_formats import DIGITS_MAX
from tallystick.wallet.tabular.rows import Number

_ROUNDED: Final = Context(prec=DIGITS_MAX, rounding=ROUND_HALF_UP)
_WIDE: Final = Context(prec=60, rounding=ROUND_HALF_UP)


def amount_in_cell(number: Number, asset: str, decimals: int) -> str:
    """Return a cell's amount as a plain decimal string. Raises `Refused` if the cell displays a
    different amount.

    `decimals` is the asset's number of decimal places. A computed 333.3333 that is displayed as
    333.33 is read as 333.33.
    """
    kept = _ROUNDED.plus(number.held)
    held, seen = _text(kept), number.shown
    payable = _to(kept, decimals)
    if payable != _to(number.held, decimals):
        raise _refused(
            f"the cell contains {number.held:f}, but spreadsheets keep only {DIGITS_MAX} "
            "digits of a number: format the cell as text and enter the amount again"
        )
    advice = f"format the column as a number with {decimals} decimals, and check the amounts"
    if seen.number is None:
        shows = f"shows {seen.text!r}" if seen.text else "shows no number"
        raise _refused(f"the cell {shows} but contains {held}: {advice}")
    check_unit(seen.text, seen.beside, asset)
    if seen.number == payable:
        return f"{payable:f}"
    if seen.number == kept:  # the cell displays more decimals than the asset has
        return held
    raise _refused(f"the cell shows {seen.text} but contains {held}: {advice}")


def _to(number: Decimal, decimals: int) -> Decimal:
    return number.quantize(Decimal(1).scaleb(-decimals), context=_WIDE)


def _text(number: Decimal) -> str:
    text = f"{number:f}"
    return text.rstrip("0").rstrip(".") if "." in text else text


def _refused(sentence: str) -> Refused:
    return Refused(RejectReason.BAD_FIELD, sentence)
