"""Transaction signers. A `Signer` holds one key and exposes only the public key; `LocalSigner`
keeps the private key in memory.

A signature is 64 bytes (r‖s) over an EIP-712 digest, with an RFC 6979 nonce and low s.
`wallet.core` builds the data to sign.
"""

import secrets
from pathlib import Path
from typing import NoReturn

from coincurve import PrivateKey

from tallystick.network.wire.ids import TxDigest
from tallystick.network.wire.transactions import Transaction
from tallystick.wallet.core.approvals import Signer
from tallystick.wallet.errors import BadKeystore
from tallystick.wallet.keys import keystore

__all__ = ["LocalSigner", "Signer"]


class LocalSigner:
    """A signer that holds a secp256k1 private key in memory.

    A `LocalSigner` cannot be pickled or copied, and its repr shows only the public key.

    Attributes:
        key: The compressed public key, 33 bytes.
    """

    __slots__ = ("_secret", "key")

    def __init__(self, private_key: bytes) -> None:
        """Create a signer from a private key.

        Args:
            private_key: The 32-byte secp256k1 private key.

        Raises:
            BadKeystore: The value is not 32 bytes, is zero, or is not below the curve order.
        """
        keystore.check_private_key(private_key)
        self._secret = PrivateKey(private_key)
        self.key: bytes = self._secret.public_key.format(compressed=True)

    @classmethod
    def generate(cls) -> "LocalSigner":
        """Generate a random key.

        Returns:
            A signer with the new key.
        """
        while True:
            candidate = secrets.token_bytes(32)
            try:
                return cls(candidate)
            # Zero or beyond the curve order, which happens once in 2**127 draws.
            except BadKeystore:
                continue

    @classmethod
    def from_keystore(cls, path: Path | str, password: str) -> "LocalSigner":
        """Load a key from an Ethereum keystore file.

        Args:
            path: The path of the keystore.
            password: The password, as typed or as read from a file. A byte order mark and a
                trailing newline are tolerated.

        Returns:
            A signer with the decrypted key.

        Raises:
            BadKeystore: The file is unreadable or invalid, or the password is wrong.
        """
        return cls(keystore.decrypt(keystore.load(Path(path)), password))

    @property
    def address(self) -> str:
        """The key's Ethereum address as 40 hex digits, for use with Ethereum tools. It is not a
        ledger account id.
        """
        return keystore.derive_address(self._secret.secret)

    def sign(self, digest: TxDigest, transaction: Transaction | None = None) -> bytes:
        """Sign a transaction digest.

        Args:
            digest: The 32-byte EIP-712 digest.
            transaction: Ignored. Other `Signer` implementations can use the transaction to display
                what they sign.

        Returns:
            The 64-byte ECDSA signature: `r` followed by `s`, with `s` in the lower half of its
            range.
        """
        return bytes(self._secret.sign_recoverable(digest, hasher=None)[:64])

    def to_keystore(self, password: str, fast: bool = False) -> dict[str, object]:
        """Encrypt the key as a version 3 Ethereum keystore.

        Args:
            password: The password with which to encrypt the key.
            fast: Use a cheap key derivation, which makes passwords easy to guess. For tests only.

        Returns:
            The keystore document, ready to be written as JSON.

        Raises:
            BadKeystore: The password is too long or is not valid Unicode.
        """
        return keystore.encrypt(self._secret.secret, password, fast)

    def reveal(self) -> bytes:
        """Export the private key. Export a key only at the user's explicit request.

        Returns:
            The 32-byte private key.
        """
        return bytes(self._secret.secret)

    def __repr__(self) -> str:
        return f"LocalSigner(key={self.key.hex()}, secret=<redacted>)"

    def __reduce__(self) -> NoReturn:
        raise TypeError(
            "a signer cannot be pickled, because its private key must stay in this process"
        )
