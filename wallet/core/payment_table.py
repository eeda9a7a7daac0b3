"""Selects the table of payments in a CSV, xlsx or ods file.

If several sheets contain payments, the user must choose one. Otherwise they might assume that all
sheets were paid.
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
"""Maximum size of a payment file, which allows 300 bytes per line."""

SHEETS_NAMED_MAX: Final = 10
"""Maximum number of sheet names listed in an error message."""


def chosen_table(content: bytes, sheet: str = "") -> tuple[Table, Header]:
    """Return the table that has the payment columns, and its header.

    `sheet` selects a worksheet by name, ignoring case. Raises `Refused` if there is no such table,
    or if several sheets have payments and `sheet` is empty.
    """
    tables = tables_in(content)
    is_packed = content.startswith(ZIP)
    if sheet:
        tables = [_named(sheet, tables if is_packed else ())]
    found = [(table, header) for table in tables if (header := find_header(table))]
    if not found:
        if not any(True for table in tables for _ in table.rows()):
            raise _refused("the file is empty: it must start with a header row")
        raise _refused(f"no header row with the columns {', '.join(REQUIRED)} was found")
    whole = [each for each in found if not each[1].missing()]
    chosen = whole[0] if whole else max(found, key=lambda each: len(each[1].places))
    if is_packed and len(tables) > 1:
        _check_alone(tables, chosen[0])
    return chosen


def tables_in(content: bytes, encoding: str = "") -> Sequence[Table]:
    """Return every visible sheet of a workbook, or one table per candidate separator of a text
    file.

    `encoding` applies to text files that are not Unicode. Raises `Refused` if the file is too large
    or unreadable.
    """
    if len(content) > FILE_BYTES_MAX:
        raise _refused(f"the file is larger than {FILE_BYTES_MAX} bytes: split it")
    if content.startswith(OLD_OR_LOCKED):
        raise _refused(
            "the workbook is in the old .xls format or is password-protected: save it as "
            ".xlsx without a password, or as CSV"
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
    there = f"the visible sheets are {_names(tables)}" if tables else "text files have no sheets"
    raise _refused(f"there is no sheet {sheet!r}: {there}")


def _check_alone(tables: Sequence[Table], chosen: Table) -> None:
    """Raise `Refused` if any sheet other than `chosen` also contains payments."""
    paying = [each for each in tables if each is chosen or has_payments(each)]
    if len(paying) > 1:
        raise _refused(
            f"{len(paying)} sheets have payments, {_names(paying)}: choose one, such as "
            f"--sheet {paying[-1].name!r}"
        )


def _names(tables: Sequence[Table]) -> str:
    named = ", ".join(repr(each.name) for each in tables[:SHEETS_NAMED_MAX])
    return named + ", …" * (len(tables) > SHEETS_NAMED_MAX)


def _refused(sentence: str) -> Refused:
    return Refused(RejectReason.BAD_FIELD, sentence)
