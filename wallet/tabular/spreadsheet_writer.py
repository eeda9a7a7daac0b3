"""Writes spreadsheet output: CSV text escaped against formula injection, and small xlsx workbooks
(ECMA-376 part 1).

Unlike CSV, a workbook preserves text and numbers in every locale. XlsxWriter builds it in memory,
without temporary files. The books service streams large tables to disk instead.
"""

import io
import re
from collections.abc import Iterable, Sequence
from datetime import UTC, datetime
from decimal import Decimal
from typing import Final, TypeAlias

from tallystick.wallet.tabular.number_formats import DIGITS_MAX

Cell: TypeAlias = str | int | Decimal
"""A cell value. A `Decimal` is displayed with all of its decimal places."""

_FIELD_START: Final = r"(^|[;,|\t\r\n\"])"
_FORMULA: Final = r"(?=[\s\"]*[=+\-@\N{FULLWIDTH EQUALS SIGN}\N{FULLWIDTH PLUS SIGN}\N{FULLWIDTH HYPHEN-MINUS}\N{FULLWIDTH COMMERCIAL AT}\t\r])"
_FORMULA_START: Final = re.compile(_FIELD_START + _FORMULA)
"""Matches where a formula could start (OWASP, CSV injection): at the start of the text, or after
any character that separates columns in some locale.
"""
_ESCAPED_FORMULA: Final = re.compile(f"{_FIELD_START}'{_FORMULA}")
_SURROGATE: Final = re.compile(r"[\ud800-\udfff]")
"""Matches a lone surrogate, which UTF-8 cannot encode."""

_PLACES_MAX: Final = 18
"""Maximum number of decimal places for which the workbook defines a format."""
_CREATED: Final = datetime(1980, 1, 1, tzinfo=UTC)
"""A fixed creation date, so that the output does not depend on the clock."""


def escape_formulas(text: str) -> str:
    """Escape text for CSV by inserting an apostrophe wherever a spreadsheet could start a formula,
    under any column separator.
    """
    return _FORMULA_START.sub(r"\1'", text)


def unescape_formulas(text: str) -> str:
    """Remove the apostrophes that `escape_formulas` inserted."""
    return _ESCAPED_FORMULA.sub(r"\1", text)


def build_workbook(name: str, widths: Sequence[int], rows: Iterable[Sequence[Cell]]) -> bytes:
    """Build an xlsx file with one sheet called `name` and a frozen header row. `widths` are the
    column widths in characters.

    Strings are written as text, so they are never interpreted as formulas, links or numbers. An
    amount with more digits than a spreadsheet stores is also written as text, so that it stays
    exact.
    """
    from xlsxwriter import Workbook  # slow to import, and most commands write no workbook

    content = io.BytesIO()
    book = Workbook(content, {"in_memory": True})
    book.set_properties({"created": _CREATED})
    formats = [
        book.add_format({"num_format": f"#,##0.{'0' * places}".rstrip(".")})
        for places in range(_PLACES_MAX + 1)
    ]
    sheet = book.add_worksheet(name)
    sheet.freeze_panes(1, 0)
    for column, width in enumerate(widths):
        sheet.set_column(column, column, width)
    for row_index, row in enumerate(rows):
        for column, cell in enumerate(row):
            if isinstance(cell, int):
                sheet.write_number(row_index, column, cell)
            elif isinstance(cell, Decimal):
                text = f"{cell:f}"
                _, _, fraction = text.partition(".")
                places = len(fraction)
                if len(cell.as_tuple().digits) <= DIGITS_MAX and places <= _PLACES_MAX:
                    sheet.write_number(row_index, column, cell, formats[places])
                else:
                    sheet.write_string(row_index, column, text)
            elif cell:
                text = _SURROGATE.sub("\N{REPLACEMENT CHARACTER}", cell)
                sheet.write_string(row_index, column, text)
    book.close()
    return content.getvalue()
