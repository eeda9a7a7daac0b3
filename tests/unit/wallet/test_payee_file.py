"""Payee files in real-world formats are either parsed correctly or refused with the cell and the
cause.
"""

import pytest

from tallystick.wallet.core.payee_file import PAYEES_MAX, parse_payees
from tests.unit.wallet.workbooks import cell, open_document, workbook

ONE, OTHER = "ab" * 20, "0x" + "CD" * 20
IBAN = "DE89 3704 0044 0532 0130 00"
CLEAN = [
    {"name": "Müller & Söhne", "account": ONE, "iban": IBAN, "bic": "", "number": ""},
    {"name": "Acme, Inc.", "account": OTHER, "iban": "", "bic": "DEUTDEFF", "number": "0012345"},
]
GRID = [
    ["name", "account", "iban", "bic", "number"],
    *([each[name] for name in ("name", "account", "iban", "bic", "number")] for each in CLEAN),
]

TEXTS = {
    "commas": f'name,account,iban,bic,number\nMüller & Söhne,{ONE},{IBAN},,\n"Acme, Inc.",{OTHER},,DEUTDEFF,0012345\n',
    "German": f"Empfänger;IBAN;SWIFT/BIC;Kontonummer;Ledger account\nMüller & Söhne;{IBAN};;;{ONE}\nAcme, Inc.;;DEUTDEFF;0012345;{OTHER}\n",
    "titles and guarded numbers": f'Our payees\n\n\nNAME\tAccount\tIBAN\tBIC\tAccount no.\nMüller & Söhne\t{ONE}\t{IBAN}\t\t\nAcme, Inc.\t{OTHER}\t\tDEUTDEFF\t="0012345"\n',
}


@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig", "utf-16", "cp1252"])
@pytest.mark.parametrize("text", TEXTS.values(), ids=TEXTS)
def test_text_files_are_read_as_they_are_saved(text, encoding):
    file = parse_payees(text.replace("\n", "\r\n").encode(encoding))
    assert (file.faults, [line.texts for line in file.lines]) == ((), CLEAN)


@pytest.mark.parametrize("content", [workbook(GRID), open_document(GRID)], ids=["xlsx", "ods"])
def test_workbooks_are_read_as_they_are_shown(content):
    assert [line.texts for line in parse_payees(content).lines] == CLEAN


def test_other_columns_are_passed_over_and_named():
    file = parse_payees(f"name,account,Phone\nAcme,{ONE},0800 1\n".encode())
    assert (file.others, len(file.lines)) == (("Phone",), 1)


@pytest.mark.parametrize(
    ("content", "said"),
    [
        (b"", "no header row with the"),
        (b"name,iban\nAcme,x\n", "no header row with the"),
        (f"name,account\nAcme, Inc.,{ONE}\n".encode(), "line 2: 3 fields where the header has 2"),
        (f"name,account,bic,number\nAcme,{ONE},DEUTDEFF,1.2E+11\n".encode(), "line 2, column 4 (number): a spreadsheet has shortened this"),
        (workbook(GRID, hidden_rows=[2]), "row 2: hidden or filtered out"),
        (workbook([GRID[0], ["Acme", ONE, "", "DEUTDEFF", cell(12, 2)]]), "cell E2 (number): the cell contains '12' but displays it"),
        (workbook([GRID[0], ["Acme", ONE, "", "DEUTDEFF", cell(None, 0, "A1")]]), "cell E2 (number): the formula"),
        (workbook(GRID, GRID), "2 sheets have payees"),
        (b"\xd0\xcf\x11\xe0old", "the old .xls format"),
    ],
)  # fmt: skip
def test_what_may_not_be_what_people_see_is_named(content, said):
    assert said in str(parse_payees(content).faults[0])


def test_a_file_has_so_many_payees():
    rows = f"Acme,{ONE}\n" * PAYEES_MAX
    assert parse_payees(f"name,account\n{rows}".encode()).faults == ()
    (fault,) = parse_payees(f"name,account\n{rows}Acme,{ONE}\n".encode()).faults
    assert "more than 10000 payees" in str(fault)


def file_of(name: str, encoding: str = "utf-8") -> bytes:
    return f'name,account\r\n"{name}",{ONE}\r\nAcme,{OTHER}\r\n'.encode(encoding)


def names_in(content: bytes, encoding: str = "") -> list[str]:
    file = parse_payees(content, encoding)
    assert file.faults == ()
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
def test_another_code_page_is_refused_until_it_is_named(name, encoding):
    content = file_of(name, encoding)
    file = parse_payees(content)
    (fault,) = file.faults
    assert (file.lines, fault.line, fault.column) == ((), 2, "name")
    assert "--encoding" in str(fault)
    assert names_in(content, encoding) == [name, "Acme"]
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
def test_windows_1252_is_assumed_with_a_warning(name):
    content = file_of(name, "cp1252")
    assert names_in(content) == [name, "Acme"]
    (warning,) = parse_payees(content).warnings
    assert "read as windows-1252" in warning
    assert repr(name) in warning


def test_a_unicode_file_needs_no_encoding_and_ignores_one():
    assert parse_payees(file_of("Dvořák")).warnings == ()
    assert names_in(file_of("Dvořák"), "windows-1251") == ["Dvořák", "Acme"]


@pytest.mark.parametrize(
    ("encoding", "message"),
    [
        ("klingon", "unknown encoding"),
        ("hex", "unknown encoding"),
        ("utf-8", "line 2 is not valid"),
    ],
)
def test_a_wrong_encoding_is_named(encoding, message):
    (fault,) = parse_payees(file_of("Dvořák", "cp1250"), encoding).faults
    assert message in str(fault)


@pytest.mark.parametrize("name", ["Acme, Inc.\r\nBerlin", "Acme, Inc. \nBerlin\n"])
def test_a_quoted_line_break_in_a_name_is_a_space(name):
    assert names_in(file_of(name)) == ["Acme, Inc. Berlin", "Acme"]


def test_a_header_and_an_iban_may_contain_a_quoted_line_break():
    content = f'name,"Ledger\naccount",iban\nAcme,{ONE},"{IBAN}\n"\n'.encode()
    file = parse_payees(content)
    assert (file.faults, [line.texts["iban"] for line in file.lines]) == ((), [IBAN])


def test_stray_quotes_do_not_merge_two_payees():
    file = parse_payees(f'name,account\n"Acme,{ONE}\nBolt",{OTHER}\n'.encode())
    assert file.lines == ()
    assert "missing quote" in str(file.faults[0])
