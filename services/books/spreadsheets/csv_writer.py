"""Rows as CSV (RFC 4180). Programs get points and ISO times; people get what their spreadsheet takes for numbers and dates in their country."""

import csv
import io
from collections.abc import Sequence
from dataclasses import dataclass
from datetime import datetime
from typing import Final
from zoneinfo import ZoneInfo

from tallystick.network.wire.money import format_amount
from tallystick.services.books.spreadsheets.cells import Amount, Cell, Moment, Row
from tallystick.wallet.tabular.spreadsheet_writer import guarded

BYTE_ORDER_MARK: Final = "\ufeff"
"""Without it, Excel reads Zürich as ZÃ¼rich."""

_WITH_COMMA: Final = frozenset(["az", "be", "bg", "ca", "cs", "da", "de", "el", "es", "et", "eu", "fi", "fr", "gl", "hr", "hu", "hy", "id", "is", "it", "ka", "kk", "lt", "lv", "mk", "nb", "nl", "nn", "no", "pl", "pt", "ro", "ru", "sk", "sl", "sq", "sr", "sv", "tr", "uk", "vi"])  # fmt: skip
"""Languages whose countries mostly write 1.250,75."""
_WITH_POINT: Final = frozenset(["CH", "LI", "DO", "GT", "HN", "MX", "NI", "PA", "PE", "PR", "SV", "US"])  # fmt: skip
"""Countries that speak one of them, and write a decimal point."""


@dataclass(frozen=True, slots=True)
class Style:
    """How a file is written."""

    separator: str = ","
    decimal: str = "."
    for_people: bool = False
    """With a byte-order mark, and times as spreadsheets know them, in the network's zone."""


PLAIN: Final = Style()
"""For programs."""


def style_for(languages: str, decimal: str = "") -> Style:
    """Return how somebody's spreadsheet reads numbers: as `decimal` says (comma or point), else as in the first of his browser's languages."""
    first = languages.split(",", maxsplit=1)[0].partition(";")[0].strip()
    language, _, country = first.replace("_", "-").partition("-")
    comma = language.lower() in _WITH_COMMA and country.upper() not in _WITH_POINT
    if decimal:
        comma = decimal == "comma"
    # Excel separates by semicolons wherever a comma is taken, and in Switzerland.
    separator = ";" if comma or country.upper() in {"CH", "LI"} else ","
    return Style(separator, "," if comma else ".", for_people=True)


def csv_text(rows: Sequence[Row], zone: ZoneInfo, style: Style = PLAIN) -> str:
    """Return these rows as lines."""
    text = io.StringIO()
    writer = csv.writer(text, delimiter=style.separator, lineterminator="\r\n")
    writer.writerows([_written(cell, zone, style) for cell in row] for row in rows)
    return text.getvalue()


def _written(cell: Cell, zone: ZoneInfo, style: Style) -> str:
    match cell:
        case None:
            return ""
        case str():
            return guarded(cell)
        case int():
            return str(cell)
        case Amount(minor, exponent):
            return format_amount(minor, exponent).replace(".", style.decimal)
        case Moment(ms):
            moment = datetime.fromtimestamp(ms / 1000, zone)
            if style.for_people:
                return moment.strftime("%Y-%m-%d %H:%M:%S")
            return moment.isoformat("T", "milliseconds")
