"""Text cells stay text with any delimiter, and numbers and times use the format of the reader's
spreadsheet.
"""

from pathlib import Path
from zoneinfo import ZoneInfo

import pytest

from tallystick.services.books.api.spreadsheets import xlsx_writer
from tallystick.services.books.api.spreadsheets.cells import Amount, Column, TimestampCell
from tallystick.services.books.api.spreadsheets.csv_writer import (
    PLAIN,
    CsvStyle,
    choose_csv_style,
    format_csv,
)
from tallystick.services.books.api.spreadsheets.xlsx_writer import Workbook
from tallystick.wallet.tabular.spreadsheet_writer import escape_formulas
from tests.books.workbooks import read_sheets

ZURICH = ZoneInfo("Europe/Zurich")
NOON_MS = 1_767_697_200_000
ROW = (TimestampCell(NOON_MS), "Müller; Söhne", Amount(-1_250_75, 2), Amount(7, 0), 48_210, None)


@pytest.mark.control("PCI 6.2.4", "exported text cannot become a spreadsheet formula")
@pytest.mark.parametrize(
    "text",
    [
        "=1+1",
        "+41 79",
        "-5",
        "@SUM(A1)",
        "\t=1",
        "Rent 12;=1+1;",
        "a, =1+1",
        "a|@b",
        'a;"=1+1"',
        "a\t-2",
        "＝1+1",
        ' "=1',
    ],
)
def test_escaped_text_cannot_start_a_formula(text: str) -> None:
    for separator in ";,|\t":
        for cell in escape_formulas(text).split(separator):
            assert not cell.lstrip(' "').startswith(("=", "+", "-", "@", "\t", "＝")), cell


@pytest.mark.parametrize(
    "text", ["Müller & Söhne", "Invoice 12-5", "a = b", "x@example.com", "請求書 77"]
)
def test_ordinary_text_is_unchanged(text: str) -> None:
    assert escape_formulas(text) == text


@pytest.mark.parametrize(
    ("languages", "decimal", "style"),
    [
        ("", "", CsvStyle(",", ".", is_localized=True)),
        ("en-GB,de;q=0.5", "", CsvStyle(",", ".", is_localized=True)),
        ("de-DE,de;q=0.9,en;q=0.8", "", CsvStyle(";", ",", is_localized=True)),
        ("de-CH", "", CsvStyle(";", ".", is_localized=True)),
        ("es-MX", "", CsvStyle(",", ".", is_localized=True)),
        ("en", "comma", CsvStyle(";", ",", is_localized=True)),
        ("de", "point", CsvStyle(",", ".", is_localized=True)),
    ],
)
def test_csv_style_follows_reader_locale(languages: str, decimal: str, style: CsvStyle) -> None:
    assert choose_csv_style(languages, decimal) == style


def test_row_is_formatted_in_plain_and_german_styles() -> None:
    plain = "2026-01-06T12:00:00.000+01:00,Müller; Söhne,-1250.75,7,48210,\r\n"
    assert format_csv([ROW], ZURICH, PLAIN) == plain
    german = '2026-01-06 12:00:00;"Müller; Söhne";-1250,75;7;48210;\r\n'
    assert format_csv([ROW], ZURICH, choose_csv_style("de")) == german


def test_workbook_overflows_to_next_sheet_and_keeps_digits(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(xlsx_writer, "ROWS_MAX", 3)
    file = tmp_path / "table.xlsx"
    workbook = Workbook(
        file, "Payments", [Column("text", "Text"), Column("amount", "Amount")], ZURICH
    )
    long_amount = Amount(12_345_678_901_234_56, 2)
    workbook.add_rows(
        [("0001", Amount(12_50, 2)), ("=1+1", long_amount), ("http://x", Amount(1, 2))]
    )
    workbook.close()
    assert read_sheets(file.read_bytes()) == [
        [["Text", "Amount"], ["0001", "12.5"], ["=1+1", "12345678901234.56"]],
        [["Text", "Amount"], ["http://x", "0.01"]],
    ]
