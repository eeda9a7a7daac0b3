"""For real-world workbooks, either the displayed amounts are paid or nothing is."""

from datetime import UTC, datetime, timedelta, timezone
from io import BytesIO
from zipfile import ZipFile

import pytest

from tallystick.wallet.core.payment_file import PaymentFile, parse
from tallystick.wallet.tabular import ods_reader
from tests.unit.wallet import workbooks
from tests.unit.wallet.networks import small_network
from tests.unit.wallet.workbooks import cell, shown

NETWORK = small_network()
PAYER, CREDITOR = NETWORK.accounts[1], NETWORK.accounts[2].hex()
HEAD = ("id", "creditor", "amount", "asset")
BERLIN = timezone(timedelta(hours=1))
X15 = (
    '<extLst><ext xmlns:x15="http://schemas.microsoft.com/office/spreadsheetml/2010/11/main">'
    '<x15:workbookPr chartTrackingRefBase="1"/></ext></extLst>'
)


def read(content: bytes) -> PaymentFile:
    return parse(content, NETWORK.terms, PAYER, local=lambda time: time.replace(tzinfo=BERLIN))


def one(content: bytes) -> int | str:
    """Return the amount of the file's only payment in minor units, or the error message."""
    file = read(content)
    (found,) = file.lines or file.faults
    return found.amount_minor if file.lines else str(found)  # type: ignore[union-attr]


def amount(held: object, code: str, asset: str = "USD") -> int | str:
    """Return the result of `one` for an amount cell with the number format `code`."""
    row = ["a", CREDITOR, cell(held, style=1), asset]
    return one(workbooks.workbook([HEAD, row], formats=("General", code)))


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
def test_an_amount_is_what_its_cell_shows(held: float, code: str, asset: str, minor: int) -> None:
    assert amount(held, code, asset) == minor


@pytest.mark.parametrize(
    ("held", "code", "cause"),
    [
        (12.5, "0", "cell C2 (amount): the cell shows 13 but contains 12.5: format the column as a number with 2 decimals"),
        (1250, "#,##0.00,", "shows 1.25 but contains 1250"),
        (123456789.25, "General", "shows 123456789.3 but contains 123456789.25"),
        (0.125, "0.0%", "includes the unit '%'"),
        (1250, "#,##0.00 [$€-407]", "'1250.00 €' includes the unit '€', but the asset is USD"),
        (1250.5, "# ?/?", "shows '1250.5 in the format # ?/?'"),
        (1250, ";;;", "shows no number but contains 1250"),
        (-12.5, "0.00;[Red]0.00", "'-12.50' is not an amount"),
        (12.505, "0.000", "'12.505' has more than 2 decimals"),
    ],
)  # fmt: skip
def test_a_cell_that_shows_another_amount_than_it_holds_is_asked_back(
    held: float, code: str, cause: str
) -> None:
    assert cause in str(amount(held, code))


def test_an_amount_of_sixteen_digits_is_not_rounded_in_silence() -> None:
    exact = '<c s="1"><v>12345678901234.56</v></c>'
    said = str(one(workbooks.workbook([HEAD, ["a", CREDITOR, exact, "USD"]])))
    assert "the cell contains 12345678901234.56, but spreadsheets keep only 15 digits" in said
    assert one(workbooks.workbook([HEAD, ["a", CREDITOR, "12345678901234.56", "USD"]])) == 1_234_567_890_123_456  # fmt: skip


def test_a_formula_counts_by_its_result_unless_that_may_be_old() -> None:
    sheet = [HEAD, ["a", CREDITOR, cell(12.5, formula="B7*2"), "USD"]]
    assert one(workbooks.workbook(sheet)) == 1_250
    stale = workbooks.workbook(sheet, settings='<calcPr fullCalcOnLoad="1"/>')
    assert "the formula '=B7*2' has no reliable result in the file" in str(one(stale))


@pytest.mark.parametrize("place", range(4))
def test_a_line_that_is_struck_out_is_asked_back(place: int) -> None:
    """A user who struck the line out expects it not to be paid."""
    row: list[object] = ["a", CREDITOR, 4, "USD"]
    row[place] = cell(row[place], style=2)
    file = read(workbooks.workbook([HEAD, row, ["b", CREDITOR, 5, "USD"]], struck=[2]))
    assert [line.id_text for line in file.lines] == ["b"]
    assert [str(each) for each in file.faults] == [
        "row 2: struck out: delete the row, or remove the strikethrough if it should be paid"
    ]


