"""Parses a payee file: a table with the columns name and account, and optionally either iban or bic
and number. The columns of `party_details` are optional too.

All errors in the file are reported together. Cells that a spreadsheet has altered are rejected. The
books service checks that IBANs are valid and accounts exist.
"""

import re
from collections import defaultdict
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field, replace
from itertools import islice
from types import MappingProxyType
from typing import Final

from msgspec import msgpack

from tallystick.network.party_details import DETAIL_PARSERS, HOLDER_PARSERS, ORGANIZATION
from tallystick.network.wire.errors import Refused
from tallystick.wallet.core.payment_columns import TITLE_ROWS_MAX, LineError
from tallystick.wallet.core.payment_table import read_tables
from tallystick.wallet.tabular.code_pages import WESTERN, describe_other_decodings, is_garbled
from tallystick.wallet.tabular.csv_reader import TextTable
from tallystick.wallet.tabular.rows import Kind, Row, Table, strip_cell

PAYEES_MAX: Final = 10_000
"""Maximum number of payees that the books service imports atomically."""
FILE_ROWS_MAX: Final = 1_000_000
"""Maximum number of payees in a file that is imported in batches."""
FILE_BYTES_MAX: Final = 256 * 1024 * 1024
"""Enough for `FILE_ROWS_MAX` rows with every column."""
BATCH_ROWS: Final = 1_000
"""Number of payees in such a batch. On SQLite, payments wait while one is written. On PostgreSQL,
hits and approvals wait for a batch of customers.
"""
FIELDS: Final = ("name", "account", "iban", "bic", "number")

_HEADER_SYNONYMS: Final[Mapping[str, str]] = MappingProxyType(
    {
        "name": "name payee payeename recipient beneficiary beneficiaryname accountholder holder empfänger empfängername begünstigter"
        " kontoinhaber nom bénéficiaire titulaire nombre beneficiario titular nome intestatario naam begunstigde odbiorca",
        "account": "account ledgeraccount creditor tallystick",
        "iban": "iban ibannumber ibannr",
        "bic": "bic swift swiftcode biccode bicswift swiftbic",
        "number": "number accountnumber accountno accountnr kontonummer kontonr numérodecompte númerodecuenta numerodiconto rekeningnummer",
        "customer_type": "customertype payeetype partytype entitytype",
        "birth_date": "birthdate dateofbirth dob born geburtsdatum datedenaissance fechadenacimiento datadinascita geboortedatum",
        "country": "country countrycode nationality citizenship",
        "customer_number": "customernumber customerno customernr customerid clientnumber clientno clientid cif cifnumber"
        " kundennummer kundennr numéroclient numérodeclient númerodecliente codicecliente ndg klantnummer",
        "held_from": "heldfrom heldsince validfrom opened openedon openingdate gültigab gültigvon eröffnetam",
        "held_until": "helduntil heldto validuntil validto closedon closingdate gültigbis geschlossenam",
    }
)
_FIELD_BY_HEADER: Final = {
    word: name for name, words in _HEADER_SYNONYMS.items() for word in words.split()
}
_SCIENTIFIC_NOTATION: Final = re.compile(r"\d([.,]\d+)?E\+\d+")
_ACCOUNT: Final = re.compile(r"[0-9a-fA-F]{40}")
_ENCODING_HINT: Final = "specify the file's encoding (--encoding), or save it as UTF-8"


@dataclass(slots=True, init=False)
class PayeeLine:
    """One row. It is kept packed, because a million dictionaries would take a gigabyte."""

    line: int
    _packed: bytes

    def __init__(self, line: int, texts: Mapping[str, str]) -> None:
        self.line = line
        self._packed = msgpack.encode([texts.get(name) for name in _HEADER_SYNONYMS])

    @property
    def texts(self) -> Mapping[str, str]:
        """The text of each of `FIELDS`, or an empty string if the row has none, each valid detail
        (`party_details`), and the holder's fields for which the file has columns.
        """
        pairs = zip(_HEADER_SYNONYMS, msgpack.decode(self._packed), strict=True)
        return {name: text for name, text in pairs if text is not None}


@dataclass(frozen=True, slots=True)
class PayeeFile:
    """The parsed rows and errors of a payee file."""

    lines: tuple[PayeeLine, ...] = ()
    errors: tuple[LineError, ...] = ()
    column_positions: Mapping[str, int] = field(default_factory=dict)
    """The 0-based column position of each field."""
    ignored_columns: tuple[str, ...] = ()
    in_sheet: bool = False
    warnings: tuple[str, ...] = ()
    """Assumptions that the user should check."""

    def make_error(self, line: int, name: str, message: str) -> LineError:
        """Create an error located at the given line, in the column of the field `name`."""
        column = self.column_positions.get(name, -1) + 1
        return LineError(line, name if column else "", column, message, self.in_sheet)


