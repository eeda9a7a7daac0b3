"""Streaming parser for untrusted XML, based on Expat, with no entity expansion or external access.

A DOCTYPE, which is where entities are declared, is rejected as soon as it starts, and so is
XInclude. Comments and processing instructions are ignored. A file may contain several concatenated
XML documents, as banks' archives do.
"""

import re
from collections.abc import Iterable, Iterator
from typing import Final, Protocol
from xml.parsers import expat

from tallystick.network.iso20022 import bounds
from tallystick.network.iso20022.encodings import HEAD_BYTES, Decoder, is_compatible_encoding
from tallystick.network.iso20022.errors import Unreadable
from tallystick.network.wire.errors import present

PIECE_BYTES: Final = 1024 * 1024
"""The chunk size. It is large because Expat rescans an incomplete token with each new chunk."""

SEPARATOR: Final = " "
"""Separates an element's namespace from its local name."""

_XINCLUDE: Final = "http://www.w3.org/2001/XInclude"
_GAP: Final = re.compile(rb"(?:[ \t\r\n]|\xef\xbb\xbf)*")
"""Matches what may precede a document: whitespace and byte order marks."""
_FILLING: Final = re.compile(rb"[ \t\r\n\x00\x1a]*\Z")
"""Matches trailing padding from mainframes and DOS: zero bytes and Ctrl-Z."""

_CODES: Final = expat.errors.codes
_NEXT_ONE: Final = {
    _CODES[expat.errors.XML_ERROR_JUNK_AFTER_DOC_ELEMENT],
    _CODES[expat.errors.XML_ERROR_MISPLACED_XML_PI],
    _CODES[expat.errors.XML_ERROR_INVALID_TOKEN],
}
"""Expat errors that, after the end of a document, mean that more content follows."""
_CUT: Final = {
    _CODES[expat.errors.XML_ERROR_NO_ELEMENTS],
    _CODES[expat.errors.XML_ERROR_UNCLOSED_TOKEN],
    _CODES[expat.errors.XML_ERROR_UNCLOSED_CDATA_SECTION],
    _CODES[expat.errors.XML_ERROR_PARTIAL_CHAR],
}
_HINTS: Final = {
    _CODES[
        expat.errors.XML_ERROR_INVALID_TOKEN
    ]: " In text, write & as &amp; and < as &lt;. Control characters are not allowed.",
    _CODES[
        expat.errors.XML_ERROR_UNDEFINED_ENTITY
    ]: " Only &amp; &lt; &gt; &quot; and &apos; are defined: use the character itself.",
    _CODES[
        expat.errors.XML_ERROR_UNBOUND_PREFIX
    ]: " The file may be part of a larger document that was saved without its xmlns declarations.",
}


class Listener(Protocol):
    """Receives XML parser events. Names consist of the namespace, a space and the local name."""

    def start(self, name: str, attributes: dict[str, str], line: int) -> None: ...

    def text(self, piece: str) -> None: ...

    def end(self) -> None: ...


def parse(pieces: Iterable[bytes], listener: Listener) -> None:
    """Parse a whole file and pass its events to `listener`.

    Raises:
        Unreadable: The file is malformed, unsafe, truncated or over a limit. All events received so
            far must then be discarded.
    """
    for _ in parse_incrementally(pieces, listener):
        pass


def parse_incrementally(pieces: Iterable[bytes], listener: Listener) -> Iterator[None]:
    """Parse like `parse`, but yield after each chunk so that the caller can collect results."""
    document: _Document | None = None
    line, documents = 1, 0
    for text, encoding, last in _texts(pieces):
        piece, place = text.encode(), 0
        while True:
            if document is None:
                begin = present(
                    _GAP.match(piece, place), "the gap pattern failed to match an empty string"
                ).end()
                line += piece.count(b"\n", place, begin)
                if begin == len(piece) or (documents and _FILLING.match(piece, begin)):
                    break
                documents += 1
                if documents > bounds.MESSAGES_MAX:
                    raise Unreadable(
                        f"The file contains more than {bounds.MESSAGES_MAX} documents: split it."
                    )
                document, place = (
                    _Document(listener, line, None if documents == 1 else encoding),
                    begin,
                )
            following = document.feed(piece, place, last)
            if following is None:
                break
            piece, place = following
            line, document = document.close(), None
        yield
    if document is not None:
        document.close()


