"""Encrypts cache entries, so that access to Redis is not enough to read or forge them.

The key is derived from a secret that the servers share, together with the entry format, the release
and the network, so entries from any other cannot be decrypted. Each entry is bound to its Redis key
and cannot be moved. An entry that fails to decrypt is a cache miss.
"""

from hashlib import blake2b
from os import urandom
from typing import Final

from cryptography.exceptions import InvalidTag
from cryptography.hazmat.primitives.ciphers.aead import AESGCMSIV
from cryptography.hazmat.primitives.hashes import SHA256
from cryptography.hazmat.primitives.kdf.hkdf import HKDF

FORMAT: Final = 2
"""Version of the entry format. Changing it turns all older entries into misses."""
PREFIX: Final = b"tallystick-books:"
_NONCE_BYTES: Final = 12


class CacheCipher:
    """Derives Redis keys for one network's cache entries, and encrypts and decrypts them."""

    def __init__(self, secret: bytes, release: str, genesis_hash: bytes) -> None:
        """Derive the keys from `secret`, which must contain at least 32 random bytes, as a private
        key does.
        """
        info = f"tallystick/books/cache/{FORMAT}/{release}/".encode() + genesis_hash
        keys = HKDF(SHA256(), 64, None, info).derive(secret)
        self._key_derivation_key = keys[:32]
        self._cipher = AESGCMSIV(keys[32:])

    def derive_redis_key(self, query: bytes) -> bytes:
        """Return the Redis key for a query. It is a keyed hash, so it does not reveal the query."""
        return (
            PREFIX
            + blake2b(query, digest_size=24, key=self._key_derivation_key).hexdigest().encode()
        )

    def encrypt(self, redis_key: bytes, value: bytes) -> bytes:
        nonce = urandom(_NONCE_BYTES)
        return nonce + self._cipher.encrypt(nonce, value, redis_key)

    def decrypt(self, redis_key: bytes, ciphertext: bytes) -> bytes | None:
        """Decrypt a cache entry. Return None if it is not authentic or was written for a different
        Redis key.
        """
        try:
            return self._cipher.decrypt(
                ciphertext[:_NONCE_BYTES], ciphertext[_NONCE_BYTES:], redis_key
            )
        except (InvalidTag, ValueError):
            return None
