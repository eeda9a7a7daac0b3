"""Finds the line of a payment file that names its columns, and the position of each column in a row.

Decided here: which line that is (titles may precede it), which names mean one of our columns, and what happens to
other columns.
"""

import re
from collections.abc import Collection, Iterable, Sequence
from dataclasses import dataclass
from functools import cached_property
from itertools import islice
from typing import Final

from tallystick.network.wire.errors import Refused
from tallystick.wallet.core.tx_builder import parse_account
from tallystick.wallet.tabular.rows import Row, Table, bare, letters_of

REQUIRED: Final = ("id", "creditor", "amount", "asset")
OPTIONAL: Final = ("account", "settle_by")
KNOWN: Final = REQUIRED + OPTIONAL

HIDDEN_NAMED_MAX: Final = 10
"""How many ranges of hidden rows a message names."""

TITLE_ROWS_MAX: Final = 50
"""The header is looked for in this many rows from the top."""

REMARKS: Final = frozenset(
    [
        "note",
        "notes",
        "remark",
        "remarks",
        "comment",
        "comments",
        "memo",
        "description",
        "details",
        "purpose",
        "name",
        "names",
        "payee_name",
        "recipient",
        "beneficiary",
        "bemerkung",
        "bemerkungen",
        "notiz",
        "notizen",
        "kommentar",
        "verwendungszweck",
        "zweck",
        "beschreibung",
        "empfänger",
        "remarque",
        "remarques",
        "commentaire",
        "commentaires",
        "libellé",
        "motif",
        "nom",
        "bénéficiaire",
        "nota",
        "notas",
        "observaciones",
        "comentario",
        "comentarios",
        "concepto",
        "nombre",
        "beneficiario",
        "osservazioni",
        "causale",
        "nome",
        "opmerking",
        "opmerkingen",
        "omschrijving",
        "naam",
        "observações",
        "descrição",
        "uwagi",
        "opis",
        "poznámka",
        "anmärkning",
        "bemærkning",
        "merknad",
        "açıklama",
        "примечание",
        "комментарий",
        "назначение",
        "примітка",
        "ملاحظات",
        "البيان",
        "توضیحات",
        "شرح",
        "הערות",
        "תיאור",
        "備考",
        "摘要",
        "適用",
        "备注",
        "附言",
        "비고",
        "적요",
        "टिप्पणी",
    ]
)
"""Names of columns that hold words for people, and say nothing of what is paid: they are not read."""

_BETWEEN_WORDS: Final = re.compile(r"[\s_-]+")


@dataclass(frozen=True, slots=True)
class Fault:
    """One fault in a file: what is wrong, and where. `column` is the column's name; `position` counts columns from
    1, 0 means the whole line; `line` 0 means the whole file."""

    line: int
    column: str
    position: int
    sentence: str
    in_sheet: bool = False
    """True if the file is a workbook, where people know cells by names such as B3."""

    @property
    def cell(self) -> str:
        """The cell's name in a workbook; empty for a whole row, and for a text file."""
        return f"{letters_of(self.position)}{self.line}" if self.in_sheet and self.position else ""

    def __str__(self) -> str:
        if not self.line:
            return self.sentence
        if self.in_sheet:
            where = f"cell {self.cell} ({self.column})" if self.cell else f"row {self.line}"
        else:
            where = f"line {self.line}"
            where += f", column {self.position} ({self.column})" if self.position else ""
        return f"{where}: {self.sentence}"


@dataclass(frozen=True)
class Header:
    """The line that names the columns."""

    line: int
    names: tuple[str, ...]
    """Names in the file's order: one of ours in our spelling, any other as the file has it, empty where there is
    none."""

    @cached_property
    def places(self) -> dict[str, int]:
        """The position of each of our columns in a row, counted from 0."""
        return {name: self.names.index(name) for name in KNOWN if name in self.names}

    @cached_property
    def has_others(self) -> bool:
        return any(name and name not in KNOWN for name in self.names)

    @cached_property
    def needed(self) -> int:
        """The least number of cells that a row must have."""
        return max(self.places[name] for name in REQUIRED) + 1

    def missing(self) -> list[str]:
        return [name for name in REQUIRED if name not in self.names]


def find_header(table: Table) -> Header | None:
    """Return the first line that names all required columns; else the one with most of ours (at least two), or None."""
    best: Header | None = None
    for row in islice(table.rows(), TITLE_ROWS_MAX):
        header = Header(row.number, tuple(map(_name, row.cells)))
        if not header.missing():
            return header
        if len(header.places) >= 2 and (best is None or len(header.places) > len(best.places)):
            best = header
    return best


