"""Reads the XML parts of a workbook, which is a zip file (ECMA-376 part 2; OpenDocument 1.3 part 2), as a stream and within bounds.

Document type declarations are refused, so entities cannot expand.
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
"""Unpacked size of all parts together. A sheet with the largest number of payments needs half of it."""

ELEMENTS_MAX: Final = 8_000_000
"""Elements in one part. Such a sheet has 2 million, and each takes a microsecond."""

DEPTH_MAX: Final = 64
"""Nesting of elements; a workbook has 10 levels."""

_CHUNK_BYTES: Final = 64 * 1024

BROKEN: Final = (BadZipFile, zlib.error, ExpatError, EOFError, KeyError, IndexError, ValueError, OSError, RuntimeError)  # fmt: skip
"""What the standard library raises for damaged, locked and foreign files."""


class Hearer(Protocol):
    """Hears of a part's elements, with names and attributes freed of their namespaces."""

    def start(self, name: str, said: Mapping[str, str]) -> None: ...

    def text(self, text: str) -> None: ...

    def end(self, name: str) -> None: ...


class _Package(ZipFile):
    """A zip file whose part names are compared as ECMA-376 part 2 requires: ignoring case.

    Percent-encoding, backslashes and a leading slash, which some writers use, are ignored as well.
    """

    def getinfo(self, name: str) -> ZipInfo:
        """Return the part. Raises `KeyError` if there is none, `ValueError` if there are several."""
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
    """Return the zip file. Raises `Refused` if it unpacks to too much, and one of `BROKEN` if it is none."""
    packed = _Package(BytesIO(content))
    # No part can unpack to more than the size given here: zipfile stops there.
    if sum(each.file_size for each in packed.infolist()) > UNPACKED_BYTES_MAX:
        raise refused(f"the workbook unpacks to more than {UNPACKED_BYTES_MAX} bytes: split it")
    return packed


def refused(sentence: str) -> Refused:
    return Refused(RejectReason.BAD_FIELD, sentence)


def no_workbook() -> Refused:
    return refused(
        "not a workbook of Excel (.xlsx) or LibreOffice (.ods), or a damaged one, or one with a password: save the sheet as CSV"
    )


def read(packed: ZipFile, part: str, hearer: Hearer) -> Iterator[None]:
    """Tell `hearer` of a part's elements, and yield after every chunk of the file."""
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


class _Ended:
    """Collects elements when they end, except those inside an extension list (`extLst`).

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
    """Yield every element of a part when it ends: its name, its attributes and its own text."""
    hearer = _Ended()
    for _ in read(packed, part, hearer):
        yield from hearer.ended
        hearer.ended.clear()
