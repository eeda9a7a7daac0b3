"""Decodes history lines in a forward-compatible way, so that an entry from a newer release never
stops a reader.

Unknown fields are ignored, and an optional field with an unknown shape is treated as absent. If a
required field cannot be decoded, the line gets the status `unknown` and moves no money.
"""

from collections.abc import Mapping
from contextlib import suppress
from typing import Any, Final

import msgspec
from msgspec.structs import fields

from tallystick.wallet.errors import Untrusted
from tallystick.wallet.history.entries import UNKNOWN, LineAnswer

_PLACEHOLDERS: Final[Mapping[str, Any]] = {
    "time_ms": 0,
    "account": "",
    "asset": "",
    "exponent": 0,
    "moved_minor": "0",
    "balance_minor": "0",
    "amount_minor": "0",
    "status": UNKNOWN,
    "id": "",
}
"""Values for required fields that cannot be decoded."""


def decode_line(document: Mapping[str, Any]) -> LineAnswer:
    """Decode one line of a history, statement or stream.

    Raises:
        Untrusted: The line has no valid position, which entries of every release have.
    """
    with suppress(msgspec.ValidationError):
        return msgspec.convert(document, LineAnswer)
    valid_fields: dict[str, Any] = {}
    for field in fields(LineAnswer):
        with suppress(KeyError, msgspec.ValidationError):
            valid_fields[field.name] = msgspec.convert(document[field.name], field.type)
    if "place" not in valid_fields:
        raise Untrusted("the books service returned an entry without a valid position")
    is_counterparty_valid = "other" in valid_fields or "other" not in document
    has_required_fields = _PLACEHOLDERS.keys() <= valid_fields.keys()
    if is_counterparty_valid and has_required_fields:
        return LineAnswer(**valid_fields)
    return LineAnswer(**{**_PLACEHOLDERS, **valid_fields, "status": UNKNOWN, "moved_minor": "0"})
