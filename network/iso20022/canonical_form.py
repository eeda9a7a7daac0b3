"""Writes a message in its one canonical form: the same content gives the same bytes, however a bank's software spells it.

The form is that of Exclusive XML Canonicalization (W3C) without comments, of a document that has no white space between elements, one default
namespace instead of prefixes, and one spelling of each number, amount, moment and truth value (`field_formats`). The header is no part of it: a
message that is sent again has another one.
"""

from collections.abc import Collection
from hashlib import sha256

_TEXT = str.maketrans({"&": "&amp;", "<": "&lt;", ">": "&gt;", "\r": "&#xD;"})
_ATTRIBUTE = str.maketrans(
    {"&": "&amp;", "<": "&lt;", '"': "&quot;", "\t": "&#x9;", "\n": "&#xA;", "\r": "&#xD;"}
)


class Writer:
    """Takes a message's elements one after the other. `content` is the whole then."""

    def __init__(self) -> None:
        self._pieces: list[str] = []
        self._written = bytearray()
        self._hashed = sha256()

    def start(
        self, tag: str, namespace: str | None = None, attributes: Collection[tuple[str, str]] = ()
    ) -> None:
        """Begin an element. `namespace` is given where it is another one than around it; attributes are named as Expat does."""
        if namespace is None and not attributes:
            self._pieces.append(f"<{tag}>")
            return
        declared, rest = [] if namespace is None else [("xmlns", namespace)], []
        for number, (name, value) in enumerate(sorted(attributes, key=_order), 1):
            space, _, local = name.rpartition(" ")
            if space == "http://www.w3.org/XML/1998/namespace":
                local = f"xml:{local}"
            elif space:
                declared.append((f"xmlns:n{number}", space))
                local = f"n{number}:{local}"
            rest.append((local, value))
        told = "".join(
            f' {name}="{value.translate(_ATTRIBUTE)}"' for name, value in declared + rest
        )
        self._pieces.append(f"<{tag}{told}>")

    def text(self, text: str) -> None:
        self._pieces.append(text.translate(_TEXT))

    def end(self, tag: str) -> None:
        self._pieces.append(f"</{tag}>")

    def settle(self) -> None:
        """Turn what was written into bytes, which take a tenth of the room. Call it now and then."""
        self._written += "".join(self._pieces).encode()
        self._pieces.clear()

    def content(self) -> bytes:
        self.settle()
        return bytes(self._written)

    def take(self) -> bytes:
        """What was written since the last call. It is forgotten here, but for its hash."""
        taken = self.content()
        self._written.clear()
        self._hashed.update(taken)
        return taken

    def hash_of_taken(self) -> bytes:
        """SHA-256 of the whole, after the last `take`."""
        return self._hashed.digest()


def _order(attribute: tuple[str, str]) -> tuple[str, str]:
    """By namespace, then by name."""
    space, _, local = attribute[0].rpartition(" ")
    return space, local


def content_hash(canonical: bytes) -> bytes:
    """32 bytes: SHA-256 of the canonical form."""
    return sha256(canonical).digest()
