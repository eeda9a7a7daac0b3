"""Encryption and blind indexing of the identifiers (marks) in the key database.

Both keys are derived from the store secret, a random value that only the store holds. The key
database alone therefore neither reveals a name or an IBAN nor confirms a guessed one.
"""

from hashlib import blake2b
from os import urandom
from typing import Final

from cryptography.exceptions import InvalidTag
from cryptography.hazmat.primitives.ciphers.aead import AESGCMSIV

from tallystick.common.errors import OperationalError

_NONCE_BYTES: Final = 12
_TOKEN_BYTES: Final = 16


class CorruptIdentifier(OperationalError):
    """An identifier is corrupt, or was encrypted for another store."""


class IdentifierCipher:
    """Encrypts personal identifiers, such as names and IBANs, and computes keyed hashes for
    searching them. Its keys are derived from a secret in the main database.
    """

    def __init__(self, secret: bytes) -> None:
        def derive_key(label: bytes) -> bytes:
            return blake2b(b"tallystick/marks/" + label, digest_size=32, key=secret).digest()

        self.fingerprint = derive_key(b"fingerprint")
        """Identifies the store in the key database without revealing its secret."""
        self._token_hash = blake2b(digest_size=_TOKEN_BYTES, key=derive_key(b"token"))
        self._cipher = AESGCMSIV(derive_key(b"encryption"))

    def token(self, text: str) -> bytes:
        """Return the keyed hash under which `text` is indexed."""
        token_hash = self._token_hash.copy()
        token_hash.update(text.encode(errors="replace"))
        return token_hash.digest()

    def encrypt(self, text: str) -> bytes:
        """Return `text`, encrypted with a random nonce."""
        nonce = urandom(_NONCE_BYTES)
        return nonce + self._cipher.encrypt(nonce, text.encode(errors="replace"), None)

    def decrypt(self, sealed: bytes) -> str:
        """Return the text in `sealed`. Raises `OperationalError` if it is corrupt."""
        try:
            return self._cipher.decrypt(sealed[:_NONCE_BYTES], sealed[_NONCE_BYTES:], None).decode()
        except (InvalidTag, ValueError):
            raise CorruptIdentifier(
                "a row of the key database is corrupt; restore it with `tallystick books restore`"
            ) from None
