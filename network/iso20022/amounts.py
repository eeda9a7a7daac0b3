"""Converts amounts between ISO 20022 decimal text and integer minor units, without loss."""

from typing import Final

from tallystick.network.iso20022 import identifier_codes
from tallystick.network.iso20022.field_formats import Format, plain_number
from tallystick.network.iso20022.xml_element import Amount
from tallystick.network.wire import bounds
from tallystick.network.wire.money import decimals_of

DECIMALS_MOST: Final = 5
"""Maximum decimal places of any amount. Control sums add different currencies at this scale."""

_SCALES: Final = [100_000, 10_000, 1_000, 100, 10, 1]
"""The factor from minor units to the control sum scale, indexed by a currency's decimal places."""


def amount_of(text: str, currency: str, kind: Format) -> Amount | str:
    """Parse a decimal amount into minor units, or return an error message if it is invalid.

    `text` and `currency` must already be syntactically valid.
    """
    fault = identifier_codes.currency_fault(currency, kind.past_currencies)
    if fault is not None:
        return f"is in {currency}, which {fault}"
    decimals = decimals_of(currency)
    whole, _, fraction = plain_number(text).partition(".")
    if len(fraction) > decimals:
        return f"has too many decimal places: {currency} allows {decimals}"
    minor = int(whole + fraction.ljust(decimals, "0"))
    if minor > bounds.AMOUNT_MINOR_MAX:
        return "exceeds the maximum amount that the ledger supports"
    return Amount(currency, minor)


def canonical_amount(amount: Amount) -> str:
    """Format an amount canonically, with all of its currency's decimal places."""
    decimals = decimals_of(amount.currency)
    digits = str(amount.minor).rjust(decimals + 1, "0")
    return f"{digits[:-decimals]}.{digits[-decimals:]}" if decimals else digits


def control_sum_units(amount: Amount) -> int:
    """Scale an amount to five decimal places, so that control sums can add different currencies."""
    return amount.minor * _SCALES[decimals_of(amount.currency)]


def parse_control_sum(text: str) -> int | None:
    """Parse a control sum, scaled to five decimal places, or return None if it has more."""
    whole, _, fraction = plain_number(text).partition(".")
    if len(fraction) > DECIMALS_MOST:
        return None
    return int(whole + fraction.ljust(DECIMALS_MOST, "0"))
