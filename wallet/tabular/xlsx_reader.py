"""Reads Excel workbooks (.xlsx, ECMA-376 part 1, chapter 18) as one table of text per visible
sheet.

A number is converted to text as stored, plus any leading zeros that its format displays. A number
that is displayed differently is flagged, because an id must match what the user sees. Only the
sheet, string and style parts are read. `number_formats` evaluates format codes.
"""

import re
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass
from datetime import datetime, timedelta
from decimal import Context, Decimal, InvalidOperation
from posixpath import join, normpath
from typing import Final
from zipfile import ZipFile

from tallystick.wallet.tabular.number_formats import BUILT_IN, DATES, DIGITS_MAX, GENERAL, is_date
from tallystick.wallet.tabular.rows import Kind, Number, Row
from tallystick.wallet.tabular.zip_parts import BROKEN, elements, no_workbook

ZIP: Final = b"PK\x03\x04"
OLD_OR_LOCKED: Final = b"\xd0\xcf\x11\xe0"
"""File signature of pre-2007 workbooks and of all password-protected workbooks."""

COLUMNS_MAX: Final = 64
"""Maximum number of columns read. Further columns are ignored."""

_ROUNDED: Final = Context(prec=DIGITS_MAX)
_SHOWN_AS_HELD: Final = (GENERAL, "0", "@")
_PADDED: Final = re.compile(r"0{2,64}")
_ESCAPED: Final = re.compile(r"_x([0-9A-Fa-f]{4})_")
_DAY_ZERO: Final = datetime(1899, 12, 30)  # noqa: DTZ001  # a sheet's dates have no time zone
_DAYS_TO_1904: Final = 1_462

_TRUE: Final = ("1", "true")
_DATE: Final = "date"


@dataclass(frozen=True, slots=True)
class _Style:
    """The relevant parts of a cell's style."""

    code: str = GENERAL
    """The number format code, or "date"."""
    struck: bool = False


@dataclass(frozen=True, slots=True)
class _Book:
    """Data shared by all sheets of a workbook."""

    packed: ZipFile
    texts: Sequence[str]
    struck_texts: frozenset[int]
    """Indexes of the shared strings that are wholly or partly struck through."""
    styles: Sequence[_Style]
    day_zero: datetime
    is_stale: bool
    """Whether formulas are recalculated on opening, in which case their stored results may differ
    from what the user sees.
    """


@dataclass(frozen=True, slots=True)
class SheetTable:
    """One sheet of an xlsx workbook, as a `Table`."""

    book: _Book
    part: str
    name: str
    shows_points: bool = False
    """Always False: numeric cells are unambiguous, and text cells can use any locale."""
    is_grid: bool = True

    def rows(self, one_line: frozenset[int] = frozenset()) -> Iterator[Row]:
        """Yield the sheet's non-blank rows in order.

        `one_line` applies only to text files and is ignored, because a sheet's cells cannot span
        rows.
        """
        try:
            for row in _rows(self.book, self.part):
                if not row.is_blank:
                    yield row
        except BROKEN:
            raise no_workbook() from None


def sheet_tables(packed: ZipFile) -> list[SheetTable]:
    """Return the visible sheets in order. Raises `Refused` if the file is not a workbook."""
    try:
        (main,) = _related(packed, "", "officeDocument").values()
        texts = [
            each
            for part in _related(packed, main, "sharedStrings").values()
            for each in _texts(packed, part)
        ]
        styles = _related(packed, main, "styles").values()
        told = {
            name: said
            for name, said, _ in elements(packed, main)
            if name in ("workbookPr", "calcPr")
        }
        from_1904 = told.get("workbookPr", {}).get("date1904") in _TRUE
        book = _Book(
            packed,
            [text for text, _ in texts],
            frozenset(number for number, (_, struck) in enumerate(texts) if struck),
            [style for part in styles for style in _styles(packed, part)],
            _DAY_ZERO + timedelta(days=_DAYS_TO_1904 if from_1904 else 0),
            told.get("calcPr", {}).get("fullCalcOnLoad") in _TRUE,
        )
        sheets = _related(packed, main, "worksheet")
        return [
            SheetTable(book, sheets[said["id"]], said["name"])
            for name, said, _ in elements(packed, main)
            if name == "sheet"
            and said.get("state", "visible") == "visible"
            and said["id"] in sheets
        ]
    except BROKEN:
        raise no_workbook() from None


