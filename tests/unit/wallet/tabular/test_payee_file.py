"""Payee files in real-world formats are either parsed correctly or refused with the cell and the
cause.
"""

import io
from datetime import date

import pytest
import xlsxwriter

from tallystick.wallet.core.payee_file import (
    BATCH_ROWS,
    PAYEES_MAX,
    PayeeLine,
    parse_payees,
    split_into_batches,
)
from tests.unit.wallet.workbooks import build_ods, build_xlsx, xlsx_cell

ACCOUNT_A, ACCOUNT_B = "ab" * 20, "0x" + "CD" * 20
IBAN = "DE89 3704 0044 0532 0130 00"
EXPECTED_PAYEES = [
    {"name": "Müller & Söhne", "account": ACCOUNT_A, "iban": IBAN, "bic": "", "number": ""},
    {
        "name": "Acme, Inc.",
        "account": ACCOUNT_B,
        "iban": "",
        "bic": "DEUTDEFF",
        "number": "0012345",
    },
]
GRID = [
    ["name", "account", "iban", "bic", "number"],
    *(
        [each[name] for name in ("name", "account", "iban", "bic", "number")]
        for each in EXPECTED_PAYEES
    ),
]

TEXTS = {
    "commas": f'name,account,iban,bic,number\nMüller & Söhne,{ACCOUNT_A},{IBAN},,\n"Acme, Inc.",{ACCOUNT_B},,DEUTDEFF,0012345\n',
    "German": f"Empfänger;IBAN;SWIFT/BIC;Kontonummer;Ledger account\nMüller & Söhne;{IBAN};;;{ACCOUNT_A}\nAcme, Inc.;;DEUTDEFF;0012345;{ACCOUNT_B}\n",
    "titles and guarded numbers": f'Our payees\n\n\nNAME\tAccount\tIBAN\tBIC\tAccount no.\nMüller & Söhne\t{ACCOUNT_A}\t{IBAN}\t\t\nAcme, Inc.\t{ACCOUNT_B}\t\tDEUTDEFF\t="0012345"\n',
}


@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig", "utf-16", "cp1252"])
@pytest.mark.parametrize("text", TEXTS.values(), ids=TEXTS)
def test_text_files_parse_in_common_encodings(text, encoding):
    file = parse_payees(text.replace("\n", "\r\n").encode(encoding))
    assert (file.errors, [line.texts for line in file.lines]) == ((), EXPECTED_PAYEES)


@pytest.mark.parametrize("content", [build_xlsx(GRID), build_ods(GRID)], ids=["xlsx", "ods"])
def test_workbooks_parse_as_displayed(content):
    assert [line.texts for line in parse_payees(content).lines] == EXPECTED_PAYEES


def test_unknown_columns_are_skipped_and_listed():
    file = parse_payees(f"name,account,Phone\nAcme,{ACCOUNT_A},0800 1\n".encode())
    assert (file.ignored_columns, len(file.lines)) == (("Phone",), 1)


@pytest.mark.parametrize(
    ("content", "said"),
    [
        (b"", "no header row with the"),
        (b"name,iban\nAcme,x\n", "no header row with the"),
        (
            f"name,account\nAcme, Inc.,{ACCOUNT_A}\n".encode(),
            "line 2: 3 fields where the header has 2",
        ),
        (
            f"name,account,bic,number\nAcme,{ACCOUNT_A},DEUTDEFF,1.2E+11\n".encode(),
            "line 2, column 4 (number): a spreadsheet has shortened this",
        ),
        (build_xlsx(GRID, hidden_rows=[2]), "row 2: hidden or filtered out"),
        (
            build_xlsx([GRID[0], ["Acme", ACCOUNT_A, "", "DEUTDEFF", xlsx_cell(12, 2)]]),
            "cell E2 (number): the cell contains '12' but displays it",
        ),
        (
            build_xlsx([GRID[0], ["Acme", ACCOUNT_A, "", "DEUTDEFF", xlsx_cell(None, 0, "A1")]]),
            "cell E2 (number): the formula",
        ),
        (build_xlsx(GRID, GRID), "2 sheets have payees"),
        (b"\xd0\xcf\x11\xe0old", "the old .xls format"),
    ],
)
def test_ambiguous_or_invalid_file_gives_clear_error(content, said):
    assert said in str(parse_payees(content).errors[0])


def test_payee_count_is_limited():
    rows = f"Acme,{ACCOUNT_A}\n" * PAYEES_MAX
    assert parse_payees(f"name,account\n{rows}".encode()).errors == ()
    (error,) = parse_payees(f"name,account\n{rows}Acme,{ACCOUNT_A}\n".encode()).errors
    assert "more than 10000 payees" in str(error)


def make_payee_file(name: str, encoding: str = "utf-8") -> bytes:
    return f'name,account\r\n"{name}",{ACCOUNT_A}\r\nAcme,{ACCOUNT_B}\r\n'.encode(encoding)


def parse_names(content: bytes, encoding: str = "") -> list[str]:
    file = parse_payees(content, encoding)
    assert file.errors == ()
    return [line.texts["name"] for line in file.lines]


@pytest.mark.parametrize(
    ("name", "encoding"),
    [
        ("Łukasz Wałęsa", "windows-1250"),
        ("Jiří Dvořák", "windows-1250"),
        ("Černý", "windows-1250"),
        ("Šťastný", "windows-1250"),
        ("Иван Петров", "windows-1251"),
        ("ИП Li", "windows-1251"),
        ("Παπαδόπουλος", "windows-1253"),
        ("山田商店", "shift_jis"),
    ],
)
def test_other_code_page_requires_encoding_option(name, encoding):
    content = make_payee_file(name, encoding)
    file = parse_payees(content)
    (error,) = file.errors
    assert (file.lines, error.line, error.column) == ((), 2, "name")
    assert "--encoding" in str(error)
    assert parse_names(content, encoding) == [name, "Acme"]
    assert parse_payees(content, encoding).warnings == ()


