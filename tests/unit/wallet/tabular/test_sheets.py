"""For real-world workbooks, either the displayed amounts are paid or nothing is."""

from datetime import UTC, datetime, timedelta, timezone
from io import BytesIO
from zipfile import ZipFile

import pytest

from tallystick.wallet.core.payment_file import PaymentFile, parse_payment_file
from tallystick.wallet.tabular import ods_reader
from tests.unit.wallet import workbooks
from tests.unit.wallet.networks import small_network
from tests.unit.wallet.workbooks import ods_cell, xlsx_cell

NETWORK = small_network()
PAYER, CREDITOR = NETWORK.accounts[1], NETWORK.accounts[2].hex()
HEADER = ("id", "creditor", "amount", "asset")
BERLIN = timezone(timedelta(hours=1))
X15 = (
    '<extLst><ext xmlns:x15="http://schemas.microsoft.com/office/spreadsheetml/2010/11/main">'
    '<x15:workbookPr chartTrackingRefBase="1"/></ext></extLst>'
)


def parse_workbook(content: bytes) -> PaymentFile:
    return parse_payment_file(
        content, NETWORK.terms, PAYER, local=lambda time: time.replace(tzinfo=BERLIN)
    )


def amount_or_error(content: bytes) -> int | str:
    """Return the amount of the file's only payment in minor units, or the error message."""
    file = parse_workbook(content)
    (result,) = file.lines or file.errors
    return result.amount_minor if file.lines else str(result)  # type: ignore[union-attr]


def parse_formatted_amount(held: object, code: str, asset: str = "USD") -> int | str:
    """Return the result of `one` for an amount cell with the number format `code`."""
    row = ["a", CREDITOR, xlsx_cell(held, style=1), asset]
    return amount_or_error(workbooks.build_xlsx([HEADER, row], formats=("General", code)))


@pytest.mark.parametrize(
    ("held", "code", "asset", "minor"),
    [
        (1250.75, "General", "USD", 125_075),
        (1250.75, "#,##0.00", "USD", 125_075),
        (1250.75, "[$$-409]#,##0.00", "USD", 125_075),
        (1250.75, '_-* #,##0.00\\ "USD"_-;\\-* #,##0.00\\ "USD"_-', "USD", 125_075),
        (1250, "#,##0", "USD", 125_000),
        (1250, "#,##0.--", "USD", 125_000),
        (1000 / 3, "0.00", "USD", 33_333),
        (0.1 + 0.2, "General", "USD", 30),
        (1250.4, "#,##0", "JPY", 1_250),
        (1234567890123.25, "#,##0.00", "USD", 123_456_789_012_325),
    ],
)
def test_amount_matches_displayed_value(held: float, code: str, asset: str, minor: int) -> None:
    assert parse_formatted_amount(held, code, asset) == minor


@pytest.mark.parametrize(
    ("held", "code", "cause"),
    [
        (
            12.5,
            "0",
            "cell C2 (amount): the cell shows 13 but contains 12.5: format the column as a number with 2 decimals",
        ),
        (1250, "#,##0.00,", "shows 1.25 but contains 1250"),
        (123456789.25, "General", "shows 123456789.3 but contains 123456789.25"),
        (0.125, "0.0%", "includes the unit '%'"),
        (1250, "#,##0.00 [$€-407]", "'1250.00 €' includes the unit '€', but the asset is USD"),
        (1250.5, "# ?/?", "shows '1250.5 in the format # ?/?'"),
        (1250, ";;;", "shows no number but contains 1250"),
        (-12.5, "0.00;[Red]0.00", "'-12.50' is not an amount"),
        (12.505, "0.000", "'12.505' has more than 2 decimals"),
    ],
)
def test_misleadingly_formatted_amount_is_refused(held: float, code: str, cause: str) -> None:
    assert cause in str(parse_formatted_amount(held, code))


def test_sixteen_digit_amount_is_not_silently_rounded() -> None:
    exact = '<c s="1"><v>12345678901234.56</v></c>'
    message = str(amount_or_error(workbooks.build_xlsx([HEADER, ["a", CREDITOR, exact, "USD"]])))
    assert "the cell contains 12345678901234.56, but spreadsheets keep only 15 digits" in message
    assert (
        amount_or_error(workbooks.build_xlsx([HEADER, ["a", CREDITOR, "12345678901234.56", "USD"]]))
        == 1_234_567_890_123_456
    )


def test_formula_result_is_used_unless_stale() -> None:
    sheet = [HEADER, ["a", CREDITOR, xlsx_cell(12.5, formula="B7*2"), "USD"]]
    assert amount_or_error(workbooks.build_xlsx(sheet)) == 1_250
    stale = workbooks.build_xlsx(sheet, settings='<calcPr fullCalcOnLoad="1"/>')
    assert "the formula '=B7*2' has no reliable result in the file" in str(amount_or_error(stale))