def test_a_part_that_is_struck_out_counts_and_a_struck_remark_does_not() -> None:
    pieces = '<c t="inlineStr"><is><r><rPr><strike/></rPr><t>4</t></r><r><t>5</t></r></is></c>'
    assert "struck out" in str(one(workbooks.workbook([HEAD, ["a", CREDITOR, pieces, "USD"]])))
    remark = [(*HEAD, "remark"), ["a", CREDITOR, 4, "USD", cell("old", style=1)]]
    assert one(workbooks.workbook(remark, struck=[1])) == 400


def settle_by(content: bytes) -> datetime:
    (line,) = read(content).lines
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
def test_a_date_cell_is_a_day_or_a_time_of_this_computer(
    held: float, settings: str, moment: str
) -> None:
    sheet = [(*HEAD, "settle_by"), ["a", CREDITOR, 4, "USD", cell(held, style=3)]]
    found = settle_by(workbooks.workbook(sheet, settings=settings))
    assert found == datetime.fromisoformat(moment)


OPEN = (*HEAD, "settle_by", "note")


def test_a_sheet_of_libreoffice_is_read_as_people_see_it() -> None:
    rows: list[list[object]] = [
        [shown(1, "0001"), CREDITOR, shown("1250.75", "1.250,75 $", "currency"), "usd"],
        ["Miete März", CREDITOR, shown("333.333333333333", "333,33"), "USD", shown("2026-12-31", "31.12.26", "date"), "x"],
        ["b", CREDITOR, shown("1250", "1.250"), "USD"],
        ["c", CREDITOR, "1.250,50", "USD"],
    ]  # fmt: skip
    file = read(workbooks.open_document([["Salaries"], OPEN, *rows]))
    assert file.faults == ()
    assert [(line.number, line.id_text, line.amount_minor) for line in file.lines] == [
        (3, "0001", 125_075), (4, "Miete März", 33_333), (5, "b", 125_000), (6, "c", 125_050),
    ]  # fmt: skip
    assert file.lines[1].settle_by_ms == 1_798_757_999_999


@pytest.mark.parametrize(
    ("written", "cause"),
    [
        (shown("12.5", "13"), "cell C2 (amount): the cell shows 13 but contains 12.5"),
        (shown("1250", "1,25"), "shows 1,25 but contains 1250"),
        (shown("0.125", "12,5%", "percentage"), "includes the unit '%'"),
        (shown("4", "4", more='table:style-name="heir"'), "row 2: struck out"),
        (shown("2026-12-01", "Dez 26", "date"), "has converted this amount to the date '2026-12-01'"),
        ('<table:table-cell table:formula="of:=[.A1]*2"/>', "the formula '=[.A1]*2' has no reliable result"),
        ("#REF!", "is not an amount"),
    ],
)  # fmt: skip
def test_what_is_doubtful_in_a_sheet_of_libreoffice_is_asked_back(written: str, cause: str) -> None:
    content = workbooks.open_document([HEAD, ["a", CREDITOR, written, "USD"]])
    assert cause in str(one(content))