def parse_payees(content: bytes, encoding: str = "", rows_max: int = PAYEES_MAX) -> PayeeFile:
    """Parse a payee file in text or workbook format. Invalid content is reported in the result and
    never raises.

    `encoding` applies to text files that are not Unicode. Without it, such a file is decoded as
    Windows-1252 with a warning, and a name that is implausible in that encoding is an error.
    """
    try:
        tables = read_tables(content, encoding, FILE_BYTES_MAX)
        candidates = [(table, header) for table in tables if (header := _find_header(table))]
    except Refused as error:
        return _build_file_error_result(error.detail)
    if not candidates:
        message = "no header row with the required columns name and account was found"
        return _build_file_error_result(message)
    table, header = candidates[0]
    if len(candidates) > 1 and table.is_grid:
        names = ", ".join(repr(sheet.name) for sheet, _ in candidates)
        message = f"{len(candidates)} sheets have payees, {names}: save each as a separate file"
        return _build_file_error_result(message)
    try:
        file = _read_rows(table, header, rows_max)
    except Refused as error:
        return _build_file_error_result(error.detail)
    if isinstance(table, TextTable) and table.is_encoding_assumed:
        return _check_name_encoding(file)
    return file


def split_into_batches(lines: Sequence[PayeeLine]) -> list[list[PayeeLine]]:
    """Split a file that is too large for one request. The rows of an account stay together."""
    has_customers = any(line.texts.get("customer_number") for line in lines[:PAYEES_MAX])
    if len(lines) <= (BATCH_ROWS if has_customers else PAYEES_MAX):
        return [list(lines)]
    groups: dict[str, list[PayeeLine]] = defaultdict(list)
    for line in lines:
        texts = line.texts
        fallback = "account" if texts.get("customer_number") else "name"
        key = texts["iban"] or texts["number"] or texts[fallback]
        groups[re.sub(r"^IBAN|\W", "", key.upper())].append(line)
    batches: list[list[PayeeLine]] = [[]]
    for group in groups.values():
        if len(batches[-1]) >= BATCH_ROWS:
            batches.append([])
        batches[-1] += group
    return batches


def _build_file_error_result(message: str) -> PayeeFile:
    """Return a result without payees, whose only error applies to the whole file."""
    return PayeeFile(errors=(LineError(0, "", 0, message),))


def _check_name_encoding(file: PayeeFile) -> PayeeFile:
    """Check the names in a payee file that is not UTF-8 and was therefore read as Windows-1252.

    Add an error for the first name that looks garbled. Otherwise, if any name is not ASCII, add a
    warning about the assumed encoding.
    """
    names_by_line = {line.line: line.texts["name"] for line in file.lines}
    for line, name in names_by_line.items():
        if is_garbled(name):
            message = (
                f"the file is not UTF-8, and this name reads {name!r} in {WESTERN},"
                f" {describe_other_decodings(name)}: {_ENCODING_HINT}"
            )
            error = file.make_error(line, "name", message)
            return replace(file, lines=(), errors=(error, *file.errors))
    distinct_names = dict.fromkeys(names_by_line.values())
    examples = [repr(name) for name in distinct_names if not name.isascii()][:3]
    if not examples:
        return file
    warning = (
        f"the file is not UTF-8 and was read as {WESTERN}, with names such as"
        f" {', '.join(examples)}. If they are wrong, {_ENCODING_HINT}"
    )
    return replace(file, warnings=(*file.warnings, warning))


def _find_header(table: Table) -> Row | None:
    """Return the first row that contains both required column names, or None."""
    for row in islice(table.rows(), TITLE_ROWS_MAX):
        if {"name", "account"} <= set(_map_columns(row)):
            return row
    return None


def _map_columns(header: Row) -> dict[str, int]:
    columns: dict[str, int] = {}
    for column, cell in enumerate(header.cells):
        name = _FIELD_BY_HEADER.get(re.sub(r"[\W_]+", "", strip_cell(cell).lower()))
        if name is not None:
            columns.setdefault(name, column)
    if "customer_number" not in columns:  # the dates then mean something else
        return {name: column for name, column in columns.items() if name not in HOLDER_PARSERS}
    return columns


