"""Variants of one payment file, as users, Windows and spreadsheets save it, parse identically or
fail with a clear error.
"""

from collections.abc import Sequence

import pytest

from tallystick.wallet.core import payment_columns, tx_builder
from tallystick.wallet.core.payment_file import PaymentFile, parse
from tallystick.wallet.tabular import csv_reader, xlsx_reader, zip_parts
from tests.unit.wallet import workbooks
from tests.unit.wallet.networks import small_network
from tests.unit.wallet.workbooks import cell

NETWORK = small_network()
PAYER, CREDITOR = NETWORK.accounts[1], NETWORK.accounts[2].hex()

PAYMENTS = (("0001", 125_075, "USD"), ("salary/2026-12", 98_050, "USD"), ("7", 7, "JPY"))
CSV = f"id,creditor,amount,asset\n0001,{CREDITOR},1250.75,USD\nsalary/2026-12,{CREDITOR},980.50,USD\n7,{CREDITOR},7,JPY\n"


def read(content: str | bytes, ignored: Sequence[str] = ()) -> PaymentFile:
    raw = content.encode() if isinstance(content, str) else content
    return parse(raw, NETWORK.terms, PAYER, ignored)


def paid(file: PaymentFile) -> tuple[tuple[str, int, str], ...]:
    assert file.faults == ()
    assert {line.creditor.hex() for line in file.lines} <= {CREDITOR}
    assert all(line.id == tx_builder.parse_id(line.id_text) for line in file.lines)
    return tuple((line.id_text, line.amount_minor, line.asset) for line in file.lines)


def fault(content: str | bytes) -> str:
    (found,) = read(content).faults
    return str(found)


def amounts(*written: str, separator: str = ";") -> PaymentFile:
    """Parse a payment file with these USD amounts."""
    head = separator.join(("id", "creditor", "amount", "asset"))
    lines = (separator.join((f"a{n}", CREDITOR, text, "USD")) for n, text in enumerate(written))
    return read("\n".join((head, *lines)))


SEMICOLONS = CSV.replace(",", ";")
DECIMAL_COMMAS = SEMICOLONS.replace(".", ",")
FORMS = {
    "as documented": CSV,
    "semicolons": SEMICOLONS,
    "semicolons and decimal commas": DECIMAL_COMMAS,
    "semicolons, decimal commas, thousands": DECIMAL_COMMAS.replace("1250", "1.250"),
    "thousands with a blank": DECIMAL_COMMAS.replace("1250", "1\u202f250"),
    "thousands as in Switzerland": SEMICOLONS.replace("1250", "1'250"),
    "thousands with a comma": CSV.replace("1250.75", '"1,250.75"'),
    "tabs": CSV.replace(",", "\t"),
    "bars": CSV.replace(",", "|"),
    "Windows": CSV.replace("\n", "\r\n"),
    "Macintosh": CSV.replace("\n", "\r"),
    "mixed line ends": CSV.replace("\n", "\r\n", 2),
    "a mark in front": CSV.encode("utf-8-sig"),
    "Unicode text of Excel": CSV.replace(",", "\t").encode("utf-16"),
    "UTF-16 the other way round": "\ufeff".encode("utf-16-be") + CSV.encode("utf-16-be"),
    "UTF-16 without a mark": CSV.encode("utf-16-le"),
    "a line for Excel": "sep=;\r\n" + SEMICOLONS,
    "a quoted line for Excel": '"sep=,"\n' + CSV,
    "a title": "Salaries of December,,,\n,,,\n" + CSV,
    "a title in Windows-1252": "Gehälter für März\n\n".encode("cp1252") + CSV.encode(),
    "blank rows": CSV.replace("\n", "\n,,,\n\n   \n") + ",,,\n,,,\n",
    "a column without a name": CSV.replace("\n", ",,\n"),
    "cells too many": CSV.replace("USD\n", "USD,,\n"),
    "quotes": "\n".join(",".join(f'"{c}"' for c in row.split(",")) for row in CSV.splitlines()),
    "blanks after the separators": CSV.replace(",", ", "),
    "names in capitals": CSV.replace("id,creditor,amount,asset", " ID ,Creditor,AMOUNT , Asset"),
    "texts guarded for Excel": CSV.replace("0001", '"=""0001"""'),
    "texts guarded in the other way": CSV.replace("0001", "'0001").replace("7,JPY", "'7,JPY"),
    "wide letters and digits": CSV.replace("1250.75,USD", "１２５０．７５,ＵＳＤ"),
    "the currency beside the amount": CSV.replace("980.50", "$980.50").replace("1250.75", "1250.75 USD"),
    "what came along when copied": CSV.replace("0001", "\u200e0001\u200b"),
}  # fmt: skip


