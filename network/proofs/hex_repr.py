"""A compact `repr` for proofs, with bytes shown as hex and long values truncated.

File formats are in `tallystick.network.proofs.json_format`, and end-user output is in
`tallystick.cli`.
"""

from typing import Final

from msgspec import Struct

BYTES_SHOWN: Final = 64
"""The longest byte string shown in full. Keys and signatures fit, but transactions do not."""

ITEMS_SHOWN: Final = 8
"""The maximum number of tuple items shown."""


def format_repr(value: object) -> str:
    """Return the `repr` of a dataclass or struct, with bytes shown as hex."""
    fields_text = ", ".join(
        f"{name}={format_value(getattr(value, name))}" for name in _repr_field_names(value)
    )
    return f"{type(value).__name__}({fields_text})"


def format_value(value: object) -> str:
    """Format one field value for a `repr`, with bytes as hex and long values truncated."""
    if isinstance(value, bytes):
        is_short = len(value) <= BYTES_SHOWN
        return value.hex() if is_short else f"{value[:8].hex()}… ({len(value)} bytes)"
    if isinstance(value, tuple):
        items = [format_value(item) for item in value[:ITEMS_SHOWN]]
        ellipsis = [f"… ({len(value)} in all)"] if len(value) > ITEMS_SHOWN else []
        return f"({', '.join(items + ellipsis)})"
    if isinstance(value, Struct) and type(value).__repr__ is Struct.__repr__:
        return format_repr(value)
    return repr(value)


def _repr_field_names(value: object) -> tuple[str, ...]:
    names: tuple[str, ...] = getattr(value, "__struct_fields__", ())
    if names:
        return names
    fields = getattr(value, "__dataclass_fields__", {})
    return tuple(name for name, field in fields.items() if field.repr)
