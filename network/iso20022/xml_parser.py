"""Parses XML that strangers wrote, as a stream, with Expat: elements and texts, and nothing that could expand, open or contact anything.

A document type, which is where entities are declared, is refused where it begins, and so is XInclude. Comments and processing instructions are
passed over. Several XML documents one after the other in a file are taken as such: banks' archives hold them.
"""

import re
from collections.abc import Iterable, Iterator
from typing import Final, Protocol
from xml.parsers import expat

from tallystick.network.iso20022 import bounds
from tallystick.network.iso20022.encodings import HEAD_BYTES, Decoder, same_letters
from tallystick.network.iso20022.errors import Unreadable
from tallystick.network.wire.errors import present

PIECE_BYTES: Final = 1024 * 1024
"""Expat begins a token anew with each piece, so pieces are not small."""

SEPARATOR: Final = " "
"""Stands between an element's namespace and its name."""

_XINCLUDE: Final = "http://www.w3.org/2001/XInclude"
_GAP: Final = re.compile(rb"(?:[ \t\r\n]|\xef\xbb\xbf)*")
"""What may stand before a document: white space and byte order marks."""
_FILLING: Final = re.compile(rb"[ \t\r\n\x00\x1a]*\Z")
"""What mainframes and DOS put after the end: zeros up to a record's length, and Ctrl-Z."""

_CODES: Final = expat.errors.codes
_NEXT_ONE: Final = {
    _CODES[expat.errors.XML_ERROR_JUNK_AFTER_DOC_ELEMENT],
    _CODES[expat.errors.XML_ERROR_MISPLACED_XML_PI],
    _CODES[expat.errors.XML_ERROR_INVALID_TOKEN],
}
"""After a document's end, these say that something follows."""
_CUT: Final = {
    _CODES[expat.errors.XML_ERROR_NO_ELEMENTS],
    _CODES[expat.errors.XML_ERROR_UNCLOSED_TOKEN],
    _CODES[expat.errors.XML_ERROR_UNCLOSED_CDATA_SECTION],
    _CODES[expat.errors.XML_ERROR_PARTIAL_CHAR],
}
_HINTS: Final = {
    _CODES[
        expat.errors.XML_ERROR_INVALID_TOKEN
    ]: " In texts, & is written &amp; and < is written &lt;, and control characters are not allowed.",
    _CODES[
        expat.errors.XML_ERROR_UNDEFINED_ENTITY
    ]: " Only &amp; &lt; &gt; &quot; and &apos; are known: write the letter itself.",
    _CODES[
        expat.errors.XML_ERROR_UNBOUND_PREFIX
    ]: " A part of a larger document was saved without its xmlns declarations.",
}


class Listener(Protocol):
    """Whoever wants the elements. `name` is the namespace, a space and the local name; attributes are alike."""

    def start(self, name: str, attributes: dict[str, str], line: int) -> None: ...

    def text(self, piece: str) -> None: ...

    def end(self) -> None: ...


def parse(pieces: Iterable[bytes], listener: Listener) -> None:
    """Hand the whole file to the listener. `Unreadable` if it is not harmless, whole XML within the bounds; then nothing of it counts."""
    for _ in parsed(pieces, listener):
        pass


def parsed(pieces: Iterable[bytes], listener: Listener) -> Iterator[None]:
    """As `parse`, with a rest after each piece, in which the caller can take what the listener has found."""
    document: _Document | None = None
    line, documents = 1, 0
    for text, encoding, last in _texts(pieces):
        piece, place = text.encode(), 0
        while True:
            if document is None:
                begin = present(_GAP.match(piece, place), "a gap may be empty").end()
                line += piece.count(b"\n", place, begin)
                if begin == len(piece) or (documents and _FILLING.match(piece, begin)):
                    break
                documents += 1
                if documents > bounds.MESSAGES_MAX:
                    raise Unreadable(
                        f"The file holds more than {bounds.MESSAGES_MAX} documents: split it."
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
    """The file's text in large pieces, each with the file's encoding and whether it is the last."""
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
    """One XML document within the file."""

    def __init__(self, listener: Listener, line: int, encoding: str | None) -> None:
        """`encoding` is the file's, if this is not its first document."""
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
        """Where the parser is, or where it stopped."""
        return self._line_before + self._parser.CurrentLineNumber

    def close(self) -> int:
        """Free the parser, and return the line where it stopped. The two refer to each other, so its buffers would wait for a garbage collection."""
        line = self.line
        del self._parser
        return line

    def feed(self, piece: bytes, place: int, last: bool) -> tuple[bytes, int] | None:
        """Parse a piece from a place on. Returns what follows the document's end, if something does: a piece and the place in it."""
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
                return Unreadable(f"The file is not XML: line {line} is no element.")
            return Unreadable(f"Line {line} has something else than XML after a document's end.")
        if error.code in _CUT:
            return Unreadable(f"The file was cut short: it ends in line {line}, within an element.")
        said = expat.ErrorString(error.code)
        return Unreadable(
            f"Line {line}, column {error.offset + 1} is not well-formed XML: {said}.{_HINTS.get(error.code, '')}"
        )

    def _declaration(self, _: str, encoding: str | None, __: int) -> None:
        self._declared = encoding

    def _agree(self) -> None:
        """Refuse a further document in another encoding than the file's first one: its letters would change."""
        if self._encoding is not None and not same_letters(self._encoding, self._declared):
            raise Unreadable(
                f"Line {self.line} begins a document in {self._declared or 'UTF-8'}, and the file began in another encoding: "
                "save each in a file of its own."
            )

    def _doctype(self, *_: object) -> None:
        raise Unreadable(
            f"Line {self.line} begins a document type (DOCTYPE), which messages never have: it could define entities."
        )

    def _start(self, name: str, attributes: dict[str, str]) -> None:
        if not self._depth:
            self._agree()
        self._depth += 1
        if self._depth > bounds.DEPTH_MAX:
            raise Unreadable(f"Line {self.line} lies deeper than {bounds.DEPTH_MAX} elements.")
        if name.startswith(_XINCLUDE):
            raise Unreadable(f"Line {self.line} includes another file (XInclude): send it whole.")
        self._listener.start(name, attributes, self.line)

    def _end(self, _: str) -> None:
        self._depth -= 1
        self._closed = self._depth == 0
        self._listener.end()
