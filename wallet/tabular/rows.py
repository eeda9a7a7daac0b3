"""Defines a table, whichever kind of file it came from: rows of cells, each cell a text and what the file says about
it.

Decided here: how a cell's text is freed of characters that spreadsheets add around it. Not here: what the cells mean
(`payment_file`).
"""

from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from decimal import Decimal
from enum import Enum
from types import MappingProxyType
from typing import Final, Protocol

from tallystick.network.wire.text_checks import BIDI_CONTROLS, INVISIBLE_CHARACTERS
from tallystick.wallet.tabular.number_formats import Shown, shown


class Kind(Enum):
    """What a workbook says about a cell; text files say nothing."""

    NUMBER = "a number that is shown as it is"
    FORMATTED = "a number that is shown in another way than its digits"
    DATE = "a date or a time"
    FORMULA = "a formula whose result is not in the file"


@dataclass(frozen=True, slots=True)
class Number:
    """A number in a workbook: what the cell holds, and how it is shown."""

    held: Decimal
    code: str = ""
    """Its number format."""
    seen: Shown | None = None
    """What the cell shows, where the file itself says it."""

    @property
    def shown(self) -> Shown:
        """What people see."""
        return self.seen or shown(self.held, self.code)


_NOTHING: Final[Mapping[int, Kind]] = MappingProxyType({})
_NO_NUMBERS: Final[Mapping[int, Number]] = MappingProxyType({})
_AROUND: Final = "".join(sorted(INVISIBLE_CHARACTERS | BIDI_CONTROLS))


@dataclass(frozen=True, slots=True)
class Row:
    """One row of a table. `number` counts the file's lines (or the sheet's rows) from 1."""

    number: int
    cells: Sequence[str]
    kinds: Mapping[int, Kind] = field(default_factory=lambda: _NOTHING)
    """Kinds of cells by their position in `cells`; a cell that is missing here is text."""
    fault: str = ""
    """Why the line could not be split into cells; empty if it could."""
    hidden: bool = False
    """True if the row is not visible in the sheet, because it is hidden or filtered out."""
    hidden_cells: frozenset[int] = frozenset()
    """Positions of cells in hidden columns."""
    numbers: Mapping[int, Number] = field(default_factory=lambda: _NO_NUMBERS)
    """The numbers of cells that hold one, by position."""
    struck_cells: frozenset[int] = frozenset()
    """Positions of cells whose text is struck out, all of it or a part."""

    @property
    def is_blank(self) -> bool:
        return not self.fault and not any(map(str.strip, self.cells))


class Table(Protocol):
    """A file read as a table in one possible way."""

    @property
    def name(self) -> str:
        """The sheet's name; empty for a text file."""
        ...

    @property
    def shows_points(self) -> bool:
        """True if a point in a number is a decimal point here, unless other numbers show the contrary."""
        ...

    @property
    def is_grid(self) -> bool:
        """True for a sheet, where a row without its last cells simply has empty ones there; in a text file the wrong
        number of cells is a fault."""
        ...

    def rows(self, one_line: frozenset[int] = frozenset()) -> Iterator[Row]:
        """Yield all rows that are not blank, from the first. `one_line` holds positions of cells in which
        a line break together with a separator indicates a missing quote."""
        ...


def bare(cell: str) -> str:
    """Return a cell's text as it was meant: without blanks around it, and without the signs that keep a spreadsheet
    from changing it (`="0001"`, or an apostrophe in front)."""
    text = cell.strip()
    if text.isalnum():
        return text
    text = text.strip(_AROUND).strip()
    if len(text) > 2 and text.startswith('="') and text.endswith('"'):
        return text[2:-1].strip()
    return text[1:].strip() if text.startswith("'") else text


def letters_of(position: int) -> str:
    """Return a column's name in a spreadsheet: A for 1, AB for 28."""
    letters = ""
    while position:
        position, place = divmod(position - 1, 26)
        letters = chr(ord("A") + place) + letters
    return letters
