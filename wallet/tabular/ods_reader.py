"""Reads OpenDocument spreadsheets (.ods, OpenDocument 1.3 part 3) as one table of text per visible
sheet.

The file stores both the value and the displayed text of each cell. The displayed text uses the
decimal separator of the locale in which it was saved, which this module infers. `payment_file`
interprets the cells.
"""

import re
from collections.abc import Iterator, Mapping
from dataclasses import dataclass, field
from decimal import ROUND_HALF_UP, Decimal, InvalidOperation
from typing import Final
from zipfile import ZipFile

from tallystick.wallet.tabular.number_formats import DisplayedNumber
from tallystick.wallet.tabular.rows import Kind, Number, Row
from tallystick.wallet.tabular.xlsx_reader import COLUMNS_MAX
from tallystick.wallet.tabular.zip_parts import BROKEN, no_workbook, read

KIND: Final = b"application/vnd.oasis.opendocument.spreadsheet"
"""Prefix of the `mimetype` part in spreadsheets and spreadsheet templates."""

ROWS_MAX: Final = 2**20
"""Maximum number of rows in a sheet."""

_HIDDEN: Final = ("collapse", "filter")
_NON_CELL_ELEMENTS: Final = (
    "annotation",
    "tracked-changes",
    "shapes",
    "forms",
    "frame",
    "custom-shape",
    "rect",
    "line",
    "g",
)
"""Elements whose text is not cell content, such as comments and drawings."""

_WRITTEN: Final = re.compile(r"([^\d]*?)(-?\d(?:[\d.,\s'’]*\d)?)([^\d]*)")


_StyleKey = tuple[str, str]
"""A style's family and name. A family's default style has an empty name."""
_CELL_FAMILY: Final = "table-cell"


@dataclass(slots=True)
class _Style:
    parent: str = ""
    struck: bool | None = None
    """Whether text is struck through, or None to inherit from the parent style."""
    is_shown: bool = True


@dataclass(slots=True)
class _Cell:
    said: Mapping[str, str]
    texts: list[str] = field(default_factory=list)
    paragraphs: int = 0
    struck: bool = False
    """Whether any paragraph or span in the cell is struck through."""


class _Sheets:
    """XML event handler that collects the names of all sheets and, optionally, the rows of one
    sheet.
    """

    def __init__(self, wanted: int = -1, styles: dict[_StyleKey, _Style] | None = None) -> None:
        self.styles = {} if styles is None else styles
        self.names: list[tuple[str, str]] = []
        """Each sheet's name and style."""
        self.rows: list[Row] = []
        self._wanted = wanted
        self._style = _Style()
        self._aside = 0
        self._number = 0
        self._row: Mapping[str, str] = {}
        self._cells: list[tuple[int, _Cell]] = []
        self._cell: _Cell | None = None
        self._column = 0
        self._hidden: set[int] = set()
        self._column_styles: list[str] = []
        """The default cell style of each column that is read."""

    def start(self, name: str, said: Mapping[str, str]) -> None:
        if name in _NON_CELL_ELEMENTS or self._aside:
            self._aside += 1
        elif name in ("style", "default-style"):
            self._style = _Style(said.get("parent-style-name", ""))
            self.styles[said.get("family", ""), said.get("name", "")] = self._style
        elif name == "text-properties" and "text-line-through-style" in said:
            self._style.struck = said["text-line-through-style"] != "none"
        elif name == "table-properties" and said.get("display") == "false":
            self._style.is_shown = False
        elif name == "table":
            self.names.append((said.get("name", ""), said.get("style-name", "")))
        elif len(self.names) - 1 != self._wanted:
            return
        elif name == "table-column":
            first = len(self._column_styles)
            count = min(_count(said, "number-columns-repeated"), COLUMNS_MAX - first)
            if said.get("visibility") in _HIDDEN:
                self._hidden |= set(range(first, first + count))
            self._column_styles += [said.get("default-cell-style-name", "")] * count
        elif name == "table-row":
            self._row, self._cells, self._column = said, [], 0
        elif name in ("table-cell", "covered-table-cell"):
            self._cell = _Cell(said)
        elif self._cell is not None:
            self._in_cell(self._cell, name, said)

    def _in_cell(self, cell: _Cell, name: str, said: Mapping[str, str]) -> None:
        if name == "p":
            cell.texts += ["\n"] * (cell.paragraphs > 0)
            cell.paragraphs += 1
            cell.struck = cell.struck or self._is_struck("paragraph", said.get("style-name", ""))
        elif name == "s":
            cell.texts.append(" " * min(_count(said, "c"), 1_000))
        elif name in ("tab", "line-break"):
            cell.texts.append("\t" if name == "tab" else "\n")
        elif name == "span":
            cell.struck = cell.struck or self._is_struck("text", said.get("style-name", ""))

    def text(self, text: str) -> None:
        if self._cell is not None and not self._aside and self._cell.paragraphs:
            self._cell.texts.append(text)

    def end(self, name: str) -> None:
        if self._aside:
            self._aside -= 1
        elif name in ("style", "default-style"):
            self._style = _Style()  # number and list styles also have text properties
        elif len(self.names) - 1 != self._wanted:
            return
        elif name in ("table-cell", "covered-table-cell") and self._cell is not None:
            for _ in range(min(_count(self._cell.said, "number-columns-repeated"), COLUMNS_MAX)):
                if self._column < COLUMNS_MAX:
                    self._cells.append((self._column, self._cell))
                self._column += 1
            self._cell = None
        elif name == "table-row":
            self._end_row()

    def _end_row(self) -> None:
        count = _count(self._row, "number-rows-repeated")
        texts = [""] * len(self._cells)
        kinds: dict[int, Kind] = {}
        numbers: dict[int, Number] = {}
        for place, cell in self._cells:
            texts[place], kind, number = _read(cell)
            if kind is not None:
                kinds[place] = kind
            if number is not None:
                numbers[place] = number
        hidden, hidden_cells = self._row.get("visibility") in _HIDDEN, frozenset(self._hidden)
        struck = frozenset(
            place
            for place, cell in self._cells
            if texts[place]
            and (cell.struck or self._is_struck(_CELL_FAMILY, self._cell_style(cell, place)))
        )
        if any(map(str.strip, texts)):
            for number_ in range(self._number + 1, min(self._number + count, ROWS_MAX) + 1):
                row = Row(number_, texts, kinds, "", hidden, hidden_cells, numbers, struck)
                self.rows.append(row)
        self._number += count

    def _cell_style(self, cell: _Cell, column: int) -> str:
        """Return a cell's style name, falling back to the default of its row and then of its
        column.
        """
        of_column = self._column_styles[column] if column < len(self._column_styles) else ""
        return cell.said.get("style-name") or self._row.get("default-cell-style-name") or of_column

    def _is_struck(self, family: str, name: str) -> bool:
        for _ in range(20):  # limits the inheritance depth
            style = self.styles.get((family, name), _Style())
            if style.struck is not None or not name:
                return bool(style.struck)
            name = style.parent
        return False


