"""Validation rules for the text fields of ISO 20022 messages.

Each format has a schema-level check (`find_schema_error`) and a semantic one (`find_error`).
`normalize` normalizes a value for the canonical form. Amounts depend on their currency, so
`amounts` validates them.
"""

import re
from base64 import b64decode
from collections.abc import Callable
from dataclasses import dataclass
from datetime import date
from functools import cache
from typing import Final

from tallystick.network.card_numbers import holds_card_number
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
class FieldFormat:
    """The validation rules for one type of text field. Each returns an error text or None."""

    find_schema_error: Rule
    find_error: Rule | None = None
    normalize: Callable[[str], str] | None = None
    is_amount: bool = False
    past_currencies: bool = False


def _make_pattern_rule(pattern: str, description: str) -> Rule:
    matches = re.compile(pattern).fullmatch
    return lambda text: None if matches(text) else f"is not {description}"


def _find_card_number_error(text: str) -> str | None:
    if holds_card_number(text):
        return CARD_RULE
    return None


@cache
def make_text_format(length_max: int) -> FieldFormat:
    """Return the format of a text of 1 to `length_max` characters."""

    def check_length(text: str) -> str | None:
        if not text:
            return "is empty"
        if len(text) > length_max:
            return f"has {len(text)} characters, but at most {length_max} are allowed"
        return None

    return FieldFormat(
        check_length, _find_card_number_error if length_max >= FREE_TEXT_LENGTH else None
    )


@cache
def make_enum_format(codes: str) -> FieldFormat:
    """Return the format that allows only the codes in the slash-separated list `codes`."""
    allowed = frozenset(codes.split("/"))
    message = f"is not one of {', '.join(codes.split('/'))}"
    return FieldFormat(lambda text: None if text in allowed else message)


_ZONE = r"(?:Z|[+-](?:0\d|1[0-3]):[0-5]\d|[+-]14:00)?"
_DATE = re.compile(rf"(\d{{4}}-\d\d-\d\d){_ZONE}", re.ASCII)
_TIME = re.compile(
    rf"(?:([01]\d|2[0-3]):[0-5]\d:[0-5]\d(?:\.\d+)?|24:00:00(?:\.0+)?){_ZONE}", re.ASCII
)
_WHITESPACE: Final = " \t\r\n"


def _find_date_error(text: str) -> str | None:
    match = _DATE.fullmatch(text.strip(_WHITESPACE))
    return None if match and _is_valid_date(match[1]) else "is not a date such as 2026-12-24"


def _find_time_error(text: str) -> str | None:
    return (
        None if _TIME.fullmatch(text.strip(_WHITESPACE)) else "is not a time such as 09:30:00+01:00"
    )


def _find_datetime_error(text: str) -> str | None:
    day, _, time = text.strip(_WHITESPACE).partition("T")
    if (
        re.fullmatch(r"\d{4}-\d\d-\d\d", day, re.ASCII)
        and _is_valid_date(day)
        and _TIME.fullmatch(time)
    ):
        return None
    return "is not a date and time such as 2026-12-24T09:30:00+01:00"


def _is_valid_date(text: str) -> bool:
    try:
        date.fromisoformat(text)
    except ValueError:
        return False
    return True


def _normalize_time(text: str) -> str:
    """Normalize a date or time: strip whitespace and trailing fractional zeros, and write UTC as
    Z.
    """
    text = text.strip(_WHITESPACE)
    if "." in text:
        text = re.sub(r"\.(?=$|[Z+-])", "", re.sub(r"(\.\d*?)0+(?=$|[Z+-])", r"\1", text))
    return f"{text[:-6]}Z" if text.endswith(("+00:00", "-00:00")) else text


_NUMBER: Final = re.compile(r"[+-]?(?:[0-9]+(?:\.[0-9]*)?|\.[0-9]+)")


def normalize_number(text: str) -> str:
    """Normalize a decimal number: strip whitespace, a plus sign and insignificant zeros."""
    text = text.strip(_WHITESPACE)
    sign = "-" if text[0] == "-" else ""
    text = text.lstrip("+-")
    integer_part, _, fraction = text.partition(".")
    integer_part = integer_part.lstrip("0") or "0"
    fraction = fraction.rstrip("0")
    unsigned = f"{integer_part}.{fraction}" if fraction else integer_part
    return unsigned if unsigned == "0" else sign + unsigned


def find_number_error(
    text: str, digits: int, decimals: int, minimum: int | None = None
) -> str | None:
    """Validate a decimal number as XML Schema does, ignoring insignificant zeros."""
    if not _NUMBER.fullmatch(text.strip(_WHITESPACE)):
        return "is not a number such as 1250.75"
    normalized = normalize_number(text)
    integer_part, _, fraction = normalized.lstrip("-").partition(".")
    if len(fraction) > decimals:
        return f"has more than {decimals} decimal places"
    if len(integer_part.lstrip("0")) + len(fraction) > digits:
        return f"has more than {digits} digits"
    if minimum is not None and normalized.startswith("-"):
        return "must not be negative"
    return None


