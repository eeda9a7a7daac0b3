"""The cells of a table, before anybody has said how they are written: text stays text, amounts are numbers, times are dates."""

from collections.abc import Sequence
from dataclasses import dataclass
from typing import TypeAlias


@dataclass(frozen=True, slots=True)
class Amount:
    """An amount in minor units, with the decimal places of its asset."""

    minor: int
    exponent: int


@dataclass(frozen=True, slots=True)
class Moment:
    """A time, in milliseconds since 1970."""

    ms: int


Cell: TypeAlias = str | int | Amount | Moment | None
"""None: an empty cell."""
Row: TypeAlias = Sequence[Cell]


@dataclass(frozen=True, slots=True)
class Column:
    """A column: its name for programs, and what people read above it."""

    name: str
    title: str
    width: int = 14
    """In a workbook, in characters."""
