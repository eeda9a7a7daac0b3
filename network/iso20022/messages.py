"""Finds the messages in a file, whatever they are wrapped in, and gives a verdict on each.

Headers and documents are known by their namespaces, never by their place or prefix. What looks like one and is not taken is named, so nothing
of a file is passed over in silence.
"""

from collections.abc import Iterable, Iterator
from dataclasses import dataclass, replace
from typing import TYPE_CHECKING, Final

from tallystick.network.iso20022 import bounds, business_rules, message_definitions, value_builder
from tallystick.network.iso20022 import canonical_form as canonical
from tallystick.network.iso20022.document_reader import Reading
from tallystick.network.iso20022.errors import Fault, Unreadable
from tallystick.network.iso20022.structure_notation import FREE, Group
from tallystick.network.iso20022.values import Content, Header
from tallystick.network.iso20022.xml_parser import parse, parsed

if TYPE_CHECKING:
    from tallystick.network.iso20022.xsd_validation import Judge, Schemas

NAMESPACE: Final = "urn:iso:std:iso:20022:tech:xsd:"


@dataclass(frozen=True, slots=True)
class Message:
    """One message of a file, and whether it would be taken."""

    name: str
    """Such as pacs.008.001.08."""
    line: int
    header: Header | None
    """Also if there are faults, but not if it has some itself."""
    content: Content | None
    """None if there are faults."""
    canonical: bytes
    """The document in its one canonical form; empty if there are faults."""
    faults: tuple[Fault, ...] = ()
    faults_more: int = 0
    """Faults beyond those that are listed."""
    reference: str | None = None
    """What its sender calls it, also if there are faults; None if that cannot be read."""
    order: int = 0
    """From `read_in_parts`: which order of a pain.001 this is, from 1 on."""
    hash_of_parts: bytes = b""
    """From `read_in_parts`: the content hash of a message that was given in parts."""

    @property
    def content_hash(self) -> bytes:
        """32 bytes that stand for the content: equal for two messages exactly if they say the same."""
        return self.hash_of_parts or canonical.content_hash(self.canonical)


def read(pieces: Iterable[bytes], schemas: "Schemas | None" = None) -> tuple[Message, ...]:
    """All messages of a file, which comes in pieces of any size. Where there are `schemas`, these judge as well.

    Raises `Unreadable`, and gives nothing, if the file is not whole and harmless XML or holds no message.
    """
    found = _Finder(schemas)
    parse(pieces, found)
    return found.all()


def read_in_parts(pieces: Iterable[bytes], schemas: "Schemas | None" = None) -> Iterator[Message]:
    """The messages of a file one after the other, as they are read, in memory that does not grow with their number.

    A pain.001 comes in parts: each order as a pain.001 of its own (`order` counts them), then the message with its verdict, and without orders.
    Nothing of the file counts before the iterator has ended: any message may have faults, and `Unreadable` may be raised at its last byte.
    """
    found = _Finder(schemas, in_orders=True)
    for _ in parsed(pieces, found):
        yield from found.take()
    yield from found.all()


