"""The canonical form of a message, in which equal content gives equal bytes regardless of
formatting.

It is Exclusive XML Canonicalization (W3C) without comments, applied to a document that has no
whitespace between elements, one default namespace instead of prefixes, and normalized numbers,
amounts, times and booleans (`field_formats`). The header is excluded, because a resent message has
a different one.
"""

from collections.abc import Collection
from hashlib import sha256

_TEXT = str.maketrans({"&": "&amp;", "<": "&lt;", ">": "&gt;", "\r": "&#xD;"})
_ATTRIBUTE = str.maketrans(
    {"&": "&amp;", "<": "&lt;", '"': "&quot;", "\t": "&#x9;", "\n": "&#xA;", "\r": "&#xD;"}
)


class Writer:
    """Builds the canonical form of a message incrementally, one element at a time."""

    def __init__(self) -> None:
        self._pieces: list[str] = []
        self._written = bytearray()
        self._hashed = sha256()

    def start(
        self, tag: str, namespace: str | None = None, attributes: Collection[tuple[str, str]] = ()
    ) -> None:
        """Write a start tag.

        Pass `namespace` only if it differs from the parent's. Attribute names are in Expat's
        format.
        """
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
        """Compact the buffered XML strings into bytes, which use a tenth of the memory.

        Call this periodically while writing a large message.
        """
        self._written += "".join(self._pieces).encode()
        self._pieces.clear()

    def content(self) -> bytes:
        self.settle()
        return bytes(self._written)

    def take(self) -> bytes:
        """Return the canonical XML written since the last call, and clear the buffer.

        The returned bytes are added to the message's running hash.
        """
        taken = self.content()
        self._written.clear()
        self._hashed.update(taken)
        return taken

    def hash_of_taken(self) -> bytes:
        """Return the SHA-256 of all canonical XML that has been drained from the buffer with
        `take()`.
        """
        return self._hashed.digest()


def _order(attribute: tuple[str, str]) -> tuple[str, str]:
    """Return the sort key of an attribute: its namespace, then its name."""
    space, _, local = attribute[0].rpartition(" ")
    return space, local


def content_hash(canonical: bytes) -> bytes:
    """Return the 32-byte SHA-256 of a canonical form."""
    return sha256(canonical).digest()
