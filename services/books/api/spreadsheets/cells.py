"""Format-independent cell types for exported tables: text, integers, amounts and timestamps."""

from collections.abc import Sequence
from dataclasses import dataclass
from typing import TypeAlias


@dataclass(frozen=True, slots=True)
class Amount:
    """An amount in minor units, with the decimal places of its asset."""

    minor: int
    exponent: int


@dataclass(frozen=True, slots=True)
class TimestampCell:
    """A timestamp, as Unix time in milliseconds."""

    ms: int


Cell: TypeAlias = str | int | Amount | TimestampCell | None
"""The value of one cell. None is an empty cell."""
Row: TypeAlias = Sequence[Cell]


@dataclass(frozen=True, slots=True)
class Column:
    """A column of an exported table, with a machine-readable name and a display title."""

    name: str
    title: str
    width: int = 14
    """Column width in a workbook, in characters."""
