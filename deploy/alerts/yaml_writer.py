"""Minimal YAML writer for mappings, lists, strings and numbers. All strings are quoted to avoid
implicit type conversion.
"""

import json
from collections.abc import Iterator, Mapping, Sequence
from typing import TypeAlias

Value: TypeAlias = "Mapping[str, Value] | Sequence[Value] | str | int | float | bool"


def to_yaml(value: Value) -> str:
    """Serialize `value` as a YAML document with a trailing newline. Keys must be plain words."""
    return "\n".join(_render_lines(value)) + "\n"


def _render_lines(value: Value) -> Iterator[str]:
    if isinstance(value, Mapping) and value:
        for key, item in value.items():
            if _is_inline(item):
                yield f"{key}: {_format_inline(item)}"
            else:
                yield f"{key}:"
                yield from (f"  {line}" for line in _render_lines(item))
    elif isinstance(value, Sequence) and not isinstance(value, str) and value:
        for item in value:
            for index, line in enumerate(_render_lines(item)):
                prefix = "- " if index == 0 else "  "
                yield prefix + line
    else:
        yield _format_inline(value)


def _is_inline(value: Value) -> bool:
    """Return whether a value is written on the same line as its YAML key. That is the case for
    scalars and empty collections.
    """
    return not isinstance(value, Mapping | Sequence) or isinstance(value, str) or not value


def _format_inline(value: Value) -> str:
    """Format a scalar or empty collection as YAML.

    Strings that contain double quotes, such as PromQL, get single quotes where possible; others use
    JSON quoting, which is valid YAML. Non-printable characters are escaped, except those above
    U+FFFF.
    """
    if not isinstance(value, str):
        return json.dumps(value)
    can_single_quote = "'" not in value and "\\" not in value and value.isprintable()
    if '"' in value and can_single_quote:
        return f"'{value}'"
    quoted = json.dumps(value, ensure_ascii=False)
    return "".join(
        char if char.isprintable() or ord(char) > 0xFFFF else f"\\u{ord(char):04x}"
        for char in quoted
    )
