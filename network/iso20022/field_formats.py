"""Validation rules for the text fields of ISO 20022 messages.

Each format has a schema-level check (`misfit`) and a semantic one (`fault`). `plain` normalizes a
value for the canonical form. Amounts depend on their currency, so `amounts` validates them.
"""

import re
from base64 import b64decode
from collections.abc import Callable
from dataclasses import dataclass
from datetime import date
from functools import cache
from typing import Final

from tallystick.network.iso20022 import identifier_codes

FREE_TEXT_LENGTH: Final = 70
"""Fields with at least this maximum length are free text. Shorter ones are ids and codes."""

CARD_RULE: Final = "contains a payment card number, which is not allowed"

BIC_2009: Final = "[A-Z]{6}[A-Z2-9][A-NP-Z0-9](?:[A-Z0-9]{3})?"
"""The narrower BIC pattern of the 2009 message versions."""

BINARY_BYTES_MAX: Final = 10_240
"""The limit of the schema type Max10KBinary."""

Rule = Callable[[str], str | None]


@dataclass(frozen=True, slots=True)
class Format:
    """The validation rules for one type of text field. Each returns an error text or None."""

    misfit: Rule
    fault: Rule | None = None
    plain: Callable[[str], str] | None = None
    is_amount: bool = False
    past_currencies: bool = False


def _pattern(pattern: str, what: str) -> Rule:
    matches = re.compile(pattern).fullmatch
    return lambda text: None if matches(text) else f"is not {what}"


def _card_fault(text: str) -> str | None:
    if identifier_codes.holds_card_number(text):
        return CARD_RULE
    return None


@cache
def text_of(length_max: int) -> Format:
    """Return the format of a text of 1 to `length_max` characters."""

    def misfit(text: str) -> str | None:
        if not text:
            return "is empty"
        if len(text) > length_max:
            return f"has {len(text)} characters, but at most {length_max} are allowed"
        return None

    return Format(misfit, _card_fault if length_max >= FREE_TEXT_LENGTH else None)


@cache
def one_of(words: str) -> Format:
    """Return the format that allows only the codes in the slash-separated list `words`."""
    known = frozenset(words.split("/"))
    sentence = f"is not one of {', '.join(words.split('/'))}"
    return Format(lambda text: None if text in known else sentence)


_ZONE = r"(?:Z|[+-](?:0\d|1[0-3]):[0-5]\d|[+-]14:00)?"
_DATE = re.compile(rf"(\d{{4}}-\d\d-\d\d){_ZONE}", re.ASCII)
_TIME = re.compile(
    rf"(?:([01]\d|2[0-3]):[0-5]\d:[0-5]\d(?:\.\d+)?|24:00:00(?:\.0+)?){_ZONE}", re.ASCII
)
_BLANK: Final = " \t\r\n"


def _date_misfit(text: str) -> str | None:
    found = _DATE.fullmatch(text.strip(_BLANK))
    return None if found and _is_day(found[1]) else "is not a date such as 2026-12-24"


def _time_misfit(text: str) -> str | None:
    return None if _TIME.fullmatch(text.strip(_BLANK)) else "is not a time such as 09:30:00+01:00"


def _moment_misfit(text: str) -> str | None:
    day, _, time = text.strip(_BLANK).partition("T")
    if re.fullmatch(r"\d{4}-\d\d-\d\d", day, re.ASCII) and _is_day(day) and _TIME.fullmatch(time):
        return None
    return "is not a date and time such as 2026-12-24T09:30:00+01:00"


def _is_day(text: str) -> bool:
    try:
        date.fromisoformat(text)
    except ValueError:
        return False
    return True


def _plain_time(text: str) -> str:
    """Normalize a date or time: strip whitespace and trailing fractional zeros, and write UTC as
    Z.
    """
    text = re.sub(r"(\.\d*?)0+(?=$|[Z+-])", r"\1", text.strip(_BLANK))
    return re.sub(r"[+-]00:00$", "Z", re.sub(r"\.(?=$|[Z+-])", "", text))


_NUMBER: Final = re.compile(r"[+-]?(?:[0-9]+(?:\.[0-9]*)?|\.[0-9]+)")


def plain_number(text: str) -> str:
    """Normalize a decimal number: strip whitespace, a plus sign and insignificant zeros."""
    text = text.strip(_BLANK)
    sign, text = ("-" if text[0] == "-" else ""), text.lstrip("+-")
    whole, _, fraction = text.partition(".")
    whole, fraction = whole.lstrip("0") or "0", fraction.rstrip("0")
    plain = f"{whole}.{fraction}" if fraction else whole
    return plain if plain == "0" else sign + plain


