"""Domain-separated SHA-256, so that hashes made for different purposes never collide.

`Tag(b"tallystick/x").hash(data)` is SHA-256(len(tag) as one byte ‖ tag ‖ data). Tags have 11 to 60
bytes, so the first byte is never 0x00 or 0x01, the prefixes of RFC 6962 leaves and nodes.
"""

from hashlib import sha256
from typing import Final

ZERO: Final = bytes(32)


class Tag:
    """A domain separation tag for SHA-256, with its prefix hashed in advance."""

    __slots__ = ("_prefix_hasher", "name")

    def __init__(self, name: bytes) -> None:
        if not (11 <= len(name) <= 60 and name.startswith(b"tallystick/")):
            raise ValueError(
                f"invalid domain tag {name!r}: it must start with tallystick/ and have 11 to 60 "
                "bytes"
            )
        self.name = name
        self._prefix_hasher = sha256(bytes([len(name)]) + name)

    def hash(self, data: bytes) -> bytes:
        """Return the 32-byte tagged hash of fixed-length or self-delimiting `data`."""
        hasher = self._prefix_hasher.copy()
        hasher.update(data)
        return hasher.digest()
