"""Writes spreadsheet output: CSV text escaped against formula injection, and small xlsx workbooks
(ECMA-376 part 1).

Unlike CSV, a workbook preserves text and numbers in every locale. The XML is written directly
because the wallet does not depend on an xlsx library. The books service has its own writer for
large tables.
"""

import io
import re
from collections.abc import Iterable, Sequence
from decimal import Decimal
from html import escape
from typing import Final, TypeAlias
from zipfile import ZIP_DEFLATED, ZipFile

from tallystick.wallet.tabular.number_formats import DIGITS_MAX
from tallystick.wallet.tabular.rows import letters_of

Cell: TypeAlias = str | int | Decimal
"""A cell value. A `Decimal` is displayed with all of its decimal places."""

_BEGINS: Final = r"(^|[;,|\t\r\n\"])"
_FORMULA: Final = r"(?=[\s\"]*[=+\-@\N{FULLWIDTH EQUALS SIGN}\N{FULLWIDTH PLUS SIGN}\N{FULLWIDTH HYPHEN-MINUS}\N{FULLWIDTH COMMERCIAL AT}\t\r])"
_RUNS: Final = re.compile(_BEGINS + _FORMULA)
"""Matches where a formula could start (OWASP, CSV injection): at the start of the text, or after
any character that separates columns in some locale.
"""
_GUARDED: Final = re.compile(f"{_BEGINS}'{_FORMULA}")
_NOT_IN_XML: Final = re.compile(
    r"[\x00-\x08\x0b-\x1f\ud800-\udfff\ufffe\uffff]|_(?=x[0-9A-Fa-f]{4}_)"
)

_PLACES_MAX: Final = 18
"""Maximum number of decimal places for which the workbook defines a format."""
_OWN_FORMATS: Final = 164
"""The first id available for custom number formats."""
_SCHEMAS: Final = "http://schemas.openxmlformats.org"
_MAIN: Final = f'xmlns="{_SCHEMAS}/spreadsheetml/2006/main"'
_RELATED: Final = f"{_SCHEMAS}/officeDocument/2006/relationships"
_TYPE: Final = "application/vnd.openxmlformats-officedocument.spreadsheetml"


def guarded(text: str) -> str:
    """Escape text for CSV by inserting an apostrophe wherever a spreadsheet could start a formula,
    under any column separator.
    """
    return _RUNS.sub(r"\1'", text)


def unguarded(text: str) -> str:
    """Remove the apostrophes that `guarded` inserted."""
    return _GUARDED.sub(r"\1", text)


def workbook_of(name: str, widths: Sequence[int], rows: Iterable[Sequence[Cell]]) -> bytes:
    """Build an xlsx file with one sheet called `name` and a frozen header row. `widths` are the
    column widths in characters.
    """
    parts = {
        "[Content_Types].xml": (
            f'<Types xmlns="{_SCHEMAS}/package/2006/content-types">'
            '<Default Extension="rels" ContentType="application/vnd.openxmlformats-package.relationships+xml"/>'
            '<Default Extension="xml" ContentType="application/xml"/>'
            f'<Override PartName="/xl/workbook.xml" ContentType="{_TYPE}.sheet.main+xml"/>'
            f'<Override PartName="/xl/worksheets/sheet1.xml" ContentType="{_TYPE}.worksheet+xml"/>'
            f'<Override PartName="/xl/styles.xml" ContentType="{_TYPE}.styles+xml"/></Types>'
        ),
        "_rels/.rels": _relations(officeDocument="xl/workbook.xml"),
        "xl/_rels/workbook.xml.rels": _relations(
            worksheet="worksheets/sheet1.xml", styles="styles.xml"
        ),
        "xl/workbook.xml": (
            f'<workbook {_MAIN} xmlns:r="{_RELATED}"><sheets>'
            f'<sheet name="{escape(name)}" sheetId="1" r:id="worksheet"/></sheets></workbook>'
        ),
        "xl/styles.xml": _styles(),
        "xl/worksheets/sheet1.xml": _sheet(widths, rows),
    }
    content = io.BytesIO()
    with ZipFile(content, "w", ZIP_DEFLATED) as packed:
        for path, text in parts.items():
            packed.writestr(path, f'<?xml version="1.0" encoding="UTF-8" standalone="yes"?>{text}')
    return content.getvalue()


def _relations(**targets: str) -> str:
    listed = "".join(
        f'<Relationship Id="{kind}" Type="{_RELATED}/{kind}" Target="{target}"/>'
        for kind, target in targets.items()
    )
    return f'<Relationships xmlns="{_SCHEMAS}/package/2006/relationships">{listed}</Relationships>'


def _styles() -> str:
    """Return the styles XML. Style 0 is the default, and style n + 1 displays n decimal places."""
    codes = [f"#,##0.{'0' * places}".rstrip(".") for places in range(_PLACES_MAX + 1)]
    numbered = list(enumerate(codes, _OWN_FORMATS))
    formats = "".join(f'<numFmt numFmtId="{at}" formatCode="{code}"/>' for at, code in numbered)
    styles = "".join(f'<xf numFmtId="{at}" applyNumberFormat="1"/>' for at, _ in numbered)
    return (
        f"<styleSheet {_MAIN}><numFmts>{formats}</numFmts>"
        '<fonts><font><sz val="11"/><name val="Calibri"/></font></fonts>'
        '<fills><fill><patternFill patternType="none"/></fill><fill><patternFill patternType="gray125"/></fill></fills>'
        "<borders><border/></borders><cellStyleXfs><xf/></cellStyleXfs>"
        f"<cellXfs><xf/>{styles}</cellXfs></styleSheet>"
    )


def _sheet(widths: Sequence[int], rows: Iterable[Sequence[Cell]]) -> str:
    columns = "".join(
        f'<col min="{at}" max="{at}" width="{width}" customWidth="1"/>'
        for at, width in enumerate(widths, 1)
    )
    lines = "".join(
        f'<row r="{number}">'
        + "".join(_cell(f"{letters_of(at)}{number}", cell) for at, cell in enumerate(row, 1))
        + "</row>"
        for number, row in enumerate(rows, 1)
    )
    return (
        f'<worksheet {_MAIN}><sheetViews><sheetView workbookViewId="0">'
        '<pane ySplit="1" topLeftCell="A2" activePane="bottomLeft" state="frozen"/></sheetView></sheetViews>'
        f"<cols>{columns}</cols><sheetData>{lines}</sheetData></worksheet>"
    )


def _cell(place: str, cell: Cell) -> str:
    """Return the XML for one cell. An amount with more digits than a spreadsheet stores is written
    as text, so that it stays exact.
    """
    if isinstance(cell, int):
        return f'<c r="{place}"><v>{cell}</v></c>'
    if isinstance(cell, Decimal):
        text = f"{cell:f}"
        places = len(text.partition(".")[2])
        if len(cell.as_tuple().digits) <= DIGITS_MAX and places <= _PLACES_MAX:
            return f'<c r="{place}" s="{places + 1}"><v>{text}</v></c>'
    else:
        text = escape(_NOT_IN_XML.sub(lambda found: f"_x{ord(found[0]):04X}_", cell))
    if not text:
        return ""
    return f'<c r="{place}" t="inlineStr"><is><t xml:space="preserve">{text}</t></is></c>'