@pytest.mark.parametrize("form", FORMS)
def test_an_ordinary_form_is_read_as_the_same_payments(form: str) -> None:
    assert paid(read(FORMS[form])) == PAYMENTS


@pytest.mark.parametrize(
    ("written", "minor"),
    [
        (("1.250,00", "1.000"), (125_000, 100_000)),
        (("1,250.00", "1,000"), (125_000, 100_000)),
        (("10,5", "1.000"), (1_050, 100_000)),
        (("12,34,567.50", "1,00,000"), (123_456_750, 10_000_000)),
        (("1.234.567", "0,5"), (123_456_700, 50)),
        (("1250", "7"), (125_000, 700)),
    ],
)
def test_one_amount_shows_how_the_others_are_written(
    written: tuple[str, ...], minor: tuple[int, ...]
) -> None:
    assert tuple(line.amount_minor for line in amounts(*written).lines) == minor


@pytest.mark.parametrize(
    ("written", "cause"),
    [
        (("1.250",), "may mean 1250 or 1.250"),
        (("1,250", "100"), "may mean 1250 or 1.250"),
        (("12.50", "12,50"), "is inconsistent with '12.50' in line 2, which has a decimal point"),
        (("1E+05",), "a spreadsheet has shortened"),
        (("12,50 €",), "includes the unit '€', but the asset is USD"),
        (("(12,50)",), "is not an amount"),
        (("#NAME?",), "is not an amount"),
        (("12 50",), "is not an amount"),
        (("1.25.000", "0,5"), "is inconsistent with '0,5'"),
    ],
)
def test_an_amount_that_may_mean_two_things_is_refused_with_its_cause(
    written: tuple[str, ...], cause: str
) -> None:
    file = amounts(*written)
    assert len(file.faults) == 1
    assert file.faults[0].column == "amount"
    assert cause in file.faults[0].sentence


def test_an_asset_without_decimals_has_only_thousands() -> None:
    assert paid(read(f"id;creditor;amount;asset\na;{CREDITOR};1.250;JPY\n")) == (("a", 1250, "JPY"),)  # fmt: skip


def test_a_column_more_is_refused_by_name_until_it_is_named_as_ignored() -> None:
    noted = CSV.replace("\n", ",December\n").replace("December", "Cost  Centre", 1)
    assert '--ignore-column "cost centre"' in fault(noted)
    assert paid(read(noted, ["Cost Centre"])) == PAYMENTS
    assert "missing columns: id" in str(read(CSV.replace("id,", "nr,"), ["nr"]).faults[0])
    assert "cannot be ignored" in str(read(CSV, ["Amount"]).faults[0])


@pytest.mark.parametrize("name", ["Note", "Bemerkung", "備考", "Payee name"])
def test_a_column_of_remarks_is_passed_over(name: str) -> None:
    noted = CSV.replace("asset\n", f"asset,{name}\n").replace("USD\n", "USD,for Ann\n")
    assert paid(read(noted.replace("JPY\n", "JPY,\n"))) == PAYMENTS


def test_decimals_that_came_to_stand_under_remarks_are_asked_back() -> None:
    """An unquoted 4,50 is parsed as two cells, so 4 would be paid."""
    said = fault(f"id,creditor,asset,amount,note\na,{CREDITOR},USD,4,50\n")
    assert said.startswith("line 2, column 4 (amount): 4 followed by 50 may mean 4,50: write 4.50")
    assert len(read(f"id,creditor,asset,amount,note\na,{CREDITOR},USD,4.00,50\n").lines) == 1


def test_a_note_may_run_over_several_lines_and_hides_no_payment() -> None:
    noted = CSV.replace("asset\n", "asset,note\n").replace("USD\n", 'USD,"first\nsecond, third"\n')
    file = read(noted.replace("JPY\n", "JPY,\n"), ["note"])
    assert paid(file) == PAYMENTS
    assert [line.number for line in file.lines] == [2, 4, 6]
    forgotten = CSV.replace("0001", '"0001').replace("7,JPY", '"7,JPY')
    assert [each.number for each in read(forgotten).lines] == [3]


