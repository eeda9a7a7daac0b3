"""Tests that payment card numbers are detected in any format, and that ordinary references are not
flagged.
"""

import random
import uuid

import pytest

from tallystick.network.card_numbers import (
    find_texts_with_card_numbers,
    holds_card_number,
    mask_card_numbers,
    refuse_card_numbers,
)
from tallystick.network.wire.errors import Refused

CARDS = (
    "4111111111111111",
    "4111 1111 1111 1111",
    "5555-5555-5555-4444",
    "2223003122003222",
    "3782 822463 10005",
    "3056 930902 5904",
    "6011111111111117",
    "3530111333300000",
    "6205500000000000004",
    "6759649826438453",
    "2200000000000004",
)
"""Test card numbers that payment providers publish, for each issuer."""

CONTEXT_TEMPLATES = (
    "{}",
    "card {} please",
    "card:{}.",
    "{}, 12/28",
    "2026 {} 123",
    "<b>{}</b>",
    "DE89 3704 0044 0532 0130 00 {}",
)


@pytest.mark.control("PCI 3.2.1", "card numbers from every issuer are detected anywhere in a text")
@pytest.mark.parametrize("card", CARDS)
def test_card_number_is_detected_and_masked_in_context(card: str) -> None:
    for template in CONTEXT_TEMPLATES:
        text = template.format(card)
        assert holds_card_number(text), text
        assert mask_card_numbers(text) == template.format("…" + card[-4:])


def test_card_number_is_detected_with_unicode_characters() -> None:
    digits = "4111111111111111"
    for zero in "０", "۰", "٠", "०":
        assert holds_card_number("".join(chr(ord(zero) + int(digit)) for digit in digits))
    assert holds_card_number("4111\u00a01111\u00a01111\u00a01111")
    assert holds_card_number("4111\u20111111\u20111111\u20111111")


@pytest.mark.parametrize(
    "text",
    [
        "4111111111111112",  # wrong Luhn check digit
        "Invoice 2026122400000016",  # not a card number prefix
        "INV4111111111111111",
        "41111111111111110000000000",
        "4006381333931",  # a GTIN
        "404-1234567-1234567",
        "21 00000 00003 13947 14300 09017",
    ],
)
def test_non_card_numbers_are_not_masked(text: str) -> None:
    assert not holds_card_number(text)
    assert mask_card_numbers(text) == text


def test_generated_ids_and_ibans_are_not_flagged() -> None:
    """False positives are likely here: UETRs and hashes contain long runs of digits, and one in ten
    passes the Luhn check.
    """
    rng = random.Random(31)
    for _ in range(3_000):
        uetr = str(uuid.UUID(int=rng.getrandbits(128), version=4))
        number = f"{rng.randrange(10**18):018}"
        check_digits = 98 - int(f"{number}131400") % 97
        iban = f"DE{check_digits:02}{number}"
        grouped = " ".join(iban[offset : offset + 4] for offset in range(0, 22, 4))
        for text in (
            uetr,
            rng.randbytes(32).hex(),
            iban,
            grouped,
            f"{grouped} 2026",
            f"RE{number[:16]}",
        ):
            assert not holds_card_number(text), text


def test_invoice_number_series_is_not_flagged() -> None:
    series = [str(4_000_123_412_340_000 + number) for number in range(40)]
    assert sum(map(holds_card_number, series)) == 4
    assert find_texts_with_card_numbers(series) == []
    assert find_texts_with_card_numbers(["Rent", *CARDS[:2], "0117"]) == [1, 2]
    assert find_texts_with_card_numbers([]) == []


def test_refusal_shows_only_last_four_digits() -> None:
    refuse_card_numbers(["Rent for May", "INV4111111111111111"], "a note")
    with pytest.raises(Refused) as exc_info:
        refuse_card_numbers(["Rent for May", "my card is 4111 1111 1111 1111"], "a note")
    assert exc_info.value.detail.startswith("a note must not contain a payment card number (…1111)")
    assert "4111" not in exc_info.value.detail


def test_french_siret_number_is_not_mistaken_for_diners_club_card() -> None:
    for text in ("38012345500012", "30212345000017", "SIRET : 36012345900016"):
        assert not holds_card_number(text)
    for card in ("38520000023237", "30569309025904", "36012345900016"):
        assert holds_card_number(card)