class _Finder:
    """Listens to a parser, and hands what stands in headers and documents to a `Reading`."""

    def __init__(self, schemas: "Schemas | None", in_orders: bool = False) -> None:
        self._schemas = schemas
        self._in_orders = in_orders
        self._count = 0
        self._judge: Judge | None = None
        self._messages: list[Message] = []
        self._around: list[tuple[str, int, int]] = []
        """The elements around the messages: name, line, and how many messages and headers came before."""
        self._seen = 0
        self._reading: Reading | None = None
        self._name = ""
        self._header: Reading | None = None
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
            raise Unreadable(f"The file holds more than {bounds.MESSAGES_MAX} messages: split it.")
        self._seen += 1
        self._name = namespace.removeprefix(NAMESPACE)
        known = message_definitions.HEADERS if tag == "AppHdr" else message_definitions.DOCUMENTS
        if tag == "AppHdr":
            self._lonely()
        in_orders = self._in_orders and self._name.startswith("pain.001.")
        self._reading = Reading(tag, namespace, known.get(self._name, FREE), line, in_orders)
        if self._name not in known:
            self._reading.tell(tag, self._name, _not_taken(self._name, known), line)
        elif self._schemas is not None and (judge := self._schemas.judge(namespace)):
            judge.start(name, attributes, line)
            self._judge = judge
        for attribute in attributes:
            if not attribute.startswith("http://www.w3.org/2001/XMLSchema-instance "):
                self._reading.tell(
                    tag,
                    None,
                    f"has an attribute {attribute}, which it cannot have",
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
            if self._judge is not None and not reading.faults:  # else it would say the same again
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
        """The messages and orders that have ended since the last call."""
        if self._reading is not None:
            self._take_orders(self._reading)
        found, self._messages = self._messages, []
        return found

    def _take_orders(self, reading: Reading) -> None:
        """Add the orders that have ended, each as a message."""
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
        """The messages of the whole file, or what is left of them after `take`."""
        self._lonely()
        if not self._count:
            raise Unreadable(
                f"The file holds no ISO 20022 message: none of its elements is a Document in a namespace that begins with {NAMESPACE}"
            )
        return tuple(self._messages)

    def _lonely(self) -> None:
        """Name a header that no document followed."""
        if self._header is not None:
            header, self._header = self._header, None
            header.tell("AppHdr", None, "is followed by no Document", header.line)
            self._add(_refused(self._header_name, header.line, header))

    def _leave(self) -> None:
        """An element around messages ends. It may be one that was meant as a message."""
        name, line, seen = self._around.pop()
        namespace, _, tag = name.rpartition(" ")
        text = "".join(self._texts)
        self._texts.clear()
        if NAMESPACE in text:
            raise Unreadable(
                f"Line {line}: {tag} holds a message as text, with its < escaped or in a CDATA section. Save the message itself."
            )
        if tag in ("AppHdr", "Document") and seen == self._seen:
            self._seen += 1
            said = f"is in the namespace {namespace}" if namespace else "has no namespace"
            rule = f"{said}, so nobody knows which message it is: it needs one such as {NAMESPACE}pacs.008.001.08"
            self._add(Message(tag, line, None, None, b"", (Fault(tag, None, rule, line),)))


def _message(name: str, reading: Reading, head: Reading | None) -> Message:
    """The verdict on a document and the header before it."""
    header = None
    content: Content | None = None
    if not reading.faults and isinstance(reading.root.content, Group) and reading.root.children:
        body = reading.root.children[0]
        if isinstance(body.content, Group):
            content = value_builder.MESSAGES[body.content.name](body, body)
    if head is not None and not head.faults:
        header = value_builder.header(head.root)
        for path, value, rule in business_rules.disagreements(header, name, content):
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


def _reference(reading: Reading, head: Reading | None) -> str | None:
    """What a message is called in its header, or else in the document."""
    told = None if head is None else head.root.words("BizMsgIdr")
    body = reading.root.children[:1]
    return told or (body[0].words("GrpHdr/MsgId", "Assgnmt/Id") if body else None) or None


def _refused(name: str, line: int, *parts: Reading) -> Message:
    faults = sorted(
        (fault for each in parts for fault in each.faults), key=lambda fault: fault.line
    )
    more = sum(each.faults_more for each in parts) + max(0, len(faults) - bounds.FAULTS_MAX)
    return Message(name, line, None, None, b"", tuple(faults[: bounds.FAULTS_MAX]), more)


def _not_taken(name: str, known: dict[str, Group]) -> str:
    """Names what is taken instead: the same message in our generation, or all that there are."""
    family = name[:8]
    same = [each for each in known if each.startswith(family)]
    if same:
        return f"is another version than the one that is taken, {' or '.join(same)}"
    return f"is not among the messages that are taken: {', '.join(known)}"
