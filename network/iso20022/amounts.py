"""Amounts of money: from ISO 20022's decimal text to minor units, with no digit lost."""

from typing import Final

from tallystick.network.iso20022 import identifier_codes
from tallystick.network.iso20022.field_formats import Format, plain_number
from tallystick.network.iso20022.xml_element import Amount
from tallystick.network.wire import bounds
from tallystick.network.wire.money import decimals_of

DECIMALS_MOST: Final = 5
"""Decimals of any amount in a message: in these units amounts of several currencies can be added, as control sums do."""

_SCALES: Final = [100_000, 10_000, 1_000, 100, 10, 1]
"""By the decimals of a currency."""


def amount_of(text: str, currency: str, kind: Format) -> Amount | str:
    """The amount, or the broken rule. `text` has an amount's form, and `currency` a currency's."""
    fault = identifier_codes.currency_fault(currency, kind.past_currencies)
    if fault is not None:
        return f"is in {currency}, which {fault}"
    decimals = decimals_of(currency)
    whole, _, fraction = plain_number(text).partition(".")
    if len(fraction) > decimals:
        return f"has more than the {decimals} decimals of {currency}"
    minor = int(whole + fraction.ljust(decimals, "0"))
    if minor > bounds.AMOUNT_MINOR_MAX:
        return "is above the largest amount that the ledger has"
    return Amount(currency, minor)


def written(amount: Amount) -> str:
    """The one spelling of an amount: with all decimals of its currency."""
    decimals = decimals_of(amount.currency)
    digits = str(amount.minor).rjust(decimals + 1, "0")
    return f"{digits[:-decimals]}.{digits[-decimals:]}" if decimals else digits


def to_add(amount: Amount) -> int:
    """The amount in units of five decimals, in which control sums add up amounts of any currencies."""
    return amount.minor * _SCALES[decimals_of(amount.currency)]


def sum_of(text: str) -> int | None:
    """A control sum in the same units; None if it has more decimals than amounts can add up to."""
    whole, _, fraction = plain_number(text).partition(".")
    if len(fraction) > DECIMALS_MOST:
        return None
    return int(whole + fraction.ljust(DECIMALS_MOST, "0"))
