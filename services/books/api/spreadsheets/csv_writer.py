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
from tallystick.services.books.api.spreadsheets.cells import Amount, Cell, Row, TimestampCell
from tallystick.wallet.tabular.spreadsheet_writer import escape_formulas

BYTE_ORDER_MARK: Final = "\ufeff"
"""Without it, Excel reads Zürich as ZÃ¼rich."""

_DECIMAL_COMMA_LANGUAGES: Final = frozenset(
    "az be bg ca cs da de el es et eu fi fr gl hr hu hy id is it ka kk lt lv mk nb nl nn "  # noqa: SIM905
    "no pl pt ro ru sk sl sq sr sv tr uk vi".split()
)
"""Languages whose countries mostly use a decimal comma, as in 1.250,75."""
_DECIMAL_POINT_COUNTRIES: Final = frozenset(
    ["CH", "LI", "DO", "GT", "HN", "MX", "NI", "PA", "PE", "PR", "SV", "US"]
)
"""Countries that use one of those languages but write a decimal point."""


@dataclass(frozen=True, slots=True)
class CsvStyle:
    """The formatting options of a CSV file."""

    separator: str = ","
    decimal: str = "."
    is_localized: bool = False
    """Whether to add a byte order mark and use a spreadsheet-friendly time format in the network's
    zone.
    """


PLAIN: Final = CsvStyle()
"""The machine-readable style."""


def choose_csv_style(languages: str, decimal: str = "") -> CsvStyle:
    """Return the CSV style that suits a user's spreadsheet application.

    `decimal` ("comma" or "point") sets the decimal mark. If it is empty, the first of the browser's
    `languages` decides.
    """
    first_preference = languages.partition(",")[0]
    locale = first_preference.partition(";")[0].strip()
    language, _, country = locale.replace("_", "-").partition("-")
    uses_comma = (
        language.lower() in _DECIMAL_COMMA_LANGUAGES
        and country.upper() not in _DECIMAL_POINT_COUNTRIES
    )
    if decimal:
        uses_comma = decimal == "comma"
    # Excel expects semicolons wherever the decimal mark is a comma, and also in Switzerland.
    separator = ";" if uses_comma or country.upper() in {"CH", "LI"} else ","
    return CsvStyle(separator, "," if uses_comma else ".", is_localized=True)


def format_csv(rows: Sequence[Row], zone: ZoneInfo, style: CsvStyle = PLAIN) -> str:
    buffer = io.StringIO()
    writer = csv.writer(buffer, delimiter=style.separator, lineterminator="\r\n")
    writer.writerows([_format_cell(cell, zone, style) for cell in row] for row in rows)
    return buffer.getvalue()


def _format_cell(cell: Cell, zone: ZoneInfo, style: CsvStyle) -> str:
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
            timestamp = datetime.fromtimestamp(ms / 1000, zone)
            if style.is_localized:
                return timestamp.strftime("%Y-%m-%d %H:%M:%S")
            return timestamp.isoformat("T", "milliseconds")
