"""Detects payment card numbers in free text, which must not be stored (PCI DSS 4.0.1, 3.2 and 3.5).

A card number is recognized by its issuer prefix, the matching length and its Luhn check digit
(ISO/IEC 7812). One in ten other numbers passes the Luhn check by chance, so further rules exclude
invoice numbers, IBANs, UETRs and telephone numbers.
"""

import re
from collections.abc import Iterator, Sequence
from typing import Final

from tallystick.network.wire.errors import Refused
from tallystick.network.wire.reason_codes import RejectReason

_DIGIT_RUN: Final = re.compile(r"(?:\d\D{0,3}){14}")
"""A fast pre-check for 14 digits in close succession, which most texts do not have."""

_CARD: Final = re.compile(
    r"(?<![0-9A-Za-z])(?=(\d{14,19}|\d{4}S\d{4}S\d{4}S\d{4}|\d{4}S\d{6}S\d{4,5})(S\d{3})?(?![0-9A-Za-z]))".replace(
        "S", r"[ \xa0]?[-. \xa0\u2010-\u2015\u00ad\u200b-\u200f\u2060][ \xa0]?"
    )
)
"""Matches a run of digits, or digits grouped as on a card.

Digits next to a letter are part of a longer identifier, such as INV4000123412341234 or a hash.
"""

_ISSUERS: Final = re.compile(
    r"4.{15}(?:...)?"  # Visa
    r"|(?:5[1-5]|222[1-9]|22[3-9].|2[3-6]..|27[01].|2720).{12,14}"  # Mastercard
    r"|3[47].{13}"  # American Express
    r"|(?:30[0-5]|3[689].).{11}(?:..)?"  # Diners Club
    r"|35(?:2[89]|[3-8].).{12}"  # JCB
    r"|(?:6011|64[4-9].|65..|62..|81..).{12,15}"  # Discover, UnionPay
    r"|(?:50|5[6-9]|6[0137]).{14,17}"  # Maestro, RuPay, Verve, Elo, Shetab
    r"|(?:220[0-4]|82..|8600|9704|9792|9860).{12,15}"  # Mir, RuPay, Uzcard, Napas, Troy, Humo
)
"""The prefixes and lengths of each card scheme."""

_OTHER_IDENTIFIERS: Final = re.compile(
    r"(?P<uuid>H{8}-H{4}-H{4}-H{4}-H{12})|(?<![0-9A-Za-z])[A-Z]{2}\d\d(?: ?[0-9A-Z]{4}){2,7}(?: ?[0-9A-Z]{1,3})?".replace(
        "H", "[0-9a-fA-F]"
    )
)
"""Matches UETRs and strings shaped like an IBAN or a creditor reference (ISO 11649)."""


def holds_card_number(text: str) -> bool:
    """Return whether `text` contains a payment card number, even if grouped or in non-ASCII
    digits.
    """
    return _DIGIT_RUN.search(text) is not None and any(_find_card_spans(text))


def mask_card_numbers(text: str) -> str:
    """Mask all but the last four digits of each card number in `text`, for messages and logs."""
    if _DIGIT_RUN.search(text) is None:
        return text
    parts: list[str] = []
    end = 0
    for start, card_end in _find_card_spans(text):
        parts += text[end:start], "…", _extract_digits(text[start:card_end])[-4:]
        end = card_end
    return "".join((*parts, text[end:]))


def find_texts_with_card_numbers(texts: Sequence[str]) -> list[int]:
    """Return the indexes of the texts that contain a card number.

    If most card-like numbers fail the Luhn check, they are treated as a series of invoice numbers
    and the result is empty.
    """
    indexes = [index for index, text in enumerate(texts) if holds_card_number(text)]
    lookalikes = sum(map(_looks_like_card_number, texts)) - len(indexes) if indexes else 0
    return indexes if len(indexes) >= lookalikes else []


def refuse_card_numbers(texts: Sequence[str], field_name: str) -> None:
    """Raise `Refused(BAD_FIELD)` if any of the texts to be stored contains a card number.

    `field_name` describes the text in the error message, for example "a note".
    """
    for index in find_texts_with_card_numbers(texts):
        raise Refused(RejectReason.BAD_FIELD, card_number_error_message(texts[index], field_name))


def card_number_error_message(text: str, field_name: str) -> str:
    """Return the error message for a text that contains a card number, with a workaround."""
    start, end = next(_find_card_spans(text))
    return (
        f"{field_name} must not contain a payment card number (…{_extract_digits(text[start:end])[-4:]}). If "
        "it is not a card number, put letters directly before the digits, as in INV4000"
    )


def _find_card_spans(text: str) -> Iterator[tuple[int, int]]:
    """Yield the start and end offsets of each card number in `text`."""
    previous_end = 0
    for match in _CARD.finditer(text):
        start = match.start()
        if start < previous_end:
            continue
        for group in (2, 1):
            end = match.end(group)
            if end > 0 and _is_card_number(_extract_digits(text[start:end])):
                if not (_is_inside_other_identifier(text, start) or _is_siret(text, match)):
                    previous_end = end
                    yield start, end
                break


def _is_inside_other_identifier(text: str, start: int) -> bool:
    """Return whether offset `start` is inside a UETR, an IBAN or a creditor reference."""
    return any(
        match.start() <= start < (match.end() if match["uuid"] else _find_mod97_end(match))
        for match in _OTHER_IDENTIFIERS.finditer(text)
    )


def _is_siret(text: str, match: re.Match[str]) -> bool:
    """Return whether 14 digits with a valid Luhn digit are a French establishment number (SIRET).

    Its first nine digits (the SIREN) have a valid Luhn digit too. So do those of one card number in
    ten, so in the range 36, where Diners Club still issues 14 digits, it also needs its label.
    """
    digits = _extract_digits(match[1])
    if len(match[1]) != 14 or not _passes_luhn_check(digits[:9]):
        return False
    return not digits.startswith("36") or "siret" in text[: match.start()][-16:].casefold()


def _extract_digits(text: str) -> str:
    digits = "".join(filter(str.isdecimal, text))
    return digits if digits.isascii() else "".join(str(int(digit)) for digit in digits)


def _looks_like_card_number(text: str) -> bool:
    """Return whether `text` has a number with a card prefix and length, ignoring the Luhn check."""
    return any(_ISSUERS.fullmatch(_extract_digits(match[1])) for match in _CARD.finditer(text))


def _is_card_number(digits: str) -> bool:
    return _ISSUERS.fullmatch(digits) is not None and _passes_luhn_check(digits)


def _passes_luhn_check(digits: str) -> bool:
    total = 0
    for position, digit in enumerate(reversed(digits)):
        doubled = int(digit) * (1 + position % 2)
        total += doubled - 9 if doubled > 9 else doubled
    return total % 10 == 0


def _find_mod97_end(match: re.Match[str]) -> int:
    """Return the offset at which a matched IBAN or creditor reference ends, or 0 if it is invalid.

    The match can extend beyond the number into following words, so the end is found by testing the
    ISO 7064 MOD 97-10 check digits.
    """
    for end in range(match.end(), match.start() + 14, -1):
        next_char = match.string[end : end + 1]
        if next_char.isalnum():
            continue
        # ISO 7064 MOD 97-10: move the first four characters to the end, and read A-Z as 10-35.
        text = match.string[match.start() : end].replace(" ", "")
        digits = "".join(str(int(char, 36)) for char in text[4:] + text[:4])
        if int(digits) % 97 == 1:
            return end
    return 0
