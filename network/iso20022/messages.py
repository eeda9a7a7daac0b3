"""Finds and validates the ISO 20022 messages in a file, regardless of how they are wrapped.

Headers and documents are recognized by namespace, never by position or prefix. Anything that looks
like a message but is not supported is reported, so no part of a file is skipped silently.
"""

from collections.abc import Iterable, Iterator
from dataclasses import dataclass, replace
from typing import TYPE_CHECKING, Final

from tallystick.network.iso20022 import bounds, business_rules, message_definitions, value_builder
from tallystick.network.iso20022 import canonical_form as canonical
from tallystick.network.iso20022.document_reader import DocumentReader
from tallystick.network.iso20022.errors import Fault, Unreadable
from tallystick.network.iso20022.structure_notation import FREE, Group
from tallystick.network.iso20022.values import Content, Header
from tallystick.network.iso20022.xml_parser import parse, parse_incrementally

if TYPE_CHECKING:
    from tallystick.network.iso20022.xsd_validation import Schemas, SchemaValidator

NAMESPACE: Final = "urn:iso:std:iso:20022:tech:xsd:"


@dataclass(frozen=True, slots=True)
class Message:
    """One ISO 20022 message from a file, with its parsed content or its validation errors."""

    name: str
    """The message definition identifier, such as pacs.008.001.08."""
    line: int
    header: Header | None
    """The business application header. Set even for an invalid document, if the header is valid."""
    content: Content | None
    """The parsed content, or None if the message is invalid."""
    canonical: bytes
    """The document in canonical form, or empty if the message is invalid."""
    faults: tuple[Fault, ...] = ()
    faults_more: int = 0
    """The number of validation errors beyond those in `faults`."""
    reference: str | None = None
    """The sender's id for the message, even if it is invalid. None if the id cannot be read."""
    order: int = 0
    """The 1-based position of this order in its pain.001. Set only by `read_in_parts`."""
    hash_of_parts: bytes = b""
    """The content hash of a pain.001 that was split into orders. Set only by `read_in_parts`."""

    @property
    def content_hash(self) -> bytes:
        """A 32-byte hash that is equal for two messages exactly if their content is equal."""
        return self.hash_of_parts or canonical.content_hash(self.canonical)


def read(pieces: Iterable[bytes], schemas: "Schemas | None" = None) -> tuple[Message, ...]:
    """Parse and validate all messages in a file.

    Args:
        pieces: The file's bytes, in chunks of any size.
        schemas: XML schemas to validate against in addition to the built-in checks.

    Returns:
        The messages in file order. An invalid message has its errors in `faults`.

    Raises:
        Unreadable: The file is malformed, unsafe or truncated XML, or contains no message.
    """
    found = _Finder(schemas)
    parse(pieces, found)
    return found.all()


def read_in_parts(pieces: Iterable[bytes], schemas: "Schemas | None" = None) -> Iterator[Message]:
    """Yield a file's messages as they are parsed, using memory that does not grow with their
    number.

    A pain.001 is split: each order is yielded as a separate pain.001, numbered by `order`, followed
    by the whole message with its validation result and no orders. Do not act on anything until the
    iterator is exhausted, because any message may be invalid and `Unreadable` may be raised at the
    last byte.
    """
    found = _Finder(schemas, in_orders=True)
    for _ in parse_incrementally(pieces, found):
        yield from found.take()
    yield from found.all()