@pytest.mark.parametrize("place", range(4))
def test_struck_out_row_is_refused(place: int) -> None:
    """A user who struck the line out expects it not to be paid."""
    row: list[object] = ["a", CREDITOR, 4, "USD"]
    row[place] = xlsx_cell(row[place], style=2)
    file = parse_workbook(
        workbooks.build_xlsx([HEADER, row, ["b", CREDITOR, 5, "USD"]], strikethrough_styles=[2])
    )
    assert [line.id_text for line in file.lines] == ["b"]
    assert [str(error) for error in file.errors] == [
        "row 2: struck out: delete the row, or remove the strikethrough if it should be paid"
    ]


def test_partial_strikethrough_is_detected_except_in_remarks() -> None:
    rich_text = '<c t="inlineStr"><is><r><rPr><strike/></rPr><t>4</t></r><r><t>5</t></r></is></c>'
    assert "struck out" in str(
        amount_or_error(workbooks.build_xlsx([HEADER, ["a", CREDITOR, rich_text, "USD"]]))
    )
    remark = [(*HEADER, "remark"), ["a", CREDITOR, 4, "USD", xlsx_cell("old", style=1)]]
    assert amount_or_error(workbooks.build_xlsx(remark, strikethrough_styles=[1])) == 400


def read_settle_by(content: bytes) -> datetime:
    (line,) = parse_workbook(content).lines
    return datetime.fromtimestamp(line.settle_by_ms / 1_000, UTC)


@pytest.mark.parametrize(
    ("held", "settings", "moment"),
    [
        (46387, "", "2026-12-31T22:59:59.999+00:00"),
        (46387.5, "", "2026-12-31T11:00:00+00:00"),
        (44925, '<workbookPr date1904="1"/>', "2026-12-31T22:59:59.999+00:00"),
        (44925, f'<workbookPr date1904="1"/>{X15}', "2026-12-31T22:59:59.999+00:00"),
    ],
)
def test_date_cell_uses_local_time(held: float, settings: str, moment: str) -> None:
    sheet = [(*HEADER, "settle_by"), ["a", CREDITOR, 4, "USD", xlsx_cell(held, style=3)]]
    actual = read_settle_by(workbooks.build_xlsx(sheet, settings=settings))
    assert actual == datetime.fromisoformat(moment)


ODS_HEADER = (*HEADER, "settle_by", "note")


def test_ods_sheet_is_read_as_displayed() -> None:
    rows: list[list[object]] = [
        [ods_cell(1, "0001"), CREDITOR, ods_cell("1250.75", "1.250,75 $", "currency"), "usd"],
        [
            "Miete März",
            CREDITOR,
            ods_cell("333.333333333333", "333,33"),
            "USD",
            ods_cell("2026-12-31", "31.12.26", "date"),
            "x",
        ],
        ["b", CREDITOR, ods_cell("1250", "1.250"), "USD"],
        ["c", CREDITOR, "1.250,50", "USD"],
    ]
    file = parse_workbook(workbooks.build_ods([["Salaries"], ODS_HEADER, *rows]))
    assert file.errors == ()
    assert [(line.number, line.id_text, line.amount_minor) for line in file.lines] == [
        (3, "0001", 125_075),
        (4, "Miete März", 33_333),
        (5, "b", 125_000),
        (6, "c", 125_050),
    ]
    assert file.lines[1].settle_by_ms == 1_798_757_999_999


@pytest.mark.parametrize(
    ("written", "cause"),
    [
        (ods_cell("12.5", "13"), "cell C2 (amount): the cell shows 13 but contains 12.5"),
        (ods_cell("1250", "1,25"), "shows 1,25 but contains 1250"),
        (ods_cell("0.125", "12,5%", "percentage"), "includes the unit '%'"),
        (ods_cell("4", "4", more='table:style-name="heir"'), "row 2: struck out"),
        (
            ods_cell("2026-12-01", "Dez 26", "date"),
            "has converted this amount to the date '2026-12-01'",
        ),
        (
            '<table:table-cell table:formula="of:=[.A1]*2"/>',
            "the formula '=[.A1]*2' has no reliable result",
        ),
        ("#REF!", "is not an amount"),
    ],
)
def test_ambiguous_ods_cell_is_refused(written: str, cause: str) -> None:
    content = workbooks.build_ods([HEADER, ["a", CREDITOR, written, "USD"]])
    assert cause in str(amount_or_error(content))