def _related(packed: ZipFile, part: str, kind: str) -> dict[str, str]:
    """Return the paths of the files of a given type that one file in the xlsx archive links to,
    keyed by relationship id.
    """
    folder, _, name = part.rpartition("/")
    return {
        said["Id"]: normpath(join("/", folder, said["Target"])).lstrip("/")
        for _, said, _ in elements(packed, join(folder, "_rels", f"{name}.rels"))
        if said.get("Type", "").endswith(f"/{kind}")
    }


def _texts(packed: ZipFile, part: str) -> Iterator[tuple[str, bool]]:
    """Yield each shared string and whether it is struck through. A string may consist of several
    differently formatted runs.
    """
    pieces: list[str] = []
    struck = False
    for name, said, text in elements(packed, part):
        if name == "t":
            pieces.append(text)
        elif name == "rPh":  # phonetic guide for Japanese text
            pieces.pop()
        elif name == "strike":
            struck = struck or _is_on(said)
        elif name == "si":
            yield _unescaped("".join(pieces)), struck
            pieces.clear()
            struck = False


def _is_on(said: Mapping[str, str]) -> bool:
    return said.get("val", "1") in _TRUE


def _unescaped(text: str) -> str:
    return _ESCAPED.sub(lambda found: chr(int(found[1], 16)), text) if "_x" in text else text


def _styles(packed: ZipFile, part: str) -> list[_Style]:
    """Return the cell styles in index order."""
    codes: dict[int, str] = {}
    struck_fonts: list[bool] = []
    styles: list[Mapping[str, str]] = []
    struck = False
    for name, said, _ in elements(packed, part):
        if name == "numFmt":
            codes[int(said["numFmtId"])] = said["formatCode"]
        elif name == "strike":
            struck = _is_on(said)
        elif name == "font":
            struck_fonts.append(struck)
            struck = False
        elif name == "xf":
            styles.append(said)
        elif name == "cellStyleXfs":  # the base formats; the cells' own styles follow
            styles.clear()
        elif name == "cellXfs":
            break
    return [_style(said, codes, struck_fonts) for said in styles]


def _style(said: Mapping[str, str], codes: Mapping[int, str], struck: Sequence[bool]) -> _Style:
    number, font = int(said.get("numFmtId", 0)), int(said.get("fontId", 0))
    code = codes.get(number) or BUILT_IN.get(number, "")
    if number in DATES or (code and is_date(code)):
        code = _DATE
    # The display of an undefined format id is unpredictable, so treat it as not a plain number.
    return _Style(code or ";", font < len(struck) and struck[font])


def _rows(book: _Book, part: str) -> Iterator[Row]:
    cells: dict[int, str] = {}
    kinds: dict[int, Kind] = {}
    numbers: dict[int, Number] = {}
    struck: set[int] = set()
    pieces: list[str] = []
    formula = ""
    is_struck = False
    number = place = 0
    hidden: frozenset[int] = frozenset()
    struck_columns: set[int] = set()
    unstyled: set[int] = set()
    for name, said, text in elements(book.packed, part):
        if name in ("v", "t"):
            pieces.append(text)
        elif name == "rPh":
            pieces.pop()
        elif name == "strike":
            is_struck = is_struck or _is_on(said)
        elif name == "f":
            formula = f"={text}"
        elif name == "c":
            place = _place(said["r"]) if "r" in said else place + 1
            cell = _cell(book, said, "".join(pieces))
            if formula and (not pieces or book.is_stale):
                cell = _Cell(formula, Kind.FORMULA)
            if cell.text and place <= COLUMNS_MAX:
                cells[place - 1] = cell.text
                if cell.kind is not None:
                    kinds[place - 1] = cell.kind
                if cell.number is not None:
                    numbers[place - 1] = cell.number
                if cell.struck or is_struck:
                    struck.add(place - 1)
                if "s" not in said:
                    unstyled.add(place - 1)
            pieces.clear()
            formula, is_struck = "", False
        elif name == "row":
            number = int(said["r"]) if "r" in said else number + 1
            width = max(cells, default=-1) + 1
            texts = [cells.get(each, "") for each in range(width)]
            is_hidden = said.get("hidden") in _TRUE
            # LibreOffice applies the row or column style to an unstyled cell, but Excel does not. A
            # cell that is struck through in either program must not be paid.
            is_row_struck = said.get("customFormat") in _TRUE and _style_at(book, said, "s").struck
            struck |= unstyled if is_row_struck else unstyled & struck_columns
            unstyled.clear()
            yield Row(number, texts, kinds, "", is_hidden, hidden, numbers, frozenset(struck))
            cells, kinds, numbers, struck, place = {}, {}, {}, set(), 0
        elif name == "col":  # these come before the rows
            if said.get("hidden") in _TRUE:
                hidden |= _columns(said)
            if "style" in said and _style_at(book, said, "style").struck:
                struck_columns |= _columns(said)