@dataclass(frozen=True, slots=True)
class OpenSheet:
    """One sheet of an OpenDocument spreadsheet, as a `Table`."""

    packed: ZipFile
    place: int
    name: str
    styles: dict[_StyleKey, _Style]
    shows_points: bool = False
    is_grid: bool = True

    def rows(self, one_line: frozenset[int] = frozenset()) -> Iterator[Row]:
        """Yield the sheet's non-blank rows in order.

        `one_line` applies only to text files and is ignored, because a sheet's cells cannot span
        rows.
        """
        sheet = _Sheets(self.place, dict(self.styles))
        try:
            for _ in read(self.packed, "content.xml", sheet):
                yield from sheet.rows
                sheet.rows.clear()
        except BROKEN:
            raise no_workbook() from None


def is_open_document(packed: ZipFile) -> bool:
    """Return whether a zip file is an OpenDocument spreadsheet."""
    try:
        return packed.read("mimetype").startswith(KIND)
    except BROKEN:
        return False


def open_sheets(packed: ZipFile) -> list[OpenSheet]:
    """Return the visible sheets in order. Raises `Refused` if the file is corrupt or
    password-protected.
    """
    said = _Sheets()
    try:
        for part in ("styles.xml", "content.xml"):
            if part in packed.namelist() or part == "content.xml":
                for _ in read(packed, part, said):
                    pass
    except BROKEN:
        raise no_workbook() from None
    return [
        OpenSheet(packed, place, name, said.styles)
        for place, (name, style) in enumerate(said.names)
        if said.styles.get(("table", style), _Style()).is_shown
    ]


def _count(said: Mapping[str, str], name: str) -> int:
    return max(int(said.get(name, 1)), 1)


def _read(cell: _Cell) -> tuple[str, Kind | None, Number | None]:
    """Return a cell's displayed text, its kind (None for text) and its numeric value."""
    text, said = "".join(cell.texts), cell.said
    match said.get("value-type", ""):
        case "float" | "currency" | "percentage":
            return _number(said.get("value", ""), text.strip())
        case "date":
            return said.get("date-value", text).removesuffix("T00:00:00"), Kind.DATE, None
        case "time":
            return text, Kind.DATE, None
        case "" if said.get("formula") and not text:
            return f"={said['formula'].partition('=')[2]}", Kind.FORMULA, None
        case _:
            return text or said.get("string-value", ""), None, None


def _number(value: str, text: str) -> tuple[str, Kind | None, Number | None]:
    try:
        held = Decimal(value)
    except InvalidOperation:
        return text, None, None
    if not held.is_finite() or abs(held.adjusted()) > 32:
        return text, Kind.FORMATTED, None
    number = Number(held, seen=_seen(held, text))
    if text.isascii() and text.isdigit() and int(text) == held:  # includes 0001 for 1
        return text, Kind.NUMBER, number
    digits = f"{held:f}"
    is_same = text.replace(",", ".") == digits
    return digits, Kind.NUMBER if is_same else Kind.FORMATTED, number


def _seen(held: Decimal, text: str) -> DisplayedNumber:
    """Parse a cell's displayed text as a number.

    The stored value determines whether the last separator is a decimal or a thousands separator. If
    neither reading matches, the cell displays a different number.
    """
    written = _WRITTEN.fullmatch(text)
    if written is None:
        return DisplayedNumber(text, None)
    digits = re.sub(r"[\s'’]", "", written[2])
    mark = max(digits.rfind("."), digits.rfind(","))
    whole = re.sub("[.,]", "", digits)
    readings = [Decimal(whole)]
    if mark >= 0:
        readings.insert(0, Decimal(f"{re.sub('[.,]', '', digits[:mark])}.{digits[mark + 1 :]}"))
    fitting = (each for each in readings if _rounded(held, each) == each)
    beside = " ".join(filter(None, (written[1].strip(), written[3].strip())))
    return DisplayedNumber(text, next(fitting, readings[0]), beside)


def _rounded(held: Decimal, like: Decimal) -> Decimal:
    """Round a cell's stored value to the number of decimal places of its displayed value."""
    return held.quantize(like, rounding=ROUND_HALF_UP)
