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

_SO_MANY: Final = re.compile(r"(?:\d\D{0,3}){14}")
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

_OTHERS: Final = re.compile(
    r"(?P<uuid>H{8}-H{4}-H{4}-H{4}-H{12})|(?<![0-9A-Za-z])[A-Z]{2}\d\d(?: ?[0-9A-Z]{4}){2,7}(?: ?[0-9A-Z]{1,3})?".replace(
        "H", "[0-9a-fA-F]"
    )
)
"""Matches UETRs and strings shaped like an IBAN or a creditor reference (ISO 11649)."""


def holds_card_number(text: str) -> bool:
    """Return whether `text` contains a payment card number, even if grouped or in non-ASCII
    digits.
    """
    return _SO_MANY.search(text) is not None and any(_cards(text))


def without_card_numbers(text: str) -> str:
    """Mask all but the last four digits of each card number in `text`, for messages and logs."""
    if _SO_MANY.search(text) is None:
        return text
    parts: list[str] = []
    end = 0
    for begin, behind in _cards(text):
        parts += text[end:begin], "…", _digits(text[begin:behind])[-4:]
        end = behind
    return "".join((*parts, text[end:]))


def card_numbers_among(texts: Sequence[str]) -> list[int]:
    """Return the indexes of the texts that contain a card number.

    If most card-like numbers fail the Luhn check, they are treated as a series of invoice numbers
    and the result is empty.
    """
    found = [number for number, text in enumerate(texts) if holds_card_number(text)]
    others = sum(map(_looks_like_one, texts)) - len(found) if found else 0
    return found if len(found) >= others else []


def refuse_card_numbers(texts: Sequence[str], what: str) -> None:
    """Raise `Refused(BAD_FIELD)` if any of the texts to be stored contains a card number.

    `what` describes the text in the error message, for example "a note".
    """
    for number in card_numbers_among(texts):
        raise Refused(RejectReason.BAD_FIELD, fault_of(texts[number], what))


def fault_of(text: str, what: str) -> str:
    """Return the error message for a text that contains a card number, with a workaround."""
    begin, end = next(_cards(text))
    return (
        f"{what} must not contain a payment card number (…{_digits(text[begin:end])[-4:]}). If "
        "it is not a card number, put letters directly before the digits, as in INV4000"
    )


def _cards(text: str) -> Iterator[tuple[int, int]]:
    """Yield the start and end offsets of each card number in `text`."""
    behind = 0
    for found in _CARD.finditer(text):
        if found.start() < behind:
            continue
        for last in (2, 1):
            end = found.end(last)
            if end > 0 and _is_card(_digits(text[found.start() : end])):
                if not _is_within_other(text, found.start()) and not _is_siret(text, found):
                    behind = end
                    yield found.start(), end
                break


def _is_within_other(text: str, begin: int) -> bool:
    """Return whether offset `begin` is inside a UETR, an IBAN or a creditor reference."""
    return any(
        found.start() <= begin < (found.end() if found["uuid"] else _end_of_97(found))
        for found in _OTHERS.finditer(text)
    )


def _is_siret(text: str, found: re.Match[str]) -> bool:
    """Return whether 14 digits with a valid Luhn digit are a French establishment number (SIRET).

    Its first nine digits (the SIREN) have a valid Luhn digit too. So do those of one card number in
    ten, so in the range 36, where Diners Club still issues 14 digits, it also needs its label.
    """
    digits = _digits(found[1])
    if len(found[1]) != 14 or not _luhn(digits[:9]):
        return False
    return not digits.startswith("36") or "siret" in text[: found.start()][-16:].casefold()


def _digits(text: str) -> str:
    digits = "".join(filter(str.isdecimal, text))
    return digits if digits.isascii() else "".join(str(int(each)) for each in digits)


def _looks_like_one(text: str) -> bool:
    """Return whether `text` has a number with a card prefix and length, ignoring the Luhn check."""
    return any(_ISSUERS.fullmatch(_digits(found[1])) for found in _CARD.finditer(text))


def _is_card(digits: str) -> bool:
    return _ISSUERS.fullmatch(digits) is not None and _luhn(digits)


def _luhn(digits: str) -> bool:
    total = 0
    for place, digit in enumerate(reversed(digits)):
        doubled = int(digit) * (1 + place % 2)
        total += doubled - 9 if doubled > 9 else doubled
    return total % 10 == 0


def _end_of_97(found: re.Match[str]) -> int:
    """Return the offset at which a matched IBAN or creditor reference ends, or 0 if it is invalid.

    The match can extend beyond the number into following words, so the end is found by testing the
    ISO 7064 MOD 97-10 check digits.
    """
    for end in range(found.end(), found.start() + 14, -1):
        text = found.string[found.start() : end].replace(" ", "")
        whole = not found.string[end : end + 1].isalnum()
        if whole and int("".join(str(int(each, 36)) for each in text[4:] + text[:4])) % 97 == 1:
            return end
    return 0
