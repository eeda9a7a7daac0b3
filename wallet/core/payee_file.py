"""Reads a file of payees, as people keep them: a table with the columns name and account, and beside them iban, or bic and number.

The whole file is read, and all its faults are told at once. Decided here: which columns mean what, and that no cell is read that a spreadsheet
has changed. Not here: whether an IBAN is right and an account exists, which the books say.
"""

import re
from collections.abc import Mapping
from dataclasses import dataclass, field, replace
from itertools import islice
from types import MappingProxyType
from typing import Final

from tallystick.network.wire.errors import Refused
from tallystick.wallet.core.payment_columns import TITLE_ROWS_MAX, Fault
from tallystick.wallet.core.payment_table import tables_in
from tallystick.wallet.tabular.code_pages import WESTERN, is_garbled, other_readings
from tallystick.wallet.tabular.csv_reader import TextTable
from tallystick.wallet.tabular.rows import Kind, Row, Table, bare

PAYEES_MAX: Final = 10_000
"""Payees in one file, which the books take together or not at all."""
FIELDS: Final = ("name", "account", "iban", "bic", "number")

_WORDS: Final[Mapping[str, str]] = MappingProxyType(
    {
        "name": "name payee payeename recipient beneficiary beneficiaryname accountholder holder empfänger empfängername begünstigter"
        " kontoinhaber nom bénéficiaire titulaire nombre beneficiario titular nome intestatario naam begunstigde odbiorca",
        "account": "account ledgeraccount creditor tallystick",
        "iban": "iban ibannumber ibannr",
        "bic": "bic swift swiftcode biccode bicswift swiftbic",
        "number": "number accountnumber accountno accountnr kontonummer kontonr numérodecompte númerodecuenta numerodiconto rekeningnummer",
    }
)
_FIELD_OF: Final = {word: name for name, words in _WORDS.items() for word in words.split()}
_SHORTENED: Final = re.compile(r"\d([.,]\d+)?E\+\d+")
_ACCOUNT: Final = re.compile(r"[0-9a-fA-F]{40}")
_NAME_ENCODING: Final = "name the file's encoding (--encoding), or save it as UTF-8"


@dataclass(frozen=True, slots=True)
class PayeeLine:
    """One payee as the file has him, and where."""

    line: int
    texts: Mapping[str, str]
    """What stands under each of `FIELDS`; empty where nothing does."""


@dataclass(frozen=True, slots=True)
class PayeeFile:
    """What is in the file."""

    lines: tuple[PayeeLine, ...] = ()
    faults: tuple[Fault, ...] = ()
    places: Mapping[str, int] = field(default_factory=dict)
    """Where each field stands in a row, counted from 0."""
    others: tuple[str, ...] = ()
    """Names of columns that are passed over."""
    in_sheet: bool = False
    warnings: tuple[str, ...] = ()
    """Assumptions that the user should check."""

    def fault(self, line: int, name: str, sentence: str) -> Fault:
        """A fault of a line's cell, in the column of a field."""
        place = self.places.get(name, -1) + 1
        return Fault(line, name if place else "", place, sentence, self.in_sheet)


def parse_payees(content: bytes, encoding: str = "") -> PayeeFile:
    """Read a text file or a workbook. Never raises because of its content.

    `encoding` is that of a text file that is not Unicode. Without it such a file is read as
    Windows-1252, with a warning; a name that is implausible in that encoding is a fault.
    """
    try:
        tables = tables_in(content, encoding)
        found = [(table, header) for table in tables if (header := _header(table))]
    except Refused as refused:
        return PayeeFile(faults=(Fault(0, "", 0, refused.detail),))
    if not found:
        sentence = "no line names the columns name and account, without which there is no payee"
        return PayeeFile(faults=(Fault(0, "", 0, sentence),))
    if len(found) > 1 and found[0][0].is_grid:
        names = ", ".join(repr(table.name) for table, _ in found)
        sentence = f"{len(found)} sheets have payees, {names}: save each as a file of its own"
        return PayeeFile(faults=(Fault(0, "", 0, sentence),))
    table, header = found[0]
    try:
        file = _read(table, header)
    except Refused as refused:
        return PayeeFile(faults=(Fault(0, "", 0, refused.detail),))
    is_assumed = isinstance(table, TextTable) and table.is_encoding_assumed
    return _with_encoding_checked(file) if is_assumed else file


