"""Finds the table of payments in a file, whatever kind of file it is.

Decided here: which sheet of a workbook is read. If several have payments somebody must choose, since whoever is not asked believes that all
of them are paid.
"""

from collections.abc import Sequence
from typing import Final

from tallystick.network.wire.errors import Refused
from tallystick.network.wire.reason_codes import RejectReason
from tallystick.wallet.core.payment_columns import REQUIRED, Header, find_header, has_payments
from tallystick.wallet.tabular.csv_reader import text_tables
from tallystick.wallet.tabular.ods_reader import is_open_document, open_sheets
from tallystick.wallet.tabular.rows import Table
from tallystick.wallet.tabular.xlsx_reader import OLD_OR_LOCKED, ZIP, sheet_tables
from tallystick.wallet.tabular.zip_parts import BROKEN, no_workbook, opened

FILE_BYTES_MAX: Final = 64 * 1024 * 1024
"""Allows 300 bytes a line."""

SHEETS_NAMED_MAX: Final = 10
"""How many sheets a message names."""


def chosen_table(content: bytes, sheet: str = "") -> tuple[Table, Header]:
    """Return the table that has our columns, and its header. `sheet` names it, in capitals or not. Raises `Refused` if there is none, or if
    several sheets have payments and none is named."""
    tables = tables_in(content)
    is_packed = content.startswith(ZIP)
    if sheet:
        tables = [_named(sheet, tables if is_packed else ())]
    found = [(table, header) for table in tables if (header := find_header(table))]
    if not found:
        if not any(True for table in tables for _ in table.rows()):
            raise _refused("the file is empty: its first line must name the columns")
        raise _refused(f"no line names the columns {', '.join(REQUIRED)}")
    whole = [each for each in found if not each[1].missing()]
    chosen = whole[0] if whole else max(found, key=lambda each: len(each[1].places))
    if is_packed and len(tables) > 1:
        _check_alone(tables, chosen[0])
    return chosen


def tables_in(content: bytes, encoding: str = "") -> Sequence[Table]:
    """Return every visible sheet of a workbook, or a text file read in each way in which it can be. Raises `Refused` for what is neither.

    `encoding` is that of a text file that is not Unicode.
    """
    if len(content) > FILE_BYTES_MAX:
        raise _refused(f"the file is larger than {FILE_BYTES_MAX} bytes: split it")
    if content.startswith(OLD_OR_LOCKED):
        raise _refused(
            "an old workbook (.xls), or one with a password: save it as .xlsx without a password, or as CSV"
        )
    return _sheets(content) if content.startswith(ZIP) else text_tables(content, encoding)


def _sheets(content: bytes) -> Sequence[Table]:
    try:
        packed = opened(content)
    except BROKEN:
        raise no_workbook() from None
    return open_sheets(packed) if is_open_document(packed) else sheet_tables(packed)


def _named(sheet: str, tables: Sequence[Table]) -> Table:
    wanted = sheet.strip().casefold()
    for table in tables:
        if table.name.strip().casefold() == wanted:
            return table
    there = f"those that people see are {_names(tables)}" if tables else "a text file has none"
    raise _refused(f"there is no sheet {sheet!r}: {there}")


def _check_alone(tables: Sequence[Table], chosen: Table) -> None:
    """Raise `Refused` if other sheets have payments as well."""
    paying = [each for each in tables if each is chosen or has_payments(each)]
    if len(paying) > 1:
        raise _refused(
            f"{len(paying)} sheets have payments, {_names(paying)}: say which one to pay, such as --sheet {paying[-1].name!r}"
        )


def _names(tables: Sequence[Table]) -> str:
    named = ", ".join(repr(each.name) for each in tables[:SHEETS_NAMED_MAX])
    return named + ", …" * (len(tables) > SHEETS_NAMED_MAX)


def _refused(sentence: str) -> Refused:
    return Refused(RejectReason.BAD_FIELD, sentence)