def test_a_note_has_as_many_lines_as_a_cell_may_have(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(csv_reader, "CELL_LINES_MAX", 3)
    head = f"id,creditor,amount,asset,note\na,{CREDITOR},4,USD,"
    assert paid(read(head + '"1\n2\n3"\n', ["note"])) == (("a", 400, "USD"),)
    assert "line 2: invalid CSV" in str(read(head + '"1\n2\n3\n4"\n', ["note"]).faults[0])


def test_decimals_that_slipped_into_the_next_column_are_no_smaller_amount() -> None:
    slipped = f"id,creditor,asset,amount,note\na,{CREDITOR},USD,4,50,\n"
    assert "needs quotes around it" in str(read(slipped, ["note"]).faults[0])


def test_a_cell_in_a_column_without_a_name_is_not_passed_over() -> None:
    assert "column 5 has data but no name" in fault(
        f"id,creditor,amount,asset,\na,{CREDITOR},4,USD,urgent\n"
    )


def test_a_payment_above_the_header_is_not_taken_for_a_title() -> None:
    first, second, *others = CSV.splitlines()
    assert fault("\n".join((second, first, *others))).startswith(
        "line 1: this line looks like a payment"
    )


def test_totals_and_ids_that_a_spreadsheet_shortened_are_named() -> None:
    assert "if it is a total" in fault(CSV + "Total,,2238.25,\n")
    assert "shortened this id to '2.02612E+11'" in fault(CSV.replace("0001", "2.02612E+11"))
    all_digits = CSV.replace(f"0001,{CREDITOR}", "0001,6.16161616161616E+039")
    assert "shortened this account to '6.16161616161616E+039'" in fault(all_digits)


def test_files_of_another_kind_are_named() -> None:
    assert "no header row with the" in fault(b"\x89PNG\r\n\x1a\n" + bytes(range(256)))
    assert "save it as .xlsx" in fault(xlsx_reader.OLD_OR_LOCKED + bytes(100))
    assert "not a workbook" in fault(xlsx_reader.ZIP + bytes(100))
    assert "not a workbook" in fault(workbooks.packed({"mimetype": "application/vnd.oasis"}))


def test_a_text_has_as_many_lines_as_a_spreadsheet(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(csv_reader, "LINES_MAX", 6)
    assert paid(read(CSV + "\n")) == PAYMENTS
    assert "more than 6 lines" in fault(CSV + "\n\n")
    monkeypatch.setattr(csv_reader, "LINE_LENGTH_MAX", 70)
    assert paid(read(CSV)) == PAYMENTS
    assert "line 2: longer than 70 characters" in fault(CSV.replace("0001", "0" * 27))


def test_the_header_is_looked_for_below_titles(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(payment_columns, "TITLE_ROWS_MAX", 2)
    assert paid(read("title\n" + CSV)) == PAYMENTS
    assert "no header row with the" in fault("title\ntitle\n" + CSV)


HEAD = ("id", "creditor", "amount", "asset")


def test_a_workbook_is_read_as_people_see_it() -> None:
    sheet = [
        ["Salaries"],
        [],
        HEAD,
        [cell(1, style=1), CREDITOR, cell(1250.75, style=2), "USD"],
        ["salary/2026-12", CREDITOR, cell(980.5, formula="C4-270.25"), "USD"],
        [],
        [7, CREDITOR, cell(7.000000000000001), "JPY"],
    ]
    file = read(workbooks.workbook([["a note"]], sheet))
    assert paid(file) == PAYMENTS
    assert [line.number for line in file.lines] == [4, 5, 7]


@pytest.mark.parametrize(
    ("id_", "amount", "cause"),
    [
        (cell(46357, style=3), 4, "cell A2 (id): a spreadsheet has converted this id to the date '2026-12-01'"),
        (cell(7, style=5), 4, "cell A2 (id): the cell contains the number 7"),
        (20261224000123456, 4, "a spreadsheet keeps 15 digits"),
        ("a", cell(46357, style=3), "cell C2 (amount): a spreadsheet has converted this amount to the date"),
        ("a", cell(4, style=4), "'4.00 €' includes the unit '€', but the asset is USD"),
        ("a", cell(0.04, style=6), "'4%' includes the unit '%'"),
        ("a", cell(None, formula="B2*2"), "the formula '=B2*2' has no reliable result in the file"),
        ("a", 4.005, "has more than 2 decimals"),
    ],
)  # fmt: skip
def test_a_cell_that_shows_something_else_than_it_holds_is_refused(
    id_: object, amount: object, cause: str
) -> None:
    assert cause in fault(workbooks.workbook([HEAD, [id_, CREDITOR, amount, "USD"]]))


def test_a_sheet_is_read_up_to_its_last_column(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(xlsx_reader, "COLUMNS_MAX", 4)
    sheet = workbooks.workbook([(*HEAD, "note"), ["a", CREDITOR, 4, "USD", "far away"]])
    assert paid(read(sheet)) == (("a", 400, "USD"),)
    monkeypatch.setattr(xlsx_reader, "COLUMNS_MAX", 3)
    assert "missing columns: asset" in fault(sheet)


def test_of_several_sheets_with_payments_one_is_named_and_none_is_left_out_unasked() -> None:
    sheets = [[HEAD, [f"a{n}", CREDITOR, 4, "USD"]] for n in range(3)]
    content = workbooks.workbook(*sheets, [["Notes"]], hidden=0)
    assert fault(content) == (
        "2 sheets have payments, 'Sheet 2', 'Sheet 3': choose one, such as --sheet 'Sheet 3'"
    )
    for named, id_ in (("Sheet 2", "a1"), (" sheet 3 ", "a2")):
        file = parse(content, NETWORK.terms, PAYER, sheet=named)
        assert paid(file) == ((id_, 400, "USD"),)
    (found,) = parse(content, NETWORK.terms, PAYER, sheet="Sheet 1").faults
    assert "there is no sheet 'Sheet 1': the visible sheets are 'Sheet 2', " in found.sentence
    assert "text files have no sheets" in str(parse(CSV.encode(), NETWORK.terms, PAYER, sheet="x").faults[0])  # fmt: skip


@pytest.mark.parametrize(
    "other",
    [
        [("id", "creditor", "amount", "assett"), ["b", CREDITOR, 4, "USD"]],
        [["b", CREDITOR, 4, "USD"]],
    ],
)
def test_a_sheet_whose_header_is_wrong_is_not_left_out_either(other: Sequence[object]) -> None:
    sheet = [HEAD, ["a", CREDITOR, 4, "USD"]]
    assert "2 sheets have payments" in fault(workbooks.workbook(sheet, other))  # type: ignore[arg-type]
    assert len(read(workbooks.workbook(sheet, [HEAD], [["Total", 4]])).lines) == 1


def test_rows_that_nobody_sees_stop_the_file_by_their_numbers(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """A user who filtered the rows out expects them not to be paid."""
    sheet = [["Salaries"], HEAD, *([f"a{n}", CREDITOR, 4, "USD"] for n in range(6)), [], []]
    file = read(workbooks.workbook(sheet, hidden_rows=(4, 6, 7, 9)))
    assert (file.lines, len(file.faults)) == ((), 1)
    said = str(file.faults[0])
    assert said.startswith("row 4: hidden or filtered out, but not empty: row 4, 6 to 7. To pay")
    assert "copy the visible rows into a new file" in said
    monkeypatch.setattr(payment_columns, "HIDDEN_NAMED_MAX", 1)
    assert "row 4, …. To pay" in fault(workbooks.workbook(sheet, hidden_rows=(4, 6)))
    assert len(read(workbooks.workbook(sheet, hidden_rows=(1, 9, 10))).lines) == 6


def test_a_hidden_column_that_would_be_read_stops_the_file() -> None:
    sheet = [(*HEAD, "note"), ["a", CREDITOR, 4, "USD", "x"]]
    for hidden, position in (("1", 4), ("true", 4)):
        cols = f'<cols><col min="{position}" max="16384" hidden="{hidden}"/></cols>'
        (found,) = read(workbooks.workbook(sheet, cols=cols), ["note"]).faults
        assert str(found).startswith("cell D1 (asset): the column 'asset' is hidden")
    cols = '<cols><col min="1" max="4" hidden="0"/><col min="5" max="5" hidden="1"/></cols>'
    assert len(read(workbooks.workbook(sheet, cols=cols), ["note"]).lines) == 1


def test_a_workbook_that_unpacks_to_far_more_than_its_size_is_refused(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    bomb = workbooks.packed({"xl/workbook.xml": bytes(zip_parts.UNPACKED_BYTES_MAX + 1)})
    assert len(bomb) < 200_000
    assert "unpacks to more than" in fault(bomb)
    small = workbooks.workbook([HEAD, ["a", CREDITOR, 4, "USD"]])
    grown = '<!DOCTYPE w [<!ENTITY a "aaaaaaaaaa"><!ENTITY b "&a;&a;&a;">]>'
    assert "not a workbook" in fault(workbooks.workbook([HEAD], extra=grown))
    monkeypatch.setattr(zip_parts, "ELEMENTS_MAX", 10)
    assert "more than 10 elements" in fault(small)
    monkeypatch.setattr(zip_parts, "DEPTH_MAX", 2)
    assert "not a workbook" in fault(small)


def test_a_sheet_that_has_the_ids_of_another_one_is_warned_of() -> None:
    sheets = [[HEAD, [id_, CREDITOR, 4, "USD"]] for id_ in ("a", "b", "a")]
    content = workbooks.workbook(*sheets)
    (remark,) = parse(content, NETWORK.terms, PAYER, sheet="Sheet 3").remarks
    assert remark.startswith(
        "1 of these ids also appear in the sheet 'Sheet 1'. Each id is paid only once"
    )
    assert parse(content, NETWORK.terms, PAYER, sheet="Sheet 2").remarks == ()