def number_misfit(text: str, digits: int, decimals: int, least: int | None = None) -> str | None:
    """Validate a decimal number as XML Schema does, ignoring insignificant zeros."""
    if not _NUMBER.fullmatch(text.strip(_BLANK)):
        return "is not a number such as 1250.75"
    plain = plain_number(text)
    whole, _, fraction = plain.lstrip("-").partition(".")
    if len(fraction) > decimals:
        return f"has more than {decimals} decimal places"
    if len(whole.lstrip("0")) + len(fraction) > digits:
        return f"has more than {digits} digits"
    if least is not None and plain.startswith("-"):
        return "must not be negative"
    return None


def _number(digits: int, decimals: int) -> Format:
    return Format(lambda text: number_misfit(text, digits, decimals), None, plain_number)


def _yes_misfit(text: str) -> str | None:
    return None if text.strip(_BLANK) in ("true", "false", "1", "0") else "must be true or false"


def _binary_misfit(text: str) -> str | None:
    try:
        size = len(b64decode("".join(text.split()), validate=True))
    except ValueError:
        size = 0
    return (
        None
        if 0 < size <= BINARY_BYTES_MAX
        else f"must be 1 to {BINARY_BYTES_MAX} bytes, encoded as base64"
    )


def _id_fault(text: str) -> str | None:
    """Check a message or payment id against the CBPR+ character rules, and return an error or None.

    Other systems repeat these ids, so they must use SWIFT character set X, with no leading,
    trailing or double slash.
    """
    if text.startswith("/") or text.endswith("/") or "//" in text:
        return "must not start or end with a slash, or contain two in a row"
    odd = re.search(r"[^A-Za-z0-9/\-?:().,'+ ]", text)
    return f"contains {odd[0]!r}, which is not allowed in an identifier" if odd else None


def _amount(past: bool) -> Format:
    return Format(lambda text: number_misfit(text, 18, 5, 0), is_amount=True, past_currencies=past)


FORMATS: Final = {
    "any_text": Format(lambda _: None),
    "id": Format(text_of(35).misfit, _id_fault),
    "amount": _amount(past=False),
    "amount_told": _amount(past=True),
    "rate": _number(11, 10),
    "decimal": _number(18, 17),
    "whole": _number(18, 0),
    "date": Format(_date_misfit, None, _plain_time),
    "time": Format(_time_misfit, None, _plain_time),
    "moment": Format(_moment_misfit, None, _plain_time),
    "yes": Format(
        _yes_misfit, None, lambda text: "true" if text.strip(_BLANK) in ("true", "1") else "false"
    ),
    "bic": Format(
        _pattern("[A-Z0-9]{4}[A-Z]{2}[A-Z0-9]{2}(?:[A-Z0-9]{3})?", "a BIC such as BANKDEFF or BANKDEFF500"),
        identifier_codes.bic_fault,
    ),
    "bic_2009": Format(_pattern(BIC_2009, "a BIC such as BANKDEFF or BANKDEFF500"), identifier_codes.bic_fault),
    "binary": Format(_binary_misfit),
    "lei": Format(_pattern("[A-Z0-9]{18}[0-9]{2}", "an LEI: expected 18 uppercase letters or digits, then 2 digits"), identifier_codes.lei_fault),
    "iban": Format(
        _pattern("[A-Z]{2}[0-9]{2}[a-zA-Z0-9]{1,30}", "an IBAN in electronic format (without spaces)"), identifier_codes.iban_fault
    ),
    "uetr": Format(
        _pattern(
            "[a-f0-9]{8}-[a-f0-9]{4}-4[a-f0-9]{3}-[89ab][a-f0-9]{3}-[a-f0-9]{12}",
            "a UETR: expected a lowercase version 4 UUID",
        )
    ),
    "country": Format(_pattern("[A-Z]{2}", "a country code such as DE"), identifier_codes.country_fault),
    "currency": Format(
        _pattern("[A-Z]{3}", "a currency code such as EUR"), lambda text: identifier_codes.currency_fault(text, past=True)
    ),
    "count": Format(_pattern("[0-9]{1,15}", "a count of at most 15 digits"), None, lambda text: text.lstrip("0") or "0"),
    "digits2": Format(_pattern("[0-9]{2}", "two digits")),
    "alnum4": Format(_pattern("[a-zA-Z0-9]{4}", "four letters or digits")),
    "phone": Format(_pattern(r"\+[0-9]{1,3}-[0-9()+\-]{1,30}", "a phone number such as +49-301234567")),
}  # fmt: skip
"""The formats, by their names in `structure_notation`."""