class _Finder:
    """XML listener that finds headers and documents, and passes their content to a
    `DocumentReader`.
    """

    def __init__(self, schemas: "Schemas | None", in_orders: bool = False) -> None:
        self._schemas = schemas
        self._in_orders = in_orders
        self._count = 0
        self._judge: SchemaValidator | None = None
        self._messages: list[Message] = []
        self._around: list[tuple[str, int, int]] = []
        """The open wrapper elements: name, line, and the number of messages and headers before
        each.
        """
        self._seen = 0
        self._reading: DocumentReader | None = None
        self._name = ""
        self._header: DocumentReader | None = None
        self._header_name = ""
        self._texts: list[str] = []

    def start(self, name: str, attributes: dict[str, str], line: int) -> None:
        if self._reading is not None:
            if self._judge is not None:
                self._judge.start(name, dict(attributes), line)
            self._reading.start(name, attributes, line)
            return
        self._texts.clear()
        namespace, _, tag = name.rpartition(" ")
        if tag not in ("AppHdr", "Document") or not namespace.startswith(NAMESPACE):
            self._around.append((name, line, self._seen))
            return
        if self._count == bounds.MESSAGES_MAX:
            raise Unreadable(
                f"The file contains more than {bounds.MESSAGES_MAX} messages: split it."
            )
        self._seen += 1
        self._name = namespace.removeprefix(NAMESPACE)
        known = message_definitions.HEADERS if tag == "AppHdr" else message_definitions.DOCUMENTS
        if tag == "AppHdr":
            self._report_orphan_header()
        in_orders = self._in_orders and self._name.startswith("pain.001.")
        self._reading = DocumentReader(tag, namespace, known.get(self._name, FREE), line, in_orders)
        if self._name not in known:
            self._reading.tell(tag, self._name, _unsupported_text(self._name, known), line)
        elif self._schemas is not None and (judge := self._schemas.judge(namespace)):
            judge.start(name, attributes, line)
            self._judge = judge
        for attribute in attributes:
            if not attribute.startswith("http://www.w3.org/2001/XMLSchema-instance "):
                self._reading.tell(
                    tag,
                    None,
                    f"has the attribute {attribute}, which is not allowed",
                    line,
                    structural=True,
                )

    def text(self, piece: str) -> None:
        if self._reading is not None:
            if self._judge is not None:
                self._judge.text(piece)
            self._reading.text(piece)
        elif len(self._texts) < 100:
            self._texts.append(piece)

    def end(self) -> None:
        if self._reading is None:
            self._leave()
            return
        if self._judge is not None:
            self._judge.end()
        if self._reading.end():
            reading, self._reading = self._reading, None
            if self._judge is not None and not reading.faults:  # avoid duplicate errors
                for fault in self._judge.faults():
                    reading.tell(fault.element, None, fault.rule, fault.line, structural=True)
            self._judge = None
            if reading.root.tag == "AppHdr":
                self._header, self._header_name = reading, self._name
            else:
                self._take_orders(reading)
                self._add(_message(self._name, reading, self._header))
                self._header = None

    def take(self) -> list[Message]:
        """Return the messages parsed since the last call, including those split from a pain.001."""
        if self._reading is not None:
            self._take_orders(self._reading)
        found, self._messages = self._messages, []
        return found

    def _take_orders(self, reading: DocumentReader) -> None:
        """Add each completed pain.001 order as a separate message."""
        cut = reading.orders.take() if reading.orders is not None else []
        head = self._header
        header = value_builder.header(head.root) if cut and head and not head.faults else None
        self._messages += [
            Message(self._name, each.line, header, each.content, each.canonical, order=each.number)
            for each in cut
        ]

    def _add(self, message: Message) -> None:
        self._messages.append(message)
        self._count += 1

    def all(self) -> tuple[Message, ...]:
        """Return the remaining parsed messages. Call this at the end of the file."""
        self._report_orphan_header()
        if not self._count:
            raise Unreadable(
                "The file contains no ISO 20022 message: expected a Document element in a "
                f"namespace that starts with {NAMESPACE}"
            )
        return tuple(self._messages)

    def _report_orphan_header(self) -> None:
        """Report a pending header that was not followed by a document."""
        if self._header is not None:
            header, self._header = self._header, None
            header.tell("AppHdr", None, "is not followed by a Document", header.line)
            self._add(_refused(self._header_name, header.line, header))

    def _leave(self) -> None:
        """Handle the end tag of an element that is outside any recognized message.

        Reports an error if the element holds a message as escaped text, or is an AppHdr or Document
        without an ISO 20022 namespace.
        """
        name, line, seen = self._around.pop()
        namespace, _, tag = name.rpartition(" ")
        text = "".join(self._texts)
        self._texts.clear()
        if NAMESPACE in text:
            raise Unreadable(
                f"Line {line}: {tag} contains a message as escaped text or in a CDATA section. "
                "Send the message as XML elements."
            )
        if tag in ("AppHdr", "Document") and seen == self._seen:
            self._seen += 1
            said = f"is in the namespace {namespace}" if namespace else "has no namespace"
            rule = (
                f"{said}, so the message type is unknown: use a namespace such as "
                f"{NAMESPACE}pacs.008.001.08"
            )
            self._add(Message(tag, line, None, None, b"", (Fault(tag, None, rule, line),)))


def _message(name: str, reading: DocumentReader, head: DocumentReader | None) -> Message:
    """Build a `Message` from a document and its header, checking that the two are consistent."""
    header = None
    content: Content | None = None
    if not reading.faults and isinstance(reading.root.content, Group) and reading.root.children:
        body = reading.root.children[0]
        if isinstance(body.content, Group):
            content = value_builder.MESSAGES[body.content.name](body, body)
    if head is not None and not head.faults:
        header = value_builder.header(head.root)
        for path, value, rule in business_rules.header_mismatches(header, name, content):
            at = head.root.find(path)
            head.tell(f"AppHdr/{path}", value, rule, at.line if at else head.line)
    parts = [each for each in (head, reading) if each is not None]
    reference = _reference(reading, head)
    if any(each.faults for each in parts):
        return replace(_refused(name, reading.line, *parts), header=header, reference=reference)
    found = Message(name, reading.line, header, content, b"", reference=reference)
    if reading.orders is None:
        return replace(found, canonical=reading.writer.content())
    reading.writer.take()
    return replace(found, hash_of_parts=reading.writer.hash_of_taken())


def _reference(reading: DocumentReader, head: DocumentReader | None) -> str | None:
    """Return a message's id from its header, or else from the document."""
    told = None if head is None else head.root.words("BizMsgIdr")
    body = reading.root.children[:1]
    paths = "GrpHdr/MsgId", "Assgnmt/Id", "MsgHdr/MsgId"
    return told or (body[0].words(*paths) if body else None) or None


def _refused(name: str, line: int, *parts: DocumentReader) -> Message:
    faults = sorted(
        (fault for each in parts for fault in each.faults), key=lambda fault: fault.line
    )
    more = sum(each.faults_more for each in parts) + max(0, len(faults) - bounds.FAULTS_MAX)
    return Message(name, line, None, None, b"", tuple(faults[: bounds.FAULTS_MAX]), more)


def _unsupported_text(name: str, known: dict[str, Group]) -> str:
    """Return the error text for an unsupported message, listing the supported alternatives."""
    family = name[:8]
    same = [each for each in known if each.startswith(family)]
    if same:
        return f"is not a supported version: use {' or '.join(same)}"
    return f"is not a supported message: use one of {', '.join(known)}"
