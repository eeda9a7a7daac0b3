"""Parses and formats the quantities in rule conditions: amounts, durations, percentages and counts.

Every quantity is an integer: minor units, milliseconds, percent or a count.
"""

import re
from decimal import Decimal
from enum import Enum
from typing import Final, NamedTuple

from tallystick.common.time_units import DAY_MS, HOUR_MS, MINUTE_MS
from tallystick.network.wire.errors import Refused
from tallystick.network.wire.money import format_amount, parse_amount
from tallystick.wallet.tabular.amount_parser import infer_decimal_separator, normalize_amount

_DURATION_UNITS: Final = {
    name: length_ms
    for length_ms, names in (
        (1_000, "s sec secs second seconds"),
        (MINUTE_MS, "min mins minute minutes"),
        (HOUR_MS, "h hr hrs hour hours"),
        (DAY_MS, "d day days"),
        (7 * DAY_MS, "w week weeks"),
    )
    for name in names.split()
}
_DURATION: Final = re.compile(r"([0-9]{1,9}(?:[.,][0-9]{1,2})?)\s*([a-z]+)")
_WHOLE_NUMBER: Final = r"([0-9]{1,9}|[0-9]{1,3}(?:,[0-9]{3}){1,2})"
_PERCENT: Final = re.compile(_WHOLE_NUMBER + r"\s*(?:%|percent)")
_COUNT: Final = re.compile(_WHOLE_NUMBER)


class Unit(Enum):
    """The unit of a variable. The value is an example of a threshold."""

    AMOUNT = "2,500.00"
    DURATION = "3 days"
    PERCENT = "80 %"
    COUNT = "5"


class Asset(NamedTuple):
    code: str
    decimals: int


def parse_quantity(text: str, unit: Unit, asset: Asset) -> int:
    """Convert a threshold as an officer writes it to an integer.

    Raises:
        ValueError: The text is not a quantity of this unit, or it is ambiguous.
    """
    if unit is Unit.AMOUNT:
        try:
            separator = infer_decimal_separator([(0, text)])
            decimal_text = normalize_amount(text, asset.code, asset.decimals, separator)
            return parse_amount(decimal_text, asset.decimals, minimum_minor=0)
        except Refused as error:
            # Each threshold is read on its own, unlike the amounts of a payment file.
            file_hint = ", and no other amount in the file shows which"
            raise ValueError(error.detail.replace(file_hint, "")) from None
    if unit is Unit.DURATION:
        match = _DURATION.fullmatch(text.lower())
        if match and match[2] in _DURATION_UNITS:
            number, unit_name = match.group(1, 2)
            return int(Decimal(number.replace(",", ".")) * _DURATION_UNITS[unit_name])
        raise ValueError(
            f"{text!r} is not a duration; write a number with minutes, hours, days or weeks, "
            f"such as {unit.value}"
        )
    pattern = _PERCENT if unit is Unit.PERCENT else _COUNT
    if match := pattern.fullmatch(text.lower()):
        return int(match[1].replace(",", ""))
    expected = "a whole percentage" if unit is Unit.PERCENT else "a whole number"
    raise ValueError(f"{text!r} is not {expected}; write a value such as {unit.value}")


def format_quantity(value: int, unit: Unit, asset: Asset) -> str:
    """Format a quantity for an officer. A duration is shown in its two largest units."""
    if unit is Unit.AMOUNT:
        whole, point, fraction = format_amount(value, asset.decimals).partition(".")
        return f"{int(whole):,}{point}{fraction} {asset.code}"
    if unit is not Unit.DURATION:
        return f"{value:,} %" if unit is Unit.PERCENT else f"{value:,}"
    parts = [
        (value // DAY_MS, "day"),
        (value % DAY_MS // HOUR_MS, "hour"),
        (value % HOUR_MS // MINUTE_MS, "minute"),
        (value % MINUTE_MS // 1_000, "second"),
    ]
    first_nonzero = next((index for index, (count, _) in enumerate(parts) if count), 0)
    largest_parts = [
        f"1 {name}" if count == 1 else f"{count} {name}s"
        for count, name in parts[first_nonzero : first_nonzero + 2]
        if count
    ]
    return " ".join(largest_parts) or "0 seconds"