def test_ods_comments_are_ignored_and_hidden_parts_refused(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    comment = '<table:table-cell office:value-type="string"><office:annotation><text:p>ask Ann</text:p></office:annotation><text:p>U<text:span>S</text:span>D</text:p></table:table-cell>'
    row = ["a", CREDITOR, ods_cell(4, "4"), comment]
    assert amount_or_error(workbooks.build_ods([HEADER, row])) == 400
    assert "hidden or filtered out" in str(
        amount_or_error(workbooks.build_ods([HEADER, row], rows='table:visibility="filter"'))
    )
    column = '<table:table-column table:number-columns-repeated="3"/><table:table-column table:visibility="collapse"/>'
    assert "the column 'asset' is hidden" in str(
        amount_or_error(workbooks.build_ods([HEADER, row], columns=column))
    )
    assert "2 sheets have payments" in str(
        amount_or_error(workbooks.build_ods([HEADER, row], [HEADER, row]))
    )
    monkeypatch.setattr(ods_reader, "ROWS_MAX", 1)
    assert parse_workbook(workbooks.build_ods([HEADER, row])).lines == ()


def unzip_parts(content: bytes) -> dict[str, str]:
    with ZipFile(BytesIO(content)) as archive:
        return {name: archive.read(name).decode() for name in archive.namelist()}


def replace_in_parts(content: bytes, old: str, new: str) -> bytes:
    parts = unzip_parts(content)
    assert any(old in text for text in parts.values())
    return workbooks.build_zip({name: text.replace(old, new) for name, text in parts.items()})


def list_paid_and_struck(content: bytes) -> tuple[list[str], list[int]]:
    file = parse_workbook(content)
    assert all("struck out" in str(error) for error in file.errors)
    return [line.id_text for line in file.lines], [error.line for error in file.errors]


def apply_style(row: tuple[str, ...], style: str) -> list[str]:
    return [ods_cell("", text, "string", f'table:style-name="{style}"') for text in row]


WITHDRAWN, DUE = ("a", CREDITOR, "4", "USD"), ("b", CREDITOR, "5", "USD")


@pytest.mark.parametrize(
    ("columns", "rows", "is_struck"),
    [
        ('<table:table-column table:default-cell-style-name="heir"/>', "", True),
        (
            '<table:table-column table:number-columns-repeated="3"/><table:table-column table:number-columns-repeated="1020" table:default-cell-style-name="struck"/>',
            "",
            True,
        ),
        (
            '<table:table-column table:number-columns-repeated="4"/><table:table-column table:default-cell-style-name="struck"/>',
            "",
            False,
        ),
        ("", 'table:default-cell-style-name="struck"', True),
        (
            '<table:table-column table:default-cell-style-name="struck"/>',
            'table:default-cell-style-name="Default"',
            False,
        ),
    ],
)
def test_ods_cell_inherits_row_or_column_style(columns: str, rows: str, is_struck: bool) -> None:
    sheet = [apply_style(HEADER, "Default"), WITHDRAWN, apply_style(DUE, "Default")]
    result = list_paid_and_struck(workbooks.build_ods(sheet, rows=rows, columns=columns))
    assert result == ((["b"], [2]) if is_struck else (["a", "b"], []))


def test_ods_style_families_are_not_confused() -> None:
    content = workbooks.build_ods([HEADER, apply_style(WITHDRAWN, "struck"), DUE])
    closing_tag = "</office:automatic-styles>"
    graphic_style = '<style:style style:name="struck" style:family="graphic"/>'
    assert list_paid_and_struck(
        replace_in_parts(content, closing_tag, graphic_style + closing_tag)
    ) == (["b"], [2])


def test_ods_default_cell_style_is_inherited() -> None:
    closing_tag = "</office:automatic-styles>"
    default = (
        '<style:default-style style:family="table-cell">'
        '<style:text-properties style:text-line-through-style="solid"/></style:default-style>'
    )
    content = replace_in_parts(
        workbooks.build_ods([HEADER, WITHDRAWN]), closing_tag, default + closing_tag
    )
    assert list_paid_and_struck(content) == ([], [2])


@pytest.mark.parametrize(
    ("cols", "row", "is_struck"),
    [
        ('<cols><col min="3" max="16384" style="1"/></cols>', "", True),
        ('<cols><col min="5" max="5" style="1"/></cols>', "", False),
        ("", 's="1" customFormat="1"', True),
        ("", 's="1"', False),
    ],
)
def test_unstyled_xlsx_cell_inherits_row_or_column_style(
    cols: str, row: str, is_struck: bool
) -> None:
    unstyled = [xlsx_cell(text).replace(' s="0"', "") for text in WITHDRAWN]
    content = workbooks.build_xlsx([HEADER, unstyled, DUE], cols=cols, strikethrough_styles=[1])
    result = list_paid_and_struck(replace_in_parts(content, "<row ", f"<row {row} "))
    assert result == ((["b"], [2]) if is_struck else (["a", "b"], []))


@pytest.mark.parametrize("rename", [str.upper, str.title, lambda name: name.replace("/", "\\")])
def test_xlsx_part_names_ignore_case_and_slashes(rename) -> None:
    parts = unzip_parts(workbooks.build_xlsx([HEADER, DUE]))
    assert (
        amount_or_error(workbooks.build_zip({rename(name): text for name, text in parts.items()}))
        == 500
    )


def test_duplicate_xlsx_part_names_are_refused() -> None:
    parts = unzip_parts(workbooks.build_xlsx([HEADER, DUE]))
    duplicate_sheet = unzip_parts(workbooks.build_xlsx([HEADER, WITHDRAWN]))[
        "xl/worksheets/sheet1.xml"
    ]
    assert "corrupt" in str(
        amount_or_error(workbooks.build_zip(parts | {"xl/worksheets/Sheet1.xml": duplicate_sheet}))
    )


SHEET = [HEADER, DUE, WITHDRAWN]
STRUCK, UNSTRUCK = "<dxf><font><strike/></font></dxf>", '<dxf><font><strike val="0"/></font></dxf>'


def find_refused_row(content: bytes) -> int | None:
    file = parse_workbook(content)
    if not file.errors:
        assert len(file.lines) == 2
        return None
    (error,) = file.errors
    assert "delete the cancelled rows and the rule" in str(error)
    assert not file.lines  # so --skip-bad pays nothing either
    return error.line


def build_rule(cells: str, *formats: int) -> str:
    rules = "".join(f'<cfRule dxfId="{index}"><formula>$E2</formula></cfRule>' for index in formats)
    return f'<conditionalFormatting sqref="{cells}">{rules}</conditionalFormatting>'


def build_x14_rule(cells: str, dxf: str) -> str:
    return (
        '<extLst><ext xmlns="urn:x14" xmlns:xm="urn:xm"><conditionalFormattings>'
        f"<conditionalFormatting><cfRule><xm:f>Other!A1</xm:f>{dxf}</cfRule>"
        f"<xm:sqref>{cells}</xm:sqref></conditionalFormatting>"
        "</conditionalFormattings></ext></extLst>"
    )


@pytest.mark.parametrize(
    ("rules", "row"),
    [
        (build_rule("A2:D3", 1), 2),
        (build_rule("A1 $C$3", 1, 0), 3),
        (build_rule("A:D", 1), 2),
        (build_rule("A1:XFD1048576", 1), 2),
        (build_rule("A1:D1 A4:D9", 1) + build_rule("A2:D3", 0, 2), None),
        (build_x14_rule("A3:D3", STRUCK), 3),
        (build_x14_rule("A4:D9", STRUCK), None),
        (build_x14_rule("A2:D3", UNSTRUCK), None),
    ],
)
def test_xlsx_strikethrough_rule_over_payments_is_refused(rules: str, row: int | None) -> None:
    content = replace_in_parts(workbooks.build_xlsx(SHEET), "</sheetData>", f"</sheetData>{rules}")
    formats = f"</cellXfs><dxfs><dxf/>{STRUCK}{UNSTRUCK}</dxfs>"
    assert find_refused_row(replace_in_parts(content, "</cellXfs>", formats)) == row


@pytest.mark.parametrize(("style", "row"), [("heir", 3), ("Default", None)])
def test_ods_style_map_with_strikethrough_is_refused(style: str, row: int | None) -> None:
    content = workbooks.build_ods([HEADER, DUE, apply_style(WITHDRAWN, "mapped")])
    end = "</office:automatic-styles>"
    mapped = (
        '<style:style style:name="mapped" style:family="table-cell">'
        f'<style:map style:apply-style-name="{style}"/></style:style>'
    )
    assert find_refused_row(replace_in_parts(content, end, mapped + end)) == row


@pytest.mark.parametrize(
    ("cells", "rule", "row"),
    [
        ("'May 1'.A3:'May 1'.D9", 'condition c:apply-style-name="Not due"', 3),
        ("S1.A1:S1.A1 S1.C2:S1.C2", 'date-is c:style="struck"', 2),
        ("'A2 b.A2'.A4:'A2 b.A2'.D9", 'condition c:apply-style-name="struck"', None),
        ("S1.A2:S1.D3", 'condition c:apply-style-name="Default"', None),
    ],
)
def test_ods_strikethrough_rule_over_payments_is_refused(
    cells: str, rule: str, row: int | None
) -> None:
    rules = (
        '<c:conditional-formats xmlns:c="urn:calcext">'
        f'<c:conditional-format c:target-range-address="{cells}"><c:{rule}/>'
        "</c:conditional-format></c:conditional-formats></table:table>"
    )
    content = replace_in_parts(workbooks.build_ods(SHEET), "</table:table>", rules)
    content = replace_in_parts(content, '"heir"', '"Not_20_due" style:display-name="Not due"')
    assert find_refused_row(content) == row