@pytest.mark.parametrize(
    "name",
    [
        "Hélène Cœur",
        "Søren Ærø",
        "João Conceição",
        "Mª Muñoz",
        "Þórður",
        "L’Œuf ®",
        "Größe à la Åsa",
    ],
)
def test_windows_1252_is_assumed_with_warning(name):
    content = make_payee_file(name, "cp1252")
    assert parse_names(content) == [name, "Acme"]
    (warning,) = parse_payees(content).warnings
    assert "read as windows-1252" in warning
    assert repr(name) in warning


def test_encoding_warning_names_a_holder_of_several_accounts_once():
    text = f"name,account\nSören,{'ab' * 20}\nSören,{'cd' * 20}\n"
    (warning,) = parse_payees(text.encode("cp1252")).warnings
    assert warning.count("Sören") == 1


def test_unicode_file_ignores_encoding_option():
    assert parse_payees(make_payee_file("Dvořák")).warnings == ()
    assert parse_names(make_payee_file("Dvořák"), "windows-1251") == ["Dvořák", "Acme"]


@pytest.mark.parametrize(
    ("encoding", "message"),
    [
        ("klingon", "unknown encoding"),
        ("hex", "unknown encoding"),
        ("utf-8", "line 2 is not valid"),
    ],
)
def test_wrong_encoding_gives_clear_error(encoding, message):
    (error,) = parse_payees(make_payee_file("Dvořák", "cp1250"), encoding).errors
    assert message in str(error)


@pytest.mark.parametrize("name", ["Acme, Inc.\r\nBerlin", "Acme, Inc. \nBerlin\n"])
def test_quoted_line_break_in_name_becomes_space(name):
    assert parse_names(make_payee_file(name)) == ["Acme, Inc. Berlin", "Acme"]


def test_header_and_iban_may_contain_quoted_line_break():
    content = f'name,"Ledger\naccount",iban\nAcme,{ACCOUNT_A},"{IBAN}\n"\n'.encode()
    file = parse_payees(content)
    assert (file.errors, [line.texts["iban"] for line in file.lines]) == ((), [IBAN])


def test_stray_quotes_do_not_merge_two_payees():
    file = parse_payees(f'name,account\n"Acme,{ACCOUNT_A}\nBolt",{ACCOUNT_B}\n'.encode())
    assert file.lines == ()
    assert "missing quote" in str(file.errors[0])


def test_invalid_details_are_left_out_with_warning():
    account = "ab" * 20
    text = f"Name;Account;Date of birth;Country\nEva;{account};2.3.1961;Inland\nJan;{account};;de\n"
    file = parse_payees(text.encode())
    assert [line.texts.get("birth_date") for line in file.lines] == ["1961-03-02", None]
    assert [line.texts.get("country") for line in file.lines] == [None, "DE"]
    (warning,) = file.warnings
    assert warning.startswith("country was left out in 1 of the rows, first in line 2")


def test_birth_date_is_read_from_date_cell():
    output = io.BytesIO()
    with xlsxwriter.Workbook(output, {"default_date_format": "mm/dd/yy"}) as workbook:
        sheet = workbook.add_worksheet()
        sheet.write_row(0, 0, ["name", "account", "birth_date"])
        sheet.write_row(1, 0, ["Eva", "ab" * 20, date(1961, 3, 2)])
    assert parse_payees(output.getvalue()).lines[0].texts["birth_date"] == "1961-03-02"


def test_holding_dates_are_read_only_with_a_customer_number():
    text = f"Name;Account;Gültig bis;Kunden-Nr.\nAcme;{ACCOUNT_A};31.03.2024;007\n"
    (line,) = parse_payees(text.encode("windows-1252")).lines
    assert (line.texts["customer_number"], line.texts["held_until"]) == ("007", "31.03.2024")
    assert "Gültig bis" in parse_payees(text.replace("Kunden", "Beleg").encode()).ignored_columns
    assert "digits are lost" in str(parse_payees(text.replace(";007", ";1,2E+15").encode()).errors)


def test_batches_keep_the_holders_of_an_account_together():
    lines = [PayeeLine(index, {"iban": f"DE{index}"}) for index in range(PAYEES_MAX)]
    assert split_into_batches(lines) == [lines]
    joint = PayeeLine(PAYEES_MAX, {"iban": "de 0"})
    first, *others = split_into_batches([*lines, joint])
    assert (first[:2], len(first)) == ([lines[0], joint], BATCH_ROWS)
    assert sum(map(len, others)) == PAYEES_MAX + 1 - BATCH_ROWS
    texts = {"iban": "", "number": "", "account": ACCOUNT_A}
    ada, bo = (PayeeLine(0, texts | {"name": name, "customer_number": name}) for name in "AB")
    assert split_into_batches([ada, *lines, bo])[0][:2] == [ada, bo]


def test_customers_are_split_above_the_batch_size():
    rows = ({"iban": f"DE{index}", "customer_number": "7"} for index in range(BATCH_ROWS + 1))
    lines = [PayeeLine(index, texts) for index, texts in enumerate(rows)]
    assert split_into_batches(lines[:-1]) == [lines[:-1]]
    assert split_into_batches(lines) == [lines[:-1], lines[-1:]]
