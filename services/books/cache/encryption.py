"""Seals what leaves for Redis, so that whoever can read or write there learns nothing and changes nothing.

The key follows from a secret that the servers share and names the format of the entries, the release and the network: an entry of
others does not open. Each is bound to the name that it lies under, so none can be moved. What does not open is a miss.
"""

from hashlib import blake2b
from os import urandom
from typing import Final

from cryptography.exceptions import InvalidTag
from cryptography.hazmat.primitives.ciphers.aead import AESGCMSIV
from cryptography.hazmat.primitives.hashes import SHA256
from cryptography.hazmat.primitives.kdf.hkdf import HKDF

FORMAT: Final = 2
"""Of an entry's content. A change of it makes all older entries misses."""
PREFIX: Final = b"tallystick-books:"
_NONCE_BYTES: Final = 12


class Seal:
    """Names, seals and opens the entries of one network's books."""

    def __init__(self, secret: bytes, release: str, genesis_hash: bytes) -> None:
        """`secret`: at least 32 random bytes somewhere in it, such as a private key's file."""
        about = f"tallystick/books/cache/{FORMAT}/{release}/".encode() + genesis_hash
        keys = HKDF(SHA256(), 64, None, about).derive(secret)
        self._naming = keys[:32]
        self._cipher = AESGCMSIV(keys[32:])

    def name_of(self, question: bytes) -> bytes:
        """Return the name that the answer to a question lies under. It does not tell the question."""
        return PREFIX + blake2b(question, digest_size=24, key=self._naming).hexdigest().encode()

    def sealed(self, name: bytes, answer: bytes) -> bytes:
        nonce = urandom(_NONCE_BYTES)
        return nonce + self._cipher.encrypt(nonce, answer, name)

    def opened(self, name: bytes, sealed: bytes) -> bytes | None:
        """Return the answer; None for what this seal did not make under this name."""
        try:
            return self._cipher.decrypt(sealed[:_NONCE_BYTES], sealed[_NONCE_BYTES:], name)
        except (InvalidTag, ValueError):
            return None
