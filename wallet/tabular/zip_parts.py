"""Streams the XML parts of a zipped workbook (ECMA-376 part 2; OpenDocument 1.3 part 2), with
limits on size and nesting.

Document type declarations are rejected to prevent entity expansion attacks.
"""

import zlib
from collections.abc import Iterator, Mapping
from functools import cached_property
from io import BytesIO
from typing import Final, Protocol
from urllib.parse import unquote
from xml.parsers.expat import ExpatError, ParserCreate
from zipfile import BadZipFile, ZipFile, ZipInfo

from tallystick.network.wire.errors import Refused
from tallystick.network.wire.reason_codes import RejectReason

UNPACKED_BYTES_MAX: Final = 128 * 1024 * 1024
"""Maximum total uncompressed size. A sheet with the maximum number of payments needs about half of
this.
"""

ELEMENTS_MAX: Final = 8_000_000
"""Maximum number of XML elements in one part. The largest payment sheet has 2 million, and each
takes about a microsecond to parse.
"""

DEPTH_MAX: Final = 64
"""Maximum XML nesting depth. A typical workbook has 10 levels."""

_CHUNK_BYTES: Final = 64 * 1024

BROKEN: Final = (
    BadZipFile,
    zlib.error,
    ExpatError,
    EOFError,
    KeyError,
    IndexError,
    ValueError,
    OSError,
    RuntimeError,
)
"""Exceptions that the standard library raises for corrupt, encrypted or unsupported files."""


class XmlHandler(Protocol):
    """SAX-style handler for the XML events of a workbook part. Namespaces are stripped from element
    and attribute names.
    """

    def start(self, name: str, said: Mapping[str, str]) -> None: ...

    def text(self, text: str) -> None: ...

    def end(self, name: str) -> None: ...


class _Package(ZipFile):
    """A zip file whose part names are compared as ECMA-376 part 2 requires: ignoring case.

    Percent-encoding, backslashes and a leading slash, which some writers use, are ignored as well.
    """

    def getinfo(self, name: str) -> ZipInfo:
        """Return the zip entry with this name, ignoring case. Raises `KeyError` if there is none,
        or `ValueError` if there are several.
        """
        (part,) = self._parts[_normalized(name)]
        return part

    @cached_property
    def _parts(self) -> dict[str, list[ZipInfo]]:
        parts: dict[str, list[ZipInfo]] = {}
        for part in self.infolist():
            parts.setdefault(_normalized(part.filename), []).append(part)
        return parts


def _normalized(name: str) -> str:
    return unquote(name).replace("\\", "/").lstrip("/").lower()


def opened(content: bytes) -> ZipFile:
    """Open a workbook as a zip file. Raises `Refused` if its uncompressed size is too large.

    Content that is not a zip file raises one of the exceptions in `BROKEN`.
    """
    packed = _Package(BytesIO(content))
    # The declared sizes can be trusted, because zipfile stops decompressing at them.
    if sum(each.file_size for each in packed.infolist()) > UNPACKED_BYTES_MAX:
        raise refused(f"the workbook unpacks to more than {UNPACKED_BYTES_MAX} bytes: split it")
    return packed


def refused(sentence: str) -> Refused:
    return Refused(RejectReason.BAD_FIELD, sentence)


def no_workbook() -> Refused:
    return refused(
        "not a workbook of Excel (.xlsx) or LibreOffice (.ods), or it is corrupt or "
        "password-protected: save the sheet as CSV"
    )


def read(packed: ZipFile, part: str, hearer: XmlHandler) -> Iterator[None]:
    """Parse one XML file in a zipped workbook and pass its events to a handler. Yield after each
    chunk, so that the caller can process the results incrementally.
    """
    depth = count = 0

    def start(name: str, attributes: dict[str, str]) -> None:
        nonlocal depth, count
        depth, count = depth + 1, count + 1
        if depth > DEPTH_MAX:
            raise no_workbook()
        if any(" " in each for each in attributes):
            attributes = {each.rpartition(" ")[2]: text for each, text in attributes.items()}
        hearer.start(name.rpartition(" ")[2], attributes)

    def end(name: str) -> None:
        nonlocal depth
        depth -= 1
        hearer.end(name.rpartition(" ")[2])

    def refuse(*_: object) -> None:
        raise no_workbook()

    parser = ParserCreate(namespace_separator=" ")
    parser.buffer_text = True
    parser.StartElementHandler = start
    parser.EndElementHandler = end
    parser.CharacterDataHandler = hearer.text
    parser.StartDoctypeDeclHandler = refuse
    with packed.open(part) as file:
        while chunk := file.read(_CHUNK_BYTES):
            parser.Parse(chunk)
            if count > ELEMENTS_MAX:
                raise refused(f"the sheet has more than {ELEMENTS_MAX} elements: split it")
            yield
    parser.Parse(b"", True)


class _ElementCollector:
    """XML event handler that collects completed elements, except those inside an extension list
    (`extLst`).

    Extensions reuse the names of standard elements in other namespaces, as `x15:workbookPr` does.
    """

    def __init__(self) -> None:
        self._opened: list[tuple[Mapping[str, str], list[str]]] = []
        self.ended: list[tuple[str, Mapping[str, str], str]] = []
        self._extension_lists = 0

    def start(self, name: str, said: Mapping[str, str]) -> None:
        self._extension_lists += name == "extLst"
        self._opened.append((said, []))

    def text(self, text: str) -> None:
        self._opened[-1][1].append(text)

    def end(self, name: str) -> None:
        said, texts = self._opened.pop()
        if not self._extension_lists:
            self.ended.append((name, said, "".join(texts)))
        self._extension_lists -= name == "extLst"


def elements(packed: ZipFile, part: str) -> Iterator[tuple[str, Mapping[str, str], str]]:
    """Yield the name, attributes and direct text of each element in an XML part, in the order of
    the closing tags.
    """
    hearer = _ElementCollector()
    for _ in read(packed, part, hearer):
        yield from hearer.ended
        hearer.ended.clear()