def _make_number_format(digits: int, decimals: int) -> FieldFormat:
    return FieldFormat(
        lambda text: find_number_error(text, digits, decimals), None, normalize_number
    )


def _find_boolean_error(text: str) -> str | None:
    return (
        None if text.strip(_WHITESPACE) in ("true", "false", "1", "0") else "must be true or false"
    )


def _find_base64_error(text: str) -> str | None:
    try:
        size = len(b64decode("".join(text.split()), validate=True))
    except ValueError:
        size = 0
    return (
        None
        if 0 < size <= BINARY_BYTES_MAX
        else f"must be 1 to {BINARY_BYTES_MAX} bytes, encoded as base64"
    )


def _find_id_error(text: str) -> str | None:
    """Check a message or payment id against the CBPR+ character rules, and return an error or None.

    Other systems repeat these ids, so they must use SWIFT character set X, with no leading,
    trailing or double slash.
    """
    if text.startswith("/") or text.endswith("/") or "//" in text:
        return "must not start or end with a slash, or contain two in a row"
    invalid = re.search(r"[^A-Za-z0-9/\-?:().,'+ ]", text)
    return f"contains {invalid[0]!r}, which is not allowed in an identifier" if invalid else None


def _make_amount_format(allow_withdrawn: bool) -> FieldFormat:
    return FieldFormat(
        lambda text: find_number_error(text, 18, 5, 0),
        is_amount=True,
        past_currencies=allow_withdrawn,
    )


FORMATS: Final = {
    "any_text": FieldFormat(lambda _: None),
    "id": FieldFormat(make_text_format(35).find_schema_error, _find_id_error),
    "amount": _make_amount_format(allow_withdrawn=False),
    "amount_told": _make_amount_format(allow_withdrawn=True),
    "rate": _make_number_format(11, 10),
    "decimal": _make_number_format(18, 17),
    "whole": _make_number_format(18, 0),
    "date": FieldFormat(_find_date_error, None, _normalize_time),
    "time": FieldFormat(_find_time_error, None, _normalize_time),
    "moment": FieldFormat(_find_datetime_error, None, _normalize_time),
    "yes": FieldFormat(
        _find_boolean_error,
        None,
        lambda text: "true" if text.strip(_WHITESPACE) in ("true", "1") else "false",
    ),
    "bic": FieldFormat(
        _make_pattern_rule(
            "[A-Z0-9]{4}[A-Z]{2}[A-Z0-9]{2}(?:[A-Z0-9]{3})?",
            "a BIC such as BANKDEFF or BANKDEFF500",
        ),
        identifier_codes.find_bic_error,
    ),
    "bic_2009": FieldFormat(
        _make_pattern_rule(BIC_2009, "a BIC such as BANKDEFF or BANKDEFF500"),
        identifier_codes.find_bic_error,
    ),
    "binary": FieldFormat(_find_base64_error),
    "lei": FieldFormat(
        _make_pattern_rule(
            "[A-Z0-9]{18}[0-9]{2}", "an LEI: expected 18 uppercase letters or digits, then 2 digits"
        ),
        identifier_codes.find_lei_error,
    ),
    "iban": FieldFormat(
        _make_pattern_rule(
            "[A-Z]{2}[0-9]{2}[a-zA-Z0-9]{1,30}", "an IBAN in electronic format (without spaces)"
        ),
        identifier_codes.find_iban_error,
    ),
    "uetr": FieldFormat(
        _make_pattern_rule(
            "[a-f0-9]{8}-[a-f0-9]{4}-4[a-f0-9]{3}-[89ab][a-f0-9]{3}-[a-f0-9]{12}",
            "a UETR: expected a lowercase version 4 UUID",
        )
    ),
    "country": FieldFormat(
        _make_pattern_rule("[A-Z]{2}", "a country code such as DE"),
        identifier_codes.find_country_error,
    ),
    "currency": FieldFormat(
        _make_pattern_rule("[A-Z]{3}", "a currency code such as EUR"),
        lambda text: identifier_codes.find_currency_error(text, allow_withdrawn=True),
    ),
    "count": FieldFormat(
        _make_pattern_rule("[0-9]{1,15}", "a count of at most 15 digits"),
        None,
        lambda text: text.lstrip("0") or "0",
    ),
    "digits2": FieldFormat(_make_pattern_rule("[0-9]{2}", "two digits")),
    "alnum4": FieldFormat(_make_pattern_rule("[a-zA-Z0-9]{4}", "four letters or digits")),
    "phone": FieldFormat(
        _make_pattern_rule(r"\+[0-9]{1,3}-[0-9()+\-]{1,30}", "a phone number such as +49-301234567")
    ),
}
"""The formats, by their names in `structure_notation`."""
