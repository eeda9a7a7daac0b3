"""Builds small xlsx and ods files for tests, part by part, following the standards."""

from collections.abc import Sequence
from io import BytesIO
from xml.sax.saxutils import escape
from zipfile import ZIP_DEFLATED, ZipFile

MAIN = "http://schemas.openxmlformats.org/spreadsheetml/2006/main"
LINKS = "http://schemas.openxmlformats.org/officeDocument/2006/relationships"
PACKAGE = "http://schemas.openxmlformats.org/package/2006/relationships"

FORMATS = ("General", "0000", "#,##0.00", "mmm-yy", "#,##0.00\\ [$€-407]", '"INV-"0', "0%")
"""Number formats. A cell's style is an index into this tuple."""


def xlsx_cell(value: object, style: int = 0, formula: str = "") -> str:
    """Return a `<c>` element for a number or text. A formula with the value None was never
    calculated.
    """
    formula_xml = f"<f>{escape(formula)}</f>" if formula else ""
    if value is None:
        return f'<c s="{style}">{formula_xml}</c>'
    if isinstance(value, int | float):
        return f'<c s="{style}">{formula_xml}<v>{value}</v></c>'
    return f'<c s="{style}" t="inlineStr"><is><t>{escape(str(value))}</t></is></c>'


def build_xlsx(
    *sheets: Sequence[Sequence[object]],
    hidden: int = -1,
    extra: str = "",
    hidden_rows: Sequence[int] = (),
    cols: str = "",
    formats: Sequence[str] = FORMATS,
    strikethrough_styles: Sequence[int] = (),
    settings: str = "",
) -> bytes:
    """Return an xlsx file from sheets of rows. Each cell is a value or a result of `cell`.

    `hidden` is the index of a hidden sheet, and `hidden_rows` are the numbers of hidden rows.
    `cols` sets column formatting. `strikethrough_styles` lists the strikethrough styles as indexes
    into `formats`. `settings` are extra workbook elements.
    """
    numbers = range(1, len(sheets) + 1)
    sheet_entries = "".join(
        f'<sheet name="Sheet {n}" sheetId="{n}" r:id="r{n}" state="{"hidden" if n - 1 == hidden else "visible"}"/>'
        for n in numbers
    )
    links = "".join(
        f'<Relationship Id="r{n}" Type="{LINKS}/worksheet" Target="worksheets/sheet{n}.xml"/>'
        for n in numbers
    )
    codes = "".join(
        f'<numFmt numFmtId="{200 + n}" formatCode="{escape(code, {chr(34): "&quot;"})}"/>'
        for n, code in enumerate(formats)
    )
    styles = "".join(
        f'<xf numFmtId="{200 + n}" fontId="{int(n in strikethrough_styles)}"/>'
        for n in range(len(formats))
    )
    fonts = '<fonts><font><strike val="0"/></font><font><b/><strike/></font></fonts>'
    parts = {
        "_rels/.rels": f'<Relationships xmlns="{PACKAGE}"><Relationship Id="r" Type="{LINKS}/officeDocument" Target="/xl/workbook.xml"/></Relationships>',
        "xl/workbook.xml": f'<workbook xmlns="{MAIN}" xmlns:r="{LINKS}">{settings}<sheets>{sheet_entries}</sheets></workbook>',
        "xl/_rels/workbook.xml.rels": f'<Relationships xmlns="{PACKAGE}">{links}<Relationship Id="s" Type="{LINKS}/styles" Target="styles.xml"/></Relationships>',
        "xl/styles.xml": f'<styleSheet xmlns="{MAIN}"><numFmts>{codes}</numFmts>{fonts}<cellStyleXfs><xf numFmtId="9"/></cellStyleXfs><cellXfs>{styles}</cellXfs></styleSheet>',
    }
    for number, rows in zip(numbers, sheets, strict=True):
        body = "".join(
            f"<row hidden='{int(n in hidden_rows)}'>{''.join(map(_to_cell_xml, row))}</row>"
            for n, row in enumerate(rows, start=1)
        )
        parts[f"xl/worksheets/sheet{number}.xml"] = (
            f'{extra}<worksheet xmlns="{MAIN}">{cols}<sheetData>{body}</sheetData></worksheet>'
        )
    return build_zip(parts)


def build_zip(parts: dict[str, str | bytes]) -> bytes:
    """Return a zip file with these parts."""
    file = BytesIO()
    with ZipFile(file, "w", ZIP_DEFLATED) as archive:
        for name, content in parts.items():
            archive.writestr(name, content)
    return file.getvalue()


def _to_cell_xml(value: object) -> str:
    text = str(value)
    return text if text.startswith("<c") else xlsx_cell(value)


OFFICE = "urn:oasis:names:tc:opendocument:xmlns"


def ods_cell(value: object, text: str, kind: str = "float", more: str = "") -> str:
    """Return an ods cell, which has both a stored value and displayed text."""
    name = "date-value" if kind == "date" else "value"
    return f'<table:table-cell office:value-type="{kind}" office:{name}="{value}" {more}><text:p>{escape(text)}</text:p></table:table-cell>'


def build_ods(*sheets: Sequence[Sequence[object]], rows: str = "", columns: str = "") -> bytes:
    """Return an ods file from sheets of rows. Each cell is text or a result of `shown`.

    The style "struck" is strikethrough, and "unseen" hides a sheet. `rows` are attributes for every
    row, and `columns` are elements that precede the rows.
    """

    def to_cell_xml(value: object) -> str:
        text = str(value)
        if text.startswith("<table"):
            return text
        return f'<table:table-cell office:value-type="string"><text:p>{escape(text)}</text:p></table:table-cell>'

    body = "".join(
        f'<table:table table:name="Sheet {number}">{columns}'
        + "".join(
            f"<table:table-row {rows}>{''.join(map(to_cell_xml, row))}</table:table-row>"
            for row in sheet
        )
        + '<table:table-row table:number-rows-repeated="1048000"><table:table-cell table:number-columns-repeated="16384"/></table:table-row></table:table>'
        for number, sheet in enumerate(sheets, start=1)
    )
    namespaces = " ".join(
        f'xmlns:{name}="{OFFICE}:{name}:1.0"' for name in ("office", "table", "text", "style", "fo")
    )
    styles = (
        '<style:style style:name="struck" style:family="table-cell"><style:text-properties style:text-line-through-style="solid"/></style:style>'
        '<style:style style:name="heir" style:family="table-cell" style:parent-style-name="struck"/>'
    )
    document = f"<office:document-content {namespaces}><office:automatic-styles>{styles}</office:automatic-styles><office:body><office:spreadsheet>{body}</office:spreadsheet></office:body></office:document-content>"
    return build_zip(
        {"mimetype": "application/vnd.oasis.opendocument.spreadsheet", "content.xml": document}
    )
