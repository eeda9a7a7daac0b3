"""Reads workbooks of Excel and similar programs (xlsx, ECMA-376 part 1, chapter 18): each visible sheet becomes a table
of texts.

Decided here: the text of a cell. A number is written as the sheet stores it, with the leading zeros that its format
shows. If it is shown differently from what is stored, it is marked, since an id must be the one that people see.
Only the parts with sheets, texts and formats are read. Not here: what a number's format shows (`wallet.tabular.number_formats`).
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
"""First bytes of workbooks from before 2007, and of all that have a password."""

COLUMNS_MAX: Final = 64
"""Columns further to the right are not read."""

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
    """How a cell looks."""

    code: str = GENERAL
    """Its number format, or "date"."""
    struck: bool = False


@dataclass(frozen=True, slots=True)
class _Book:
    """What all sheets of a workbook share."""

    packed: ZipFile
    texts: Sequence[str]
    struck_texts: frozenset[int]
    """Which of the texts are struck out, at least in part."""
    styles: Sequence[_Style]
    day_zero: datetime
    is_stale: bool
    """True if formulas are to be computed anew when the file is opened: their results in the file may not be what people see."""


@dataclass(frozen=True, slots=True)
class SheetTable:
    """One sheet of a workbook, read as a table."""

    book: _Book
    part: str
    name: str
    shows_points: bool = False
    """False: number cells always have a decimal point, and text cells may come from anywhere."""
    is_grid: bool = True

    def rows(self, one_line: frozenset[int] = frozenset()) -> Iterator[Row]:
        """Yield the rows: see `Table`. `one_line` has no effect, since a line break in a cell cannot reach other
        rows here."""
        try:
            for row in _rows(self.book, self.part):
                if not row.is_blank:
                    yield row
        except BROKEN:
            raise no_workbook() from None


def sheet_tables(packed: ZipFile) -> list[SheetTable]:
    """Return the visible sheets, in their order. Raises `Refused` if the file is not a workbook."""
    try:
        (main,) = _related(packed, "", "officeDocument").values()
        texts = [each for part in _related(packed, main, "sharedStrings").values() for each in _texts(packed, part)]  # fmt: skip
        styles = _related(packed, main, "styles").values()
        told = {name: said for name, said, _ in elements(packed, main) if name in ("workbookPr", "calcPr")}  # fmt: skip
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
    """Return the parts of one kind to which a part refers: id → path."""
    folder, _, name = part.rpartition("/")
    return {
        said["Id"]: normpath(join("/", folder, said["Target"])).lstrip("/")
        for _, said, _ in elements(packed, join(folder, "_rels", f"{name}.rels"))
        if said.get("Type", "").endswith(f"/{kind}")
    }


def _texts(packed: ZipFile, part: str) -> Iterator[tuple[str, bool]]:
    """Yield the texts to which cells refer by number, each with whether it is struck out. A text may consist of pieces with different
    formats."""
    pieces: list[str] = []
    struck = False
    for name, said, text in elements(packed, part):
        if name == "t":
            pieces.append(text)
        elif name == "rPh":  # the pronunciation of Japanese text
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
    """Return the cell styles, by number."""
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
    # A number that nobody defines shows as Excel pleases: no plain number then.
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
            # LibreOffice shows a cell without a style in the style of its row or column, and Excel
            # does not. A cell that either of them strikes out must not be paid.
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
    """Return the positions, counted from 0, that a `col` element describes."""
    return set(range(max(int(col["min"]), 1) - 1, min(int(col["max"]), COLUMNS_MAX)))


def _style_at(book: _Book, attributes: Mapping[str, str], name: str) -> _Style:
    """Return the style to which the attribute `name` refers."""
    number = int(attributes.get(name, 0))
    return book.styles[number] if number < len(book.styles) else _Style()


def _place(reference: str) -> int:
    """Return the column of a reference such as "AB12", counted from 1."""
    place = 0
    for letter in reference:
        if not letter.isalpha():
            break
        place = place * 26 + ord(letter.upper()) - 64
    return place


@dataclass(frozen=True, slots=True)
class _Cell:
    text: str
    """As people see it."""
    kind: Kind | None = None
    """None for text."""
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
    """Return the digits of a number, and whether its format shows it differently."""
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
    """Return the day, or the day and the time, as ISO 8601 writes them."""
    try:
        moment = day_zero + timedelta(seconds=round(days * 86_400))
    except OverflowError:
        return f"{days}"
    return moment.isoformat() if moment.time() != moment.min.time() else moment.date().isoformat()
