"""Table and row types shared by the CSV, xlsx and ods readers.

A row holds the text of each cell and any metadata that the file provides. `bare` strips the
characters that spreadsheets add around a value. `payment_file` interprets the cells.
"""

from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from decimal import Decimal
from enum import Enum
from types import MappingProxyType
from typing import Final, Protocol

from tallystick.network.wire.text_checks import BIDI_CONTROLS, INVISIBLE_CHARACTERS
from tallystick.wallet.tabular.number_formats import DisplayedNumber, format_number


class Kind(Enum):
    """The type of a non-text workbook cell. Text files have no cell types."""

    NUMBER = "a number that is shown as it is"
    FORMATTED = "a number that is shown in another way than its digits"
    DATE = "a date or a time"
    FORMULA = "a formula whose result is not in the file"


@dataclass(frozen=True, slots=True)
class Number:
    """A numeric workbook cell: its stored value and how it is displayed."""

    stored_value: Decimal
    code: str = ""
    """The cell's number format code."""
    stored_display: DisplayedNumber | None = None
    """The displayed form, if the file stores it."""

    @property
    def displayed(self) -> DisplayedNumber:
        """The number as the spreadsheet displays it."""
        return self.stored_display or format_number(self.stored_value, self.code)


_NO_KINDS: Final[Mapping[int, Kind]] = MappingProxyType({})
_NO_NUMBERS: Final[Mapping[int, Number]] = MappingProxyType({})
_INVISIBLE_PADDING: Final = "".join(sorted(INVISIBLE_CHARACTERS | BIDI_CONTROLS))


@dataclass(frozen=True, slots=True)
class Row:
    """One row of a table. `number` is the 1-based line or row number."""

    number: int
    cells: Sequence[str]
    kinds: Mapping[int, Kind] = field(default_factory=lambda: _NO_KINDS)
    """Cell types by position in `cells`. Cells that are not listed are text."""
    error: str = ""
    """Error message if the line could not be split into cells, otherwise empty."""
    hidden: bool = False
    """Whether the row is hidden or filtered out."""
    hidden_cells: frozenset[int] = frozenset()
    """Positions of cells in hidden columns."""
    numbers: Mapping[int, Number] = field(default_factory=lambda: _NO_NUMBERS)
    """The values of numeric cells, by position."""
    struck_cells: frozenset[int] = frozenset()
    """Positions of cells whose text is wholly or partly struck through."""

    @property
    def is_blank(self) -> bool:
        return not self.error and not any(map(str.strip, self.cells))


class Table(Protocol):
    """A worksheet, or a text file parsed with one particular separator."""

    @property
    def name(self) -> str:
        """The sheet's name, or an empty string for a text file."""
        ...

    @property
    def prefers_point(self) -> bool:
        """Whether a point in a number is assumed to be a decimal point, unless other numbers
        contradict this.
        """
        ...

    @property
    def is_grid(self) -> bool:
        """Whether the table is a worksheet, in which missing trailing cells are empty. In a text
        file, a wrong cell count is an error.
        """
        ...

    def rows(self, one_line: frozenset[int] = frozenset()) -> Iterator[Row]:
        """Yield all non-blank rows in order.

        In cells at the `one_line` positions, a line break together with a separator indicates a
        missing quote.
        """
        ...

    def iter_conditionally_struck_ranges(self) -> Iterator[range]:
        """Yield the ranges of row numbers that a conditional format can strike through."""
        ...


def strip_cell(cell: str) -> str:
    """Strip a cell's text of surrounding whitespace and of the escapes that keep a spreadsheet from
    converting it (`="0001"` or a leading apostrophe).
    """
    text = cell.strip()
    if text.isalnum():
        return text
    text = text.strip(_INVISIBLE_PADDING).strip()
    if len(text) > 2 and text.startswith('="') and text.endswith('"'):
        return text[2:-1].strip()
    return text[1:].strip() if text.startswith("'") else text


def column_letters(position: int) -> str:
    """Convert a 1-based column number to spreadsheet letters: A for 1, AB for 28."""
    letters = ""
    while position:
        position, digit = divmod(position - 1, 26)
        letters = chr(ord("A") + digit) + letters
    return letters
