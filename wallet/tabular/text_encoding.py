"""Text files as people's systems save them: with a byte-order mark, as UTF-16, with the line ends of Windows.

A mark in front of JSON is not part of it (RFC 8259, section 8.1, lets a reader ignore it).
"""

from typing import Final

_MARKS: Final = (
    (b"\xef\xbb\xbf", "utf-8"),
    (b"\xff\xfe", "utf-16-le"),
    (b"\xfe\xff", "utf-16-be"),
)
"""What a file begins with → how the rest is written."""


def utf8_of(content: bytes) -> bytes:
    """The file's text as plain UTF-8, without a mark. What is not text in any of these ways comes back as it is."""
    for mark, encoding in _MARKS:
        if content.startswith(mark):
            try:
                return content[len(mark) :].decode(encoding).encode()
            except UnicodeError:
                return content
    return content


def secret_in(content: bytes) -> str:
    """The first line of a password's or token's file. Bytes that are not UTF-8 are read as Windows' western code page."""
    plain = utf8_of(content)
    try:
        text = plain.decode()
    except UnicodeDecodeError:
        text = plain.decode("cp1252", "replace")
    return text.split("\n", 1)[0].rstrip("\r")
