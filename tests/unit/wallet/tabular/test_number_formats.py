"""How a spreadsheet displays a number under the format codes of ECMA-376 part 1, section
18.8.31.
"""

from decimal import Decimal

import pytest

from tallystick.wallet.tabular.number_formats import format_number, is_date_format

ACCOUNTING_FORMAT = '_-* #,##0.00\\ "€"_-;\\-* #,##0.00\\ "€"_-;_-* "-"??\\ "€"_-;_-@_-'


@pytest.mark.parametrize(
    ("held", "code", "text", "number", "beside"),
    [
        ("1250.75", "General", "1250.75", "1250.75", ""),
        ("123456789.25", "General", "123456789.3", "123456789.3", ""),
        ("123456789012", "General", "1.23457E+11", "123457000000", ""),
        ("0.30000000000000004", "General", "0.3", "0.3", ""),
        ("12.5", "0", "13", "13", ""),
        ("1.005", "0.00", "1.01", "1.01", ""),
        ("1250.75", "#,##0.00", "1250.75", "1250.75", ""),
        ("1250", "#,##0.00,", "1.25", "1.25", ""),
        ("1250000", '0.0,,"M"', "1.3M", "1.3", "M"),
        ("1250.75", "#,##0.00\\ [$€-407]", "1250.75 €", "1250.75", "€"),
        ("1250.75", "[$CHF] #,##0.00", "CHF 1250.75", "1250.75", "CHF"),
        ("1250.75", ACCOUNTING_FORMAT, "1250.75 €", "1250.75", "€"),
        ("1250", "#,##0.--", "1250--", "1250", "--"),
        ("1250.5", "#\\ ##0.00", "1250.50", "1250.50", ""),
        ("0.125", "0.0%", "12.5%", "12.5", "%"),
        ("-5", "#,##0.00;[Red]#,##0.00", "-5.00", "-5", ""),
        ("12", "[>=1000]#,##0.00,;0.00", "12.00", "12", ""),
        ("1200", "[>=1000]#,##0.00,;0.00", "1.20", "1.2", ""),
        ("7", '"No. "0', "No. 7", "7", "No."),
    ],
)
def test_number_is_displayed_per_format_code(
    held: str, code: str, text: str, number: str, beside: str
) -> None:
    displayed = format_number(Decimal(held), code)
    assert (displayed.text, displayed.number, displayed.adjacent_text) == (
        text,
        Decimal(number),
        beside,
    )


@pytest.mark.parametrize(
    "code", ["# ?/?", "0.00E+00", ";;;", '"paid"', "00\\-000", ";", "[<0]0.00", "0.0.0"]
)
def test_non_numeric_format_yields_no_number(code: str) -> None:
    assert format_number(Decimal("1250.5"), code).number is None


@pytest.mark.parametrize(
    ("code", "yes"),
    [
        ("yyyy-mm-dd", True),
        ("[$-409]mmm\\-yy;@", True),
        ("[h]", True),
        ("h:mm AM/PM", True),
        ("General", False),
        ('#,##0.00 "USD"', False),
        ("[Red]0.00", False),
        ("[Magenta]0", False),
        ("0\\d", False),
        ("0.00E+00", False),
    ],
)
def test_date_formats_are_recognized(code: str, yes: bool) -> None:
    assert is_date_format(code) is yes