def _with_encoding_checked(file: PayeeFile) -> PayeeFile:
    """Add a fault for the first name that contradicts Windows-1252, or else a warning."""
    names = {line.line: line.texts["name"] for line in file.lines}
    for line, name in names.items():
        if is_garbled(name):
            message = (
                f"the file is not UTF-8, and this name reads {name!r} in {WESTERN},"
                f" {other_readings(name)}: {_NAME_ENCODING}"
            )
            return replace(file, lines=(), faults=(file.fault(line, "name", message), *file.faults))
    examples = [repr(name) for name in names.values() if not name.isascii()][:3]
    if not examples:
        return file
    warning = (
        f"the file is not UTF-8 and was read as {WESTERN}, with names such as"
        f" {', '.join(examples)}. If they are wrong, {_NAME_ENCODING}"
    )
    return replace(file, warnings=(warning,))


def _header(table: Table) -> Row | None:
    """The first line that names both needed columns."""
    for row in islice(table.rows(), TITLE_ROWS_MAX):
        if {"name", "account"} <= set(_places(row)):
            return row
    return None


def _places(header: Row) -> dict[str, int]:
    places: dict[str, int] = {}
    for place, cell in enumerate(header.cells):
        name = _FIELD_OF.get(re.sub(r"[\W_]+", "", bare(cell).lower()))
        if name is not None:
            places.setdefault(name, place)
    return places


def _read(table: Table, header: Row) -> PayeeFile:
    places = _places(header)
    names = [bare(cell) for cell in header.cells]
    others = tuple(
        name for place, name in enumerate(names) if name and place not in places.values()
    )
    file = PayeeFile(places=places, others=others, in_sheet=table.is_grid)
    lines: list[PayeeLine] = []
    faults: list[Fault] = []
    for row in table.rows(frozenset(places.values()) - {places["name"]}):
        if row.number <= header.number:
            continue
        if len(lines) + len(faults) >= PAYEES_MAX:
            faults.append(
                file.fault(row.number, "", f"more than {PAYEES_MAX} payees: split the file")
            )
            break
        if sentence := _row_fault(row, places, len(names), is_grid=table.is_grid):
            faults.append(file.fault(row.number, "", sentence))
            continue
        wrong = [
            (name, said) for name, place in places.items() if (said := _cell_fault(row, place))
        ]
        faults += [file.fault(row.number, name, said) for name, said in wrong]
        if not wrong:
            lines.append(PayeeLine(row.number, _texts(row, places)))
    return PayeeFile(tuple(lines), tuple(faults), places, others, table.is_grid)


def _texts(row: Row, places: Mapping[str, int]) -> dict[str, str]:
    found = {name: places.get(name, len(row.cells)) for name in FIELDS}
    cells = [" ".join(bare(cell).split()) if "\n" in cell else bare(cell) for cell in row.cells]
    return {name: cells[place] if place < len(cells) else "" for name, place in found.items()}


def _row_fault(row: Row, places: Mapping[str, int], width: int, *, is_grid: bool) -> str:
    """Why the row is not read; empty if it can be."""
    if row.fault:
        return row.fault
    if row.hidden:
        return "hidden or filtered out, and not empty: show it, or delete it"
    if not row.struck_cells.isdisjoint(places.values()):
        return "struck out: delete the row, or take the line away that runs through it"
    if not is_grid and any(cell.strip() for cell in row.cells[width:]):
        return f"{len(row.cells)} fields where the header names {width}; a comma or semicolon inside a field needs quotes around it"
    return ""


def _cell_fault(row: Row, place: int) -> str:
    """Why a cell may not be what people see, or what somebody typed; empty if it is."""
    text = bare(row.cells[place]) if place < len(row.cells) else ""
    as_text = "format the column as text and enter it again"
    kind = row.kinds.get(place)
    if kind is Kind.FORMULA:
        return f"the formula {text!r} has no sure result in the file: open it in a spreadsheet and save it"
    if "\n" in text and _ACCOUNT.search(text):
        return "the cell spans several lines and contains an account: check for a missing quote"
    if _SHORTENED.fullmatch(text):
        return f"a spreadsheet has shortened this to {text!r}, and its digits are lost: {as_text}"
    if kind in (Kind.DATE, Kind.FORMATTED):
        return f"the sheet holds {text!r} here and shows it in another way: {as_text}"
    return ""