def _texts(pieces: Iterable[bytes]) -> Iterator[tuple[str, str, bool]]:
    """Decode a file in large chunks, yielding (text, encoding, whether it is the last chunk)."""
    size = 0
    held = bytearray()
    decoder: Decoder | None = None
    for piece in pieces:
        size += len(piece)
        if size > bounds.FILE_BYTES_MAX:
            raise Unreadable(f"The file is larger than {bounds.FILE_BYTES_MAX >> 20} MB: split it.")
        held += piece
        if len(held) >= PIECE_BYTES:
            decoder = decoder or Decoder(bytes(held[:HEAD_BYTES]))
            yield decoder.decode(bytes(held)), decoder.name, False
            held.clear()
    if not size or not (decoder or held.strip()):
        raise Unreadable("The file is empty.")
    decoder = decoder or Decoder(bytes(held[:HEAD_BYTES]))
    yield decoder.decode(bytes(held), True), decoder.name, True


class _Document:
    """The parser for one XML document within a file."""

    def __init__(self, listener: Listener, line: int, encoding: str | None) -> None:
        """Create the parser for one of the XML documents in a file.

        `encoding` is the encoding that the file started in, or None if this is the file's first
        document.
        """
        self._listener = listener
        self._encoding = encoding
        self._declared: str | None = None
        self._begins = False
        self._line_before = line - 1
        self._depth = 0
        self._closed = False
        self._fed = 0
        self._earlier = b""
        parser = expat.ParserCreate("UTF-8", SEPARATOR)
        parser.buffer_text = True
        parser.XmlDeclHandler = self._declaration
        parser.StartDoctypeDeclHandler = self._doctype
        parser.StartElementHandler = self._start
        parser.EndElementHandler = self._end
        parser.CharacterDataHandler = listener.text
        self._parser = parser

    @property
    def line(self) -> int:
        """The parser's current line in the file."""
        return self._line_before + self._parser.CurrentLineNumber

    def close(self) -> int:
        """Free the parser and return its last line.

        This breaks a reference cycle that would keep its buffers until the next garbage collection.
        """
        line = self.line
        del self._parser
        return line

    def feed(self, piece: bytes, place: int, last: bool) -> tuple[bytes, int] | None:
        """Parse the next chunk of the file, starting at offset `place`.

        If another XML document begins in the chunk, return (chunk, offset of that document).
        Otherwise return None.
        """
        self._begins = self._begins or piece[place : place + 1] == b"<"
        try:
            self._parser.Parse(memoryview(piece)[place:], last)
        except expat.ExpatError as error:
            if not self._closed or error.code not in _NEXT_ONE:
                raise self._fault(error) from None
            begin = place + self._parser.ErrorByteIndex - self._fed
            return (piece, begin) if begin >= 0 else (self._earlier[begin:] + piece, 0)
        self._fed += len(piece) - place
        self._earlier = piece
        return None

    def _fault(self, error: expat.ExpatError) -> Unreadable:
        line = self._line_before + error.lineno
        if not self._begins:
            if self._encoding is None:
                return Unreadable(
                    f"The file is not XML: line {line} does not start with an element."
                )
            return Unreadable(f"Line {line} contains non-XML content after the end of a document.")
        if error.code in _CUT:
            return Unreadable(f"The file is truncated: it ends on line {line}, inside an element.")
        said = expat.ErrorString(error.code)
        return Unreadable(
            f"The XML is not well-formed at line {line}, column {error.offset + 1}: "
            f"{said}.{_HINTS.get(error.code, '')}"
        )

    def _declaration(self, _: str, encoding: str | None, __: int) -> None:
        self._declared = encoding

    def _agree(self) -> None:
        """Reject an XML document whose encoding differs from that of the first document in the same
        file.

        The whole file is decoded with one encoding, so the document would be misread.
        """
        if self._encoding is not None and not is_compatible_encoding(
            self._encoding, self._declared
        ):
            raise Unreadable(
                f"Line {self.line} starts a document in {self._declared or 'UTF-8'}, but the "
                "file started in a different encoding: save each document in a separate file."
            )

    def _doctype(self, *_: object) -> None:
        raise Unreadable(
            f"Line {self.line} contains a DOCTYPE, which is not allowed because it could "
            "define entities."
        )

    def _start(self, name: str, attributes: dict[str, str]) -> None:
        if not self._depth:
            self._agree()
        self._depth += 1
        if self._depth > bounds.DEPTH_MAX:
            raise Unreadable(
                f"Line {self.line} is nested more than {bounds.DEPTH_MAX} elements deep."
            )
        if name.startswith(_XINCLUDE):
            raise Unreadable(
                f"Line {self.line} uses XInclude, which is not allowed: put the whole message in "
                "one file."
            )
        self._listener.start(name, attributes, self.line)

    def _end(self, _: str) -> None:
        self._depth -= 1
        self._closed = self._depth == 0
        self._listener.end()
