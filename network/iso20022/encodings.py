"""Turns the bytes of an XML file into text, strictly: a byte order mark counts first, then the declared encoding, then UTF-8 (XML 1.0, appendix F).

Nothing is guessed. Where the bytes contradict the declaration, the error names the line and the likely cause: a name would change silently otherwise.
"""

import codecs
import re
from typing import Final

from tallystick.network.iso20022.errors import Unreadable

HEAD_BYTES: Final = 1_024
"""Within these a declaration ends."""

_MARKS: Final = (
    (codecs.BOM_UTF8, "utf-8"),
    (codecs.BOM_UTF32_LE, ""),
    (codecs.BOM_UTF32_BE, ""),
    (codecs.BOM_UTF16_LE, "utf-16-le"),
    (codecs.BOM_UTF16_BE, "utf-16-be"),
    (b"<\x00", "utf-16-le"),
    (b"\x00<\x00", "utf-16-be"),
)

_FOREIGN: Final = (
    (b"PK\x03\x04", "a ZIP archive: unpack it first"),
    (b"\x1f\x8b", "compressed with gzip: unpack it first"),
    (b"%PDF", "a PDF"),
    (b"{1:", "a SWIFT MT message, not an ISO 20022 one"),
    (b"\x4c\x6f\xa7\x94", "in EBCDIC: save it as UTF-8"),
    (b"{", "JSON, not XML"),
)

_DECLARED: Final = re.compile(rb"""^\s*<\?xml[^>]*?\sencoding\s*=\s*["']([A-Za-z0-9._-]+)["']""")

_SINGLE_BYTE: Final = re.compile(r"iso8859-\d+|cp125\d")
_WINDOWS: Final = {
    "iso8859-2": "windows-1250",
    "iso8859-5": "windows-1251",
    "iso8859-7": "windows-1253",
    "iso8859-9": "windows-1254",
    "iso8859-13": "windows-1257",
}
"""The Windows code page that is commonly mislabelled as each ISO 8859 part, if not 1252."""
_KNOWN: Final = re.compile(r"utf-8|ascii|iso8859-\d+|cp125\d")


class Decoder:
    """Text of one file, from bytes that come in pieces. `Unreadable` for a byte that the encoding does not have."""

    def __init__(self, head: bytes) -> None:
        """`head` is how the file begins: HEAD_BYTES of it, or all of a shorter one."""
        self.name, self._declared = _encoding_of(head)
        self._decoder = codecs.getincrementaldecoder(self.name)("strict")
        single = _SINGLE_BYTE.fullmatch(self.name)
        self._as_utf8 = codecs.getincrementaldecoder("utf-8")("strict") if single else None
        self._beyond_ascii = False
        self._line = 1

    def decode(self, piece: bytes, last: bool = False) -> str:
        """The text of the next piece."""
        if self._as_utf8 is not None:
            self._doubt(piece, last)
        try:
            text = self._decoder.decode(piece, last)
        except UnicodeDecodeError as error:
            line = self._line + error.object[: error.start].count(b"\n")
            if "end of data" in error.reason or "truncated" in error.reason:
                raise Unreadable(
                    f"The file ends within a character: it was cut short (line {line})."
                ) from None
            raise Unreadable(
                f"Line {line} has the byte 0x{error.object[error.start]:02X}, which is not {self._declared}: "
                "the file was saved in another encoding than it says. Save it as UTF-8."
            ) from None
        if self.name.startswith("iso8859-") and (found := re.search("[\x80-\x9f]", text)):
            line = self._line + text.count("\n", 0, found.start())
            raise Unreadable(
                f"Line {line} has the byte 0x{ord(found[0]):02X}, which has no letter in {self._declared}: "
                f"the file was probably saved as {_WINDOWS.get(self.name, 'windows-1252')}. Save it as UTF-8."
            )
        self._line += text.count("\n")
        return text

    def _doubt(self, piece: bytes, last: bool) -> None:
        """Refuse a file that declares one byte a letter, and is UTF-8 from its first letter to its last."""
        self._beyond_ascii = self._beyond_ascii or not piece.isascii()
        try:
            if self._as_utf8 is not None:
                self._as_utf8.decode(piece, last)
        except UnicodeDecodeError:
            self._as_utf8 = None
            return
        if last and self._beyond_ascii:
            raise Unreadable(
                f"The file declares {self._declared}, and its letters are UTF-8: names would change. Declare UTF-8."
            )


def same_letters(name: str, declared: str | None) -> bool:
    """Whether a document with this declaration may stand in a file that is read in the encoding `name`."""
    if name.startswith("utf-16"):
        return True  # its byte order mark has said so for the whole file
    try:
        return codecs.lookup(declared or "utf-8").name in (name, "ascii")
    except LookupError:
        return False


def _encoding_of(head: bytes) -> tuple[str, str]:
    """Python's name of a file's encoding, and the name that people know it by."""
    for mark, name in _MARKS:
        if head.startswith(mark):
            if not name:
                raise Unreadable("The file is in UTF-32: save it as UTF-8.")
            return name, "UTF-8" if name == "utf-8" else "UTF-16"
    for mark, what in _FOREIGN:
        if head.lstrip().startswith(mark):
            raise Unreadable(f"The file is {what}.")
    found = _DECLARED.match(head)
    if found is None:
        return "utf-8", "UTF-8"
    declared = found[1].decode("ascii")
    if declared.lower().startswith("utf-16"):
        # Its declaration could be read byte by byte, so it is no UTF-16: a program has converted the text and left the line.
        return "utf-8", "UTF-8"
    try:
        name = codecs.lookup(declared).name
    except LookupError:
        name = ""
    if not _KNOWN.fullmatch(name):
        raise Unreadable(f"The file declares the encoding {declared}: save it as UTF-8.")
    return name, declared