def header_faults(
    header: Header, above: Iterable[Row], ignored: Collection[str] = ()
) -> list[Fault]:
    """Return the faults of the header, each of which stops the whole file. `above` are the rows before it; `ignored`
    are names of columns that do not matter, in any spelling."""
    faults = [
        Fault(row.number, "", 0, "a payment stands above the line that names the columns")
        for row in above
        if _looks_paid(row.cells)
    ]
    passed_over = {_name(each) for each in ignored}
    for position, name in enumerate(header.names, start=1):
        if name in KNOWN:
            if name in passed_over:
                sentence = f"the column {name!r} cannot be ignored: it says what is paid; delete it, or give it another name"
                faults.append(Fault(header.line, name, position, sentence))
            if header.names.index(name) != position - 1:
                sentence = f"the column {name!r} stands twice"
                faults.append(Fault(header.line, name, position, sentence))
        elif name and name not in passed_over and not is_remark(name):
            sentence = (
                f"unknown column {name!r}; known are {', '.join(KNOWN)}. "
                f'If it does not matter, say --ignore-column "{name}"'
            )
            faults.append(Fault(header.line, name, position, sentence))
    if missing := header.missing():
        faults.append(Fault(header.line, "", 0, f"missing columns: {', '.join(missing)}"))
    return faults


def hidden_faults(header: Header, rows: Sequence[Row]) -> list[Fault]:
    """Return a fault for hidden rows and columns of a workbook, which stops the whole file: people may believe that
    hidden payments are not made, or may not know of them."""
    faults: list[Fault] = []
    ranges: list[tuple[int, int]] = []
    for number in (row.number for row in rows if row.hidden):
        if ranges and ranges[-1][1] == number - 1:
            ranges[-1] = (ranges[-1][0], number)
        else:
            ranges.append((number, number))
    if ranges:
        named = ", ".join(
            str(first) if first == last else f"{first} to {last}"
            for first, last in ranges[:HIDDEN_NAMED_MAX]
        )
        more = ", …" if len(ranges) > HIDDEN_NAMED_MAX else ""
        sentence = (
            f"hidden or filtered out, and not empty: row {named}{more}. If they are to be paid, show them;"
            " if not, delete them, or copy what is visible into a new file"
        )
        faults.append(Fault(ranges[0][0], "", 0, sentence))
    unseen = rows[0].hidden_cells if rows else frozenset()
    faults += [
        Fault(header.line, name, place + 1, f"the column {name!r} is hidden, and would be read: show it, or delete it")
        for name, place in header.places.items()
        if place in unseen
    ]  # fmt: skip
    return faults


def row_fault(header: Header, cells: Sequence[str], *, is_grid: bool = False) -> str:
    """Return why a row does not match the header, or an empty text if it does. Cells without a column name must be
    empty. Optional cells at the end may be missing; in a grid (see `Table`) all empty ones may."""
    width, count = len(header.names), len(cells)
    if count == width and all(header.names):
        return ""
    counted = f"{count} field{'s' * (count != 1)} where the header names {width}"
    spare = [
        place
        for place, cell in enumerate(cells)
        if cell.strip() and not (place < width and header.names[place])
    ]
    # If a column may hold any text, an unquoted comma in an amount could have moved its decimals there.
    if count > width and (header.has_others or any(place >= width for place in spare)):
        return f"{counted}; a comma or semicolon inside a field needs quotes around it"
    if count < header.needed and not is_grid:
        return counted
    if spare:
        return f"column {spare[0] + 1} has no name and is not empty: name it in line {header.line}, or empty it"
    return ""


def has_payments(table: Table) -> bool:
    """Return whether a sheet seems to hold payments: below a header with receivers and amounts, or without any."""
    header = find_header(table)
    if header is not None and {"creditor", "amount"} <= header.places.keys():
        return any(row.number > header.line for row in table.rows())
    return any(_looks_paid(row.cells) for row in islice(table.rows(), TITLE_ROWS_MAX))


def is_remark(name: str) -> bool:
    """Return whether a column's name says that it holds words for people."""
    return name.replace(" ", "_").strip(":") in REMARKS


def slipped_decimals(header: Header, cells: Sequence[str]) -> str:
    """Return why a line of a text file may have lost its decimals: 4,50 without quotes are two cells, and the second one may have come to
    stand under remarks. Empty if it has not."""
    place = header.places["amount"]
    beside = header.names[place + 1] if place + 1 < len(header.names) else ""
    if not beside or beside in KNOWN or place + 1 >= len(cells):
        return ""
    whole, decimals = bare(cells[place]), cells[place + 1].strip()
    if not (whole.isdigit() and decimals.isdigit() and len(decimals) <= len("00")):
        return ""
    return f"{whole} with {decimals} beside it may be {whole},{decimals}: write {whole}.{decimals}, or {whole}.00 if {decimals} is a remark"


def _name(cell: str) -> str:
    text = bare(cell)
    plain = _BETWEEN_WORDS.sub("_", text.lower())
    return plain if plain in KNOWN else " ".join(text.split()).lower()


def _looks_paid(cells: Sequence[str]) -> bool:
    """Return whether the cells look like a payment: enough of them are filled, and one is an account. A title has
    neither."""
    filled = [bare(cell) for cell in cells if cell.strip()]
    return len(filled) >= len(REQUIRED) and any(map(_is_account, filled))


def _is_account(text: str) -> bool:
    try:
        parse_account(text)
    except Refused:
        return False
    return True