def test_comments_repeated_cells_and_hidden_parts_of_such_a_sheet(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    comment = '<table:table-cell office:value-type="string"><office:annotation><text:p>ask Ann</text:p></office:annotation><text:p>U<text:span>S</text:span>D</text:p></table:table-cell>'
    row = ["a", CREDITOR, shown(4, "4"), comment]
    assert one(workbooks.open_document([HEAD, row])) == 400
    assert "hidden or filtered out" in str(one(workbooks.open_document([HEAD, row], rows='table:visibility="filter"')))  # fmt: skip
    column = '<table:table-column table:number-columns-repeated="3"/><table:table-column table:visibility="collapse"/>'
    assert "the column 'asset' is hidden" in str(one(workbooks.open_document([HEAD, row], columns=column)))  # fmt: skip
    assert "2 sheets have payments" in str(one(workbooks.open_document([HEAD, row], [HEAD, row])))
    monkeypatch.setattr(ods_reader, "ROWS_MAX", 1)
    assert read(workbooks.open_document([HEAD, row])).lines == ()


def parts_of(content: bytes) -> dict[str, str]:
    with ZipFile(BytesIO(content)) as archive:
        return {name: archive.read(name).decode() for name in archive.namelist()}


def edited(content: bytes, old: str, new: str) -> bytes:
    parts = parts_of(content)
    assert any(old in text for text in parts.values())
    return workbooks.packed({name: text.replace(old, new) for name, text in parts.items()})


def paid_and_struck(content: bytes) -> tuple[list[str], list[int]]:
    file = read(content)
    assert all("struck out" in str(fault) for fault in file.faults)
    return [line.id_text for line in file.lines], [fault.line for fault in file.faults]


def styled(row: tuple[str, ...], style: str) -> list[str]:
    return [shown("", text, "string", f'table:style-name="{style}"') for text in row]


WITHDRAWN, DUE = ("a", CREDITOR, "4", "USD"), ("b", CREDITOR, "5", "USD")


@pytest.mark.parametrize(
    ("columns", "rows", "is_struck"),
    [
        ('<table:table-column table:default-cell-style-name="heir"/>', "", True),
        ('<table:table-column table:number-columns-repeated="3"/><table:table-column table:number-columns-repeated="1020" table:default-cell-style-name="struck"/>', "", True),
        ('<table:table-column table:number-columns-repeated="4"/><table:table-column table:default-cell-style-name="struck"/>', "", False),
        ("", 'table:default-cell-style-name="struck"', True),
        ('<table:table-column table:default-cell-style-name="struck"/>', 'table:default-cell-style-name="Default"', False),
    ],
)  # fmt: skip
def test_an_ods_cell_inherits_the_style_of_its_row_or_else_its_column(
    columns: str, rows: str, is_struck: bool
) -> None:
    sheet = [styled(HEAD, "Default"), WITHDRAWN, styled(DUE, "Default")]
    found = paid_and_struck(workbooks.open_document(sheet, rows=rows, columns=columns))
    assert found == ((["b"], [2]) if is_struck else (["a", "b"], []))


def test_an_ods_style_is_not_confused_with_one_of_another_family() -> None:
    content = workbooks.open_document([HEAD, styled(WITHDRAWN, "struck"), DUE])
    end = "</office:automatic-styles>"
    other = '<style:style style:name="struck" style:family="graphic"/>'
    assert paid_and_struck(edited(content, end, other + end)) == (["b"], [2])


def test_the_default_cell_style_of_an_ods_is_inherited() -> None:
    end = "</office:automatic-styles>"
    default = (
        '<style:default-style style:family="table-cell">'
        '<style:text-properties style:text-line-through-style="solid"/></style:default-style>'
    )
    content = edited(workbooks.open_document([HEAD, WITHDRAWN]), end, default + end)
    assert paid_and_struck(content) == ([], [2])


@pytest.mark.parametrize(
    ("cols", "row", "is_struck"),
    [
        ('<cols><col min="3" max="16384" style="1"/></cols>', "", True),
        ('<cols><col min="5" max="5" style="1"/></cols>', "", False),
        ("", 's="1" customFormat="1"', True),
        ("", 's="1"', False),
    ],
)
def test_an_xlsx_cell_without_a_style_inherits_that_of_its_row_or_column(
    cols: str, row: str, is_struck: bool
) -> None:
    unstyled = [cell(text).replace(' s="0"', "") for text in WITHDRAWN]
    content = workbooks.workbook([HEAD, unstyled, DUE], cols=cols, struck=[1])
    found = paid_and_struck(edited(content, "<row ", f"<row {row} "))
    assert found == ((["b"], [2]) if is_struck else (["a", "b"], []))


@pytest.mark.parametrize("rename", [str.upper, str.title, lambda name: name.replace("/", "\\")])
def test_xlsx_part_names_are_matched_in_any_spelling(rename) -> None:
    parts = parts_of(workbooks.workbook([HEAD, DUE]))
    assert one(workbooks.packed({rename(name): text for name, text in parts.items()})) == 500


def test_two_xlsx_parts_with_equivalent_names_are_refused() -> None:
    parts = parts_of(workbooks.workbook([HEAD, DUE]))
    other = parts_of(workbooks.workbook([HEAD, WITHDRAWN]))["xl/worksheets/sheet1.xml"]
    assert "corrupt" in str(one(workbooks.packed(parts | {"xl/worksheets/Sheet1.xml": other})))
