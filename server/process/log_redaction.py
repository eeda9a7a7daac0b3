"""Sanitizes values for logs, traces and diagnostic bundles by abbreviating bytes and redacting
fields with secret-like names.

All three outputs use this module, so there is only one list of sensitive names to maintain.
"""

import re
from collections.abc import Mapping
from dataclasses import fields, is_dataclass
from enum import Enum
from functools import lru_cache
from itertools import islice
from typing import Any

from msgspec import Struct

REDACTED = "[redacted]"
BYTES_SHOWN_MAX = 64
"""Maximum bytes shown in full, enough for a digest. Longer values show a prefix and a length."""
DEPTH_MAX = 6
ITEMS_MAX = 64

_NUMBERS = (bool, int, float)
_SCALAR_TYPES = frozenset((*_NUMBERS, type(None)))
_SECRET = re.compile(
    r"secret|passw|private|credential|authori[sz]ation|bearer|jwt|mnemonic|passphrase"
    r"|(^|_)(seed|pem|token|cookie)(_|$)|(vote|tls|signing|spend)_key$",
    re.IGNORECASE,
)
_PEM = re.compile(r"-----BEGIN [A-Z ]*PRIVATE KEY-----|eyJ[\w-]{8,}\.[\w-]{8,}\.")


def is_secret_name(name: str) -> bool:
    """Return whether a log field's name suggests a secret, whose value should be redacted.

    The function `plain` makes one exception: an integer field named `token` is a request id, and is
    shown.
    """
    return _SECRET.search(name) is not None


def sanitize(value: object, depth: int = DEPTH_MAX) -> object:
    """Convert a value for JSON, with limited depth and size and with secrets redacted."""
    if depth and type(value) is dict:  # the checks below are slow, and log lines have many of these
        return sanitize_fields(value, depth) if value else {}
    if depth and type(value) is list:
        items = value[:ITEMS_MAX]
        if _SCALAR_TYPES.issuperset(map(type, items)):
            return items
        return [sanitize(item, depth - 1) for item in items]
    if value is None or isinstance(value, _NUMBERS):
        return value
    if isinstance(value, Enum):
        return value.name
    if isinstance(value, str):
        return _redact_text(value)
    if isinstance(value, bytes | bytearray | memoryview):
        hex_text = bytes(value[:BYTES_SHOWN_MAX]).hex()
        return hex_text if len(value) <= BYTES_SHOWN_MAX else f"{hex_text}… ({len(value)} bytes)"
    if depth == 0:
        return "…"
    if isinstance(value, Struct):
        return sanitize_fields(
            {name: getattr(value, name) for name in value.__struct_fields__}, depth
        )
    if is_dataclass(value) and not isinstance(value, type):
        return sanitize_fields(
            {field.name: getattr(value, field.name) for field in fields(value)}, depth
        )
    if isinstance(value, Mapping):
        return sanitize_fields(value, depth)
    if isinstance(value, list | tuple | set | frozenset):
        return [sanitize(item, depth - 1) for item in list(value)[:ITEMS_MAX]]
    return f"<{type(value).__name__}>"


def _redact_text(value: str) -> str:
    # Few strings contain either marker, and the regular expression is ten times slower.
    may_be_secret = "PRIVATE KEY" in value or "eyJ" in value
    return REDACTED if may_be_secret and _PEM.search(value) else value


@lru_cache(maxsize=1_024)
def _are_names_safe(*names: object) -> bool:
    """Return whether all these field names are shown as they are, and none suggests a secret.
    Cached because log lines repeat the same few sets of fields.
    """
    return all(
        type(name) is str and _redact_text(name) == name and not is_secret_name(name)
        for name in names
    )


def sanitize_fields(pairs: Mapping[Any, object], depth: int = DEPTH_MAX) -> dict[str, object]:
    """Apply `sanitize` to a mapping, and redact the fields with secret-like names."""
    if len(pairs) > ITEMS_MAX or not _are_names_safe(*pairs):
        return dict(_sanitize_field(*pair, depth) for pair in islice(pairs.items(), ITEMS_MAX))
    sanitized = dict(pairs)
    for name, value in pairs.items():
        if type(value) is str:
            if "PRIVATE KEY" in value or "eyJ" in value:
                sanitized[name] = _redact_text(value)
        elif type(value) not in _SCALAR_TYPES:
            sanitized[name] = sanitize(value, depth - 1)
    return sanitized


def _sanitize_field(key: object, value: object, depth: int) -> tuple[str, object]:
    name = key if type(key) is str else str(sanitize(key, 0))
    is_secret = is_secret_name(name) and not isinstance(value, int)
    return _redact_text(name), REDACTED if is_secret else sanitize(value, depth - 1)
