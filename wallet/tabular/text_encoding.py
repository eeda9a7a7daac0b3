"""Decodes text files that may have a byte order mark, UTF-16 encoding or Windows line endings.

A byte order mark before JSON is ignored, as RFC 8259, section 8.1 permits.
"""

from typing import Final

_BYTE_ORDER_MARKS: Final = (
    (b"\xef\xbb\xbf", "utf-8"),
    (b"\xff\xfe", "utf-16-le"),
    (b"\xfe\xff", "utf-16-be"),
)


def to_utf8(content: bytes) -> bytes:
    """Convert file contents to UTF-8 without a byte order mark. Content that has no mark or cannot
    be decoded is returned unchanged.
    """
    for mark, encoding in _BYTE_ORDER_MARKS:
        if content.startswith(mark):
            try:
                return content[len(mark) :].decode(encoding).encode()
            except UnicodeError:
                return content
    return content


def decode_secret(content: bytes) -> str:
    """Return the first line of a password or token file. Content that is not valid UTF-8 is decoded
    as Windows-1252.
    """
    utf8 = to_utf8(content)
    try:
        text = utf8.decode()
    except UnicodeDecodeError:
        text = utf8.decode("cp1252", "replace")
    return text.split("\n", 1)[0].rstrip("\r")
