"""Reads an amount from a numeric workbook cell, requiring the displayed and stored values to agree.

A cell can store 12.5 and display 13, or store 1250 and display 1.25. Users approve the displayed
value, while formulas use the stored one. The two must therefore match to the asset's last decimal
place.
"""

from decimal import Decimal

from tallystick.network.wire.errors import bad_field_error
from tallystick.wallet.tabular.amount_parser import check_currency_matches_asset
from tallystick.wallet.tabular.number_formats import (
    DIGITS_MAX,
    SPREADSHEET_CONTEXT,
    round_to_places,
)
from tallystick.wallet.tabular.rows import Number


def read_cell_amount(number: Number, asset: str, decimals: int) -> str:
    """Return a cell's amount as a plain decimal string. Raises `Refused` if the cell displays a
    different amount.

    `decimals` is the asset's number of decimal places. A computed 333.3333 that is displayed as
    333.33 is read as 333.33.
    """
    stored_amount = SPREADSHEET_CONTEXT.plus(number.stored_value)
    stored_text = _format_trimmed(stored_amount)
    displayed = number.displayed
    payable_amount = round_to_places(stored_amount, decimals)
    if payable_amount != round_to_places(number.stored_value, decimals):
        raise bad_field_error(
            f"the cell contains {number.stored_value:f}, but spreadsheets keep only {DIGITS_MAX} "
            "digits of a number: format the cell as text and enter the amount again"
        )
    hint = f"format the column as a number with {decimals} decimals, and check the amounts"
    if displayed.number is None:
        display_phrase = f"shows {displayed.text!r}" if displayed.text else "shows no number"
        raise bad_field_error(f"the cell {display_phrase} but contains {stored_text}: {hint}")
    check_currency_matches_asset(displayed.text, displayed.adjacent_text, asset)
    if displayed.number == payable_amount:
        return f"{payable_amount:f}"
    if displayed.number == stored_amount:  # the cell displays more decimals than the asset has
        return stored_text
    raise bad_field_error(f"the cell shows {displayed.text} but contains {stored_text}: {hint}")


def _format_trimmed(number: Decimal) -> str:
    text = f"{number:f}"
    return text.rstrip("0").rstrip(".") if "." in text else text