def _columns(col: Mapping[str, str]) -> set[int]:
    """Return the 0-based column positions that a `col` element covers."""
    return set(range(max(int(col["min"]), 1) - 1, min(int(col["max"]), COLUMNS_MAX)))


def _style_at(book: _Book, attributes: Mapping[str, str], name: str) -> _Style:
    """Return the cell style whose index is stored in the given XML attribute."""
    number = int(attributes.get(name, 0))
    return book.styles[number] if number < len(book.styles) else _Style()


def _place(reference: str) -> int:
    """Return the 1-based column number of a cell reference such as "AB12"."""
    place = 0
    for letter in reference:
        if not letter.isalpha():
            break
        place = place * 26 + ord(letter.upper()) - 64
    return place


@dataclass(frozen=True, slots=True)
class _Cell:
    text: str
    """The cell's content as text."""
    kind: Kind | None = None
    """The cell's type, or None for text."""
    number: Number | None = None
    struck: bool = False


def _cell(book: _Book, said: Mapping[str, str], value: str) -> _Cell:
    style = _style_at(book, said, "s")
    match said.get("t", "n"):
        case "s" if value:
            struck = style.struck or int(value) in book.struck_texts
            return _Cell(book.texts[int(value)], struck=struck)
        case "inlineStr":
            return _Cell(_unescaped(value), struck=style.struck)
        case "b":
            return _Cell("TRUE" if value == "1" else "FALSE", struck=style.struck)
        case "d":
            return _Cell(value, Kind.DATE, struck=style.struck)
        case "n" if value:
            return _number(book, value, style)
        case _:
            return _Cell(value, struck=style.struck)


def _number(book: _Book, value: str, style: _Style) -> _Cell:
    """Convert a numeric cell to text, and flag it if its format displays it differently."""
    try:
        held = Decimal(value)
    except InvalidOperation:
        return _Cell(value, struck=style.struck)
    if not held.is_finite() or abs(held.adjusted()) > 32:
        return _Cell(value, Kind.FORMATTED, struck=style.struck)
    if style.code == _DATE:
        return _Cell(_date(held, book.day_zero), Kind.DATE, struck=style.struck)
    text = f"{_ROUNDED.plus(held).normalize(_ROUNDED):f}"
    number = Number(held, style.code)
    if text.isdigit() and _PADDED.fullmatch(style.code):
        return _Cell(text.zfill(len(style.code)), Kind.NUMBER, number, style.struck)
    is_whole = style.code in _SHOWN_AS_HELD and len(text) <= DIGITS_MAX
    return _Cell(text, Kind.NUMBER if is_whole else Kind.FORMATTED, number, style.struck)


def _date(days: Decimal, day_zero: datetime) -> str:
    """Convert a spreadsheet serial date to an ISO 8601 date, or date and time."""
    try:
        moment = day_zero + timedelta(seconds=round(days * 86_400))
    except OverflowError:
        return f"{days}"
    return moment.isoformat() if moment.time() != moment.min.time() else moment.date().isoformat()
