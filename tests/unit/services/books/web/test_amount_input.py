"""Parses amounts entered in the number formats of different countries."""

import pytest

from tallystick.network.wire.errors import Refused
from tallystick.services.books.web.amount_input import (
    normalize_typed_amount,
    parse_possible_amounts,
)


@pytest.mark.parametrize(
    "text",
    [
        "1250.75",
        "1,250.75",
        "1.250,75",
        "1 250,75",
        "1'250.75",
        "1’250.75",
        "1\u00a0250,75 €",
        "EUR 1.250,75",
        "1250,75 eur",
        "1250.750",
        "01250.75",
    ],
)
def test_all_number_formats_give_same_amount(text: str) -> None:
    assert normalize_typed_amount(text, "EUR", 2) == "1250.75"


@pytest.mark.parametrize(
    ("text", "asset", "decimals", "minor"),
    [
        ("41,10", "EUR", 2, (41_10,)),
        ("1.999,00", "EUR", 2, (1_999_00,)),
        ("1.250", "EUR", 2, (1_25, 1_250_00)),
        ("1,250", "USD", 2, (1_25, 1_250_00)),
        ("1.250", "JPY", 0, (1_250,)),
        ("1'999.–", "CHF", 2, (1_999_00,)),
        ("-25.00", "USD", 2, (25_00,)),
        ("12,50 zł", "PLN", 2, (12_50,)),
        ("12,50 kr", "SEK", 2, (12_50,)),
        ("0,05", "USD", 2, (5,)),
        ("12 USD", "EUR", 2, ()),
        ("Invoice 77", "EUR", 2, ()),
        ("12.345", "USD", 2, (12_345_00,)),
        ("", "USD", 2, ()),
        ("0", "USD", 2, ()),
    ],
)
def test_ambiguous_amount_yields_every_possible_interpretation(
    text: str, asset: str, decimals: int, minor: tuple[int, ...]
) -> None:
    assert parse_possible_amounts(text, asset, decimals) == minor


@pytest.mark.parametrize(
    ("text", "sentence"),
    [
        ("1.250", r"could mean 1250 or 1\.250\. Enter all decimal places, such as 1250\.00"),
        ("12,345 €", r"could mean 12345 or 12\.345"),
        ("-5", "is not a valid EUR amount. Enter an amount such as 1250.75"),
        ("5 USD", "is not a valid EUR amount"),
        ("12,345,6", "is not a valid EUR amount"),
    ],
)
def test_ambiguous_or_invalid_amount_gives_clear_error(text: str, sentence: str) -> None:
    with pytest.raises(Refused, match=sentence):
        normalize_typed_amount(text, "EUR", 2)
