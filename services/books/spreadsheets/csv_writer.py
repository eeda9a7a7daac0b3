"""Writes rows as CSV (RFC 4180), either machine-readable or localized for a user's spreadsheet.

The machine-readable style uses decimal points and ISO 8601 times.
"""

import csv
import io
from collections.abc import Sequence
from dataclasses import dataclass
from datetime import datetime
from typing import Final
from zoneinfo import ZoneInfo

from tallystick.network.wire.money import format_amount
from tallystick.services.books.spreadsheets.cells import Amount, Cell, Row, TimestampCell
from tallystick.wallet.tabular.spreadsheet_writer import escape_formulas

BYTE_ORDER_MARK: Final = "\ufeff"
"""Without it, Excel reads Zürich as ZÃ¼rich."""

_WITH_COMMA: Final = frozenset(["az", "be", "bg", "ca", "cs", "da", "de", "el", "es", "et", "eu", "fi", "fr", "gl", "hr", "hu", "hy", "id", "is", "it", "ka", "kk", "lt", "lv", "mk", "nb", "nl", "nn", "no", "pl", "pt", "ro", "ru", "sk", "sl", "sq", "sr", "sv", "tr", "uk", "vi"])  # fmt: skip
"""Languages whose countries mostly use a decimal comma, as in 1.250,75."""
_WITH_POINT: Final = frozenset(["CH", "LI", "DO", "GT", "HN", "MX", "NI", "PA", "PE", "PR", "SV", "US"])  # fmt: skip
"""Countries that use one of those languages but write a decimal point."""


@dataclass(frozen=True, slots=True)
class CsvStyle:
    """The formatting options of a CSV file."""

    separator: str = ","
    decimal: str = "."
    for_people: bool = False
    """Whether to add a byte order mark and use a spreadsheet-friendly time format in the network's
    zone.
    """


PLAIN: Final = CsvStyle()
"""The machine-readable style."""


def style_for(languages: str, decimal: str = "") -> CsvStyle:
    """Return the CSV style that suits a user's spreadsheet application.

    `decimal` ("comma" or "point") sets the decimal mark. If it is empty, the first of the browser's
    `languages` decides.
    """
    first = languages.split(",", maxsplit=1)[0].partition(";")[0].strip()
    language, _, country = first.replace("_", "-").partition("-")
    comma = language.lower() in _WITH_COMMA and country.upper() not in _WITH_POINT
    if decimal:
        comma = decimal == "comma"
    # Excel expects semicolons wherever the decimal mark is a comma, and also in Switzerland.
    separator = ";" if comma or country.upper() in {"CH", "LI"} else ","
    return CsvStyle(separator, "," if comma else ".", for_people=True)


def csv_text(rows: Sequence[Row], zone: ZoneInfo, style: CsvStyle = PLAIN) -> str:
    """Format rows as CSV text."""
    text = io.StringIO()
    writer = csv.writer(text, delimiter=style.separator, lineterminator="\r\n")
    writer.writerows([_written(cell, zone, style) for cell in row] for row in rows)
    return text.getvalue()


def _written(cell: Cell, zone: ZoneInfo, style: CsvStyle) -> str:
    match cell:
        case None:
            return ""
        case str():
            return escape_formulas(cell)
        case int():
            return str(cell)
        case Amount(minor, exponent):
            return format_amount(minor, exponent).replace(".", style.decimal)
        case TimestampCell(ms):
            moment = datetime.fromtimestamp(ms / 1000, zone)
            if style.for_people:
                return moment.strftime("%Y-%m-%d %H:%M:%S")
            return moment.isoformat("T", "milliseconds")
