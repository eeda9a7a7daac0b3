"""Reads an amount from a number in a workbook: what the cell shows is paid, or nothing is.

A cell may hold 12.5 and show 13, or hold 1250 and show 1.25. Whoever looks at the sheet has seen and approved what it shows, and whoever
computes with it gets what it holds. So both must be the same amount, to the last decimal that the asset has.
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
    """Return the amount as digits with at most one point. Raises `Refused` if the cell shows another one.

    `decimals` is the number that the asset has. A computed 333.3333 that is shown as 333.33 is 333.33.
    """
    kept = _ROUNDED.plus(number.held)
    held, seen = _text(kept), number.shown
    payable = _to(kept, decimals)
    if payable != _to(number.held, decimals):
        raise _refused(
            f"the sheet holds {number.held:f}, and spreadsheets keep {DIGITS_MAX} digits of a number: format the cell as text and enter the amount again"
        )
    advice = f"format the column as a number with {decimals} decimals, and look at it again"
    if seen.number is None:
        shows = f"shows {seen.text!r}" if seen.text else "shows no number"
        raise _refused(f"the cell {shows}, and holds {held}: {advice}")
    check_unit(seen.text, seen.beside, asset)
    if seen.number == payable:
        return f"{payable:f}"
    if seen.number == kept:  # more decimals than the asset has, and people see them
        return held
    raise _refused(f"the cell shows {seen.text}, and holds {held}: {advice}")


def _to(number: Decimal, decimals: int) -> Decimal:
    return number.quantize(Decimal(1).scaleb(-decimals), context=_WIDE)


def _text(number: Decimal) -> str:
    text = f"{number:f}"
    return text.rstrip("0").rstrip(".") if "." in text else text


def _refused(sentence: str) -> Refused:
    return Refused(RejectReason.BAD_FIELD, sentence)
