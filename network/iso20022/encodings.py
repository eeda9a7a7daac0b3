"""Decodes an XML file strictly, by its byte order mark, else its declared encoding, else UTF-8.

This follows XML 1.0, appendix F. The encoding is never guessed, because that could silently change
a name. If the bytes contradict the declaration, the error gives the line and the likely cause.
"""

import codecs
import re
from typing import Final

from tallystick.network.iso20022.errors import Unreadable

HEAD_BYTES: Final = 1_024
"""The XML declaration must end within this many bytes."""

_BYTE_ORDER_MARKS: Final = (
    (codecs.BOM_UTF8, "utf-8"),
    (codecs.BOM_UTF32_LE, ""),
    (codecs.BOM_UTF32_BE, ""),
    (codecs.BOM_UTF16_LE, "utf-16-le"),
    (codecs.BOM_UTF16_BE, "utf-16-be"),
    (b"<\x00", "utf-16-le"),
    (b"\x00<\x00", "utf-16-be"),
)

_NON_XML_SIGNATURES: Final = (
    (b"PK\x03\x04", "a ZIP archive: extract it first"),
    (b"\x1f\x8b", "compressed with gzip: decompress it first"),
    (b"%PDF", "a PDF"),
    (b"{1:", "a SWIFT MT message, not an ISO 20022 message"),
    (b"\x4c\x6f\xa7\x94", "encoded in EBCDIC: save it as UTF-8"),
    (b"{", "JSON, not XML"),
)

_ENCODING_DECLARATION: Final = re.compile(
    rb"""^\s*<\?xml[^>]*?\sencoding\s*=\s*["']([A-Za-z0-9._-]+)["']"""
)

_SINGLE_BYTE: Final = re.compile(r"iso8859-\d+|cp125\d")
_WINDOWS_CODE_PAGES: Final = {
    "iso8859-2": "windows-1250",
    "iso8859-5": "windows-1251",
    "iso8859-7": "windows-1253",
    "iso8859-9": "windows-1254",
    "iso8859-13": "windows-1257",
}
"""The Windows code page that is commonly mislabelled as each ISO 8859 part, if not 1252."""
_SUPPORTED_ENCODINGS: Final = re.compile(r"utf-8|ascii|iso8859-\d+|cp125\d")


class Decoder:
    """Incrementally decodes one file, raising `Unreadable` for bytes that are invalid in its
    encoding.
    """

    def __init__(self, head: bytes) -> None:
        """Detect the encoding from `head`: the file's first `HEADER_BYTES`, or all of a shorter
        file.
        """
        self.name, self._declared = _detect_encoding(head)
        self._decoder = codecs.getincrementaldecoder(self.name)("strict")
        is_single_byte = _SINGLE_BYTE.fullmatch(self.name)
        self._utf8_decoder = (
            codecs.getincrementaldecoder("utf-8")("strict") if is_single_byte else None
        )
        self._has_non_ascii = False
        self._line = 1

    def decode(self, chunk: bytes, last: bool = False) -> str:
        """Decode the next chunk of the file. Set `last` for the final one."""
        if self._utf8_decoder is not None:
            self._check_not_utf8(chunk, last)
        try:
            text = self._decoder.decode(chunk, last)
        except UnicodeDecodeError as error:
            line = self._line + error.object[: error.start].count(b"\n")
            if "end of data" in error.reason or "truncated" in error.reason:
                raise Unreadable(
                    f"The file is truncated: it ends in the middle of a character (line {line})."
                ) from None
            raise Unreadable(
                f"Line {line} contains the byte 0x{error.object[error.start]:02X}, which is "
                f"invalid in {self._declared}: the file was saved in a different encoding than "
                "it declares. Save it as UTF-8."
            ) from None
        if self.name.startswith("iso8859-") and (match := re.search("[\x80-\x9f]", text)):
            line = self._line + text.count("\n", 0, match.start())
            raise Unreadable(
                f"Line {line} contains the byte 0x{ord(match[0]):02X}, which is not a "
                f"printable character in {self._declared}: the file was probably saved as "
                f"{_WINDOWS_CODE_PAGES.get(self.name, 'windows-1252')}. Save it as UTF-8."
            )
        self._line += text.count("\n")
        return text

    def _check_not_utf8(self, chunk: bytes, is_final: bool) -> None:
        """Reject a file that declares a single-byte encoding but is entirely valid, non-ASCII
        UTF-8.
        """
        self._has_non_ascii = self._has_non_ascii or not chunk.isascii()
        try:
            if self._utf8_decoder is not None:
                self._utf8_decoder.decode(chunk, is_final)
        except UnicodeDecodeError:
            self._utf8_decoder = None
            return
        if is_final and self._has_non_ascii:
            raise Unreadable(
                f"The file declares {self._declared} but is encoded in UTF-8, which would "
                "corrupt names. Change the declaration to UTF-8."
            )


def is_compatible_encoding(name: str, declared: str | None) -> bool:
    if name.startswith("utf-16"):
        return True  # the byte order mark applies to the whole file
    try:
        return codecs.lookup(declared or "utf-8").name in (name, "ascii")
    except LookupError:
        return False


def _detect_encoding(head: bytes) -> tuple[str, str]:
    """Detect a file's encoding, and return its Python codec name and its display name."""
    for prefix, name in _BYTE_ORDER_MARKS:
        if head.startswith(prefix):
            if not name:
                raise Unreadable("The file is encoded in UTF-32: save it as UTF-8.")
            return name, "UTF-8" if name == "utf-8" else "UTF-16"
    for prefix, description in _NON_XML_SIGNATURES:
        if head.lstrip().startswith(prefix):
            raise Unreadable(f"The file is {description}.")
    match = _ENCODING_DECLARATION.match(head)
    if match is None:
        return "utf-8", "UTF-8"
    declared = match[1].decode("ascii")
    if declared.lower().startswith("utf-16"):
        # The declaration was readable as ASCII, so this is not UTF-16. A program has converted the
        # file without updating it.
        return "utf-8", "UTF-8"
    try:
        name = codecs.lookup(declared).name
    except LookupError:
        name = ""
    if not _SUPPORTED_ENCODINGS.fullmatch(name):
        raise Unreadable(
            f"The file declares the unsupported encoding {declared}: save it as UTF-8."
        )
    return name, declared
