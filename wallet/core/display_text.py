"""Formats untrusted text and timestamps for display."""

from datetime import UTC, datetime
from unicodedata import category

from tallystick.network.wire.text_checks import INVISIBLE_CHARACTERS


def escape_controls(value: object) -> str:
    """Convert a value to text with control characters escaped, because it may come from an
    untrusted node.

    Unicode spaces and joiners are preserved.
    """
    text = str(value)
    if text.isprintable():
        return text
    return "".join(map(_escape_control_character, text))


def _escape_control_character(char: str) -> str:
    if char.isprintable() or char in INVISIBLE_CHARACTERS or category(char) == "Zs":
        return char
    return char.encode("unicode_escape").decode("ascii")


def format_timestamp(time_ms: int) -> str:
    """Format a timestamp as UTC with millisecond precision."""
    text = datetime.fromtimestamp(time_ms // 1_000, UTC).strftime("%Y-%m-%d %H:%M:%S")
    return f"{text}.{time_ms % 1_000:03}Z"