def _read_rows(table: Table, header: Row, rows_max: int) -> PayeeFile:
    columns = _map_columns(header)
    names = [strip_cell(cell) for cell in header.cells]
    ignored_columns = tuple(
        name for column, name in enumerate(names) if name and column not in columns.values()
    )
    file = PayeeFile(
        column_positions=columns, ignored_columns=ignored_columns, in_sheet=table.is_grid
    )
    lines: list[PayeeLine] = []
    errors: list[LineError] = []
    ignored_details: dict[tuple[str, str], list[int]] = defaultdict(list)
    for row in table.rows(frozenset(columns.values()) - {columns["name"]}):
        if row.number <= header.number:
            continue
        if len(lines) + len(errors) >= rows_max:
            message = f"more than {rows_max} payees: split the file"
            errors.append(file.make_error(row.number, "", message))
            break
        if message := _find_row_error(row, columns, len(names), is_grid=table.is_grid):
            errors.append(file.make_error(row.number, "", message))
            continue
        cell_errors = [
            (name, problem)
            for name, column in columns.items()
            if name in (*FIELDS, "customer_number") and (problem := _find_cell_error(row, column))
        ]
        errors += [file.make_error(row.number, name, problem) for name, problem in cell_errors]
        if not cell_errors:
            details, problems = _read_details(row, columns)
            lines.append(PayeeLine(row.number, _read_field_texts(row, columns) | details))
            for name_and_problem in problems:
                ignored_details[name_and_problem].append(row.number)
    warnings = tuple(
        f"{name} was left out in {len(row_numbers)} of the rows, first in line {row_numbers[0]}: "
        f"it {problem}"
        for (name, problem), row_numbers in ignored_details.items()
    )
    return replace(file, lines=tuple(lines), errors=tuple(errors), warnings=warnings)


def _read_details(
    row: Row, columns: Mapping[str, int]
) -> tuple[dict[str, str], list[tuple[str, str]]]:
    """Return a row's valid details, and the name and problem of each other one.

    An invalid detail is no error: such a column may mean something else in the user's file, and a
    missing detail never clears a sanctions hit.
    """
    details = {}
    problems = []
    for name, parse in DETAIL_PARSERS.items():
        column = columns.get(name)
        if column is None or column >= len(row.cells):
            continue
        text = strip_cell(row.cells[column])
        if not text:
            continue
        try:
            details[name] = parse(text)
        except ValueError as error:
            problems.append((name, str(error)))
    if details.get("customer_type") == ORGANIZATION and details.pop("birth_date", ""):
        problems.append(("birth_date", "must be empty for an organization"))
    return details, problems


def _read_field_texts(row: Row, columns: Mapping[str, int]) -> dict[str, str]:
    field_columns = {name: columns.get(name, len(row.cells)) for name in FIELDS}
    field_columns |= {name: columns[name] for name in HOLDER_PARSERS if name in columns}
    cells = [
        " ".join(strip_cell(cell).split()) if "\n" in cell else strip_cell(cell)
        for cell in row.cells
    ]
    return {
        name: cells[column] if column < len(cells) else "" for name, column in field_columns.items()
    }


def _find_row_error(row: Row, columns: Mapping[str, int], width: int, *, is_grid: bool) -> str:
    """Return an error message if the row cannot be imported, or an empty string otherwise."""
    if row.error:
        return row.error
    if row.hidden:
        return "hidden or filtered out, but not empty: unhide or delete the row"
    if not row.struck_cells.isdisjoint(columns.values()):
        return "struck out: delete the row or remove the strikethrough"
    if not is_grid and any(cell.strip() for cell in row.cells[width:]):
        return (
            f"{len(row.cells)} fields where the header has {width}; a comma or semicolon inside a "
            "field needs quotes around it"
        )
    return ""


def _find_cell_error(row: Row, column: int) -> str:
    """Return an error message if a cell's value may differ from what was typed or is displayed, or
    an empty string otherwise.
    """
    text = strip_cell(row.cells[column]) if column < len(row.cells) else ""
    hint = "format the column as text and enter it again"
    kind = row.kinds.get(column)
    if kind is Kind.FORMULA:
        return (
            f"the formula {text!r} has no reliable result in the file: open the file in a "
            "spreadsheet and save it"
        )
    if "\n" in text and _ACCOUNT.search(text):
        return "the cell spans several lines and contains an account: check for a missing quote"
    if _SCIENTIFIC_NOTATION.fullmatch(text):
        return f"a spreadsheet has shortened this to {text!r}, and its digits are lost: {hint}"
    if kind in (Kind.DATE, Kind.FORMATTED):
        return f"the cell contains {text!r} but displays it differently: {hint}"
    return ""
