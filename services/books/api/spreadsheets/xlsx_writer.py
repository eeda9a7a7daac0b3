"""Streams rows into an Excel workbook (xlsx), using little memory regardless of its size.

Strings are written as text, so they are never interpreted as formulas, dates or numbers. Amounts
are written as numbers with all their decimal places.
"""

from collections.abc import Sequence
from datetime import datetime
from pathlib import Path
from typing import TYPE_CHECKING, Final
from zoneinfo import ZoneInfo

from tallystick.network.wire.money import format_amount
from tallystick.services.books.api.spreadsheets.cells import (
    Amount,
    Cell,
    Column,
    Row,
    TimestampCell,
)

if TYPE_CHECKING:
    from xlsxwriter import Format, Worksheet

ROWS_MAX: Final = 1_048_576
"""Maximum number of rows per sheet, including the header. Further rows go to a new sheet."""
DIGITS_MAX: Final = 15
"""Significant digits that a spreadsheet preserves. Longer amounts are written as text to stay
exact.
"""


class Workbook:
    """Writes one table to an xlsx file. It blocks on disk I/O, so use it from a thread."""

    def __init__(self, file: Path, name: str, columns: Sequence[Column], zone: ZoneInfo) -> None:
        from xlsxwriter import Workbook as XlsxWorkbook

        options = {
            "constant_memory": True,
            "tmpdir": str(file.parent),
            "strings_to_formulas": False,
            "strings_to_numbers": False,
            "strings_to_urls": False,
        }
        self._workbook = XlsxWorkbook(str(file), options)
        self._name = name
        self._columns = columns
        self._zone = zone
        self._header_format = self._workbook.add_format({"bold": True, "bottom": 1})
        self._datetime_format = self._workbook.add_format({"num_format": "yyyy-mm-dd hh:mm:ss"})
        self._long_amount_format = self._workbook.add_format({"align": "right"})
        self._amount_formats: dict[int, Format] = {}
        self._sheet_count = 0
        self._begin_sheet()

    def add_rows(self, rows: Sequence[Row]) -> None:
        for row in rows:
            if self._row_index == ROWS_MAX:
                self._end_sheet()
                self._begin_sheet()
            for column, cell in enumerate(row):
                self._write_cell(column, cell)
            self._row_index += 1

    def close(self) -> None:
        """Finish and close the file."""
        self._end_sheet()
        self._workbook.close()

    def _begin_sheet(self) -> None:
        self._sheet_count += 1
        name = self._name if self._sheet_count == 1 else f"{self._name} {self._sheet_count}"
        self._sheet: Worksheet = self._workbook.add_worksheet(name)
        for index, column in enumerate(self._columns):
            self._sheet.set_column(index, index, column.width)
            self._sheet.write_string(0, index, column.title, self._header_format)
        self._sheet.freeze_panes(1, 0)
        self._row_index = 1

    def _end_sheet(self) -> None:
        self._sheet.autofilter(0, 0, self._row_index - 1, len(self._columns) - 1)

    def _write_cell(self, column: int, cell: Cell) -> None:
        match cell:
            case None | "":
                pass
            case str():
                self._sheet.write_string(self._row_index, column, cell)
            case int():
                self._sheet.write_number(self._row_index, column, cell)
            case Amount(minor, exponent) if len(str(abs(minor))) > DIGITS_MAX:
                text = format_amount(minor, exponent)
                self._sheet.write_string(self._row_index, column, text, self._long_amount_format)
            case Amount(minor, exponent):
                number = minor / 10**exponent
                self._sheet.write_number(
                    self._row_index, column, number, self._get_amount_format(exponent)
                )
            case TimestampCell(ms):
                timestamp = datetime.fromtimestamp(ms // 1000, self._zone).replace(tzinfo=None)
                self._sheet.write_datetime(
                    self._row_index, column, timestamp, self._datetime_format
                )

    def _get_amount_format(self, exponent: int) -> "Format":
        """Return the cell format for amounts. Spreadsheets localize its separators."""
        if exponent not in self._amount_formats:
            decimals = f".{'0' * exponent}" if exponent else ""
            self._amount_formats[exponent] = self._workbook.add_format(
                {"num_format": f"#,##0{decimals}"}
            )
        return self._amount_formats[exponent]
