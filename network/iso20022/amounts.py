"""Converts amounts between ISO 20022 decimal text and integer minor units, without loss."""

from typing import Final

from tallystick.network.iso20022 import identifier_codes
from tallystick.network.iso20022.field_formats import FieldFormat, normalize_number
from tallystick.network.iso20022.xml_element import Amount
from tallystick.network.wire import bounds
from tallystick.network.wire.money import asset_decimals

DECIMALS_MAX: Final = 5
"""Maximum decimal places of any amount. Control sums add different currencies at this scale."""

_SCALES: Final = [100_000, 10_000, 1_000, 100, 10, 1]
"""The factor from minor units to the control sum scale, indexed by a currency's decimal places."""


def parse_amount(text: str, currency: str, field_format: FieldFormat) -> Amount | str:
    """Parse a decimal amount into minor units, or return an error message if it is invalid.

    `text` and `currency` must already be syntactically valid.
    """
    error = identifier_codes.find_currency_error(currency, field_format.past_currencies)
    if error is not None:
        return f"is in {currency}, which {error}"
    decimals = asset_decimals(currency)
    integer_part, _, fraction = normalize_number(text).partition(".")
    if len(fraction) > decimals:
        return f"has too many decimal places: {currency} allows {decimals}"
    minor = int(integer_part + fraction.ljust(decimals, "0"))
    if minor > bounds.AMOUNT_MINOR_MAX:
        return "exceeds the maximum amount that the ledger supports"
    return Amount(currency, minor)


def format_canonical_amount(amount: Amount) -> str:
    """Format an amount canonically, with all of its currency's decimal places."""
    decimals = asset_decimals(amount.currency)
    digits = str(amount.minor).rjust(decimals + 1, "0")
    return f"{digits[:-decimals]}.{digits[-decimals:]}" if decimals else digits


def to_control_sum_units(amount: Amount) -> int:
    """Scale an amount to five decimal places, so that control sums can add different currencies."""
    return amount.minor * _SCALES[asset_decimals(amount.currency)]


def parse_control_sum(text: str) -> int | None:
    """Parse a control sum, scaled to five decimal places, or return None if it has more."""
    integer_part, _, fraction = normalize_number(text).partition(".")
    if len(fraction) > DECIMALS_MAX:
        return None
    return int(integer_part + fraction.ljust(DECIMALS_MAX, "0"))
