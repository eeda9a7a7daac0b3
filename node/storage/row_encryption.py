"""Row encryption: AES-256-GCM over the row key and value, stored under a hashed key.

An encrypted row is `data key u32 ‖ counter u32 ‖ salt 8 ‖ GCM(length u8 ‖ name ‖ value) ‖ tag 16`.
The nonce is counter ‖ salt, and the associated data is the hashed key. A hashed key is the table
prefix plus 16 bytes of BLAKE2b (RFC 7693), keyed with the keyring's name key. Tables keyed by
height keep their plain keys, because the core reads them in order.

**A nonce is never reused with the same key.** A data key is random, belongs to a single
`RowEncryptor`, and is used only after it is durable in the keyring. A restart, rollback or restore
from backup always generates a new one. The counter increases with every row or deletion and has
2^32 values; the key is replaced after 2^28 rows or 2^40 bytes. With non-random nonces, GCM's
security bound for that volume is about 2^(2·36) / 2^129 < 2^-56.

The per-batch random salt protects against cloning a running machine. Both clones then use the same
key and counter, but their salts collide with a probability of only 2^-64.

`keyring` stores the keys. Transactions and threading are handled elsewhere.
"""

import os
from collections.abc import Callable, Iterable, Mapping
from hashlib import blake2b
from struct import Struct
from typing import Final

from cryptography.exceptions import InvalidTag
from cryptography.hazmat.primitives.ciphers.aead import AESGCM

from tallystick.common.errors import OperationalError, invariant
from tallystick.node.storage.row_crypto import (
    HEIGHT_NAME_BYTES,
    NAME_BYTES,
    opaque_names,
    sealed_rows,
)

ROWS_PER_KEY_MAX: Final = 2**28
BYTES_PER_KEY_MAX: Final = 2**40
SALT_BYTES: Final = 8
HEADER_BYTES: Final = 16
TAG_BYTES: Final = 16

_KEY_NUMBER = Struct(">I")


class RowKeyHasher:
    """Deterministically maps the core's row keys to the hashed keys stored in the database."""

    def __init__(self, name_key: bytes, height_tables: frozenset[bytes]) -> None:
        """Create a hasher for row keys from a secret key.

        `height_tables` are the prefixes of tables keyed by 8-byte block heights. Their keys are not
        hashed, so that they stay sorted.
        """
        self._key = name_key
        self._new_hasher = blake2b(key=name_key, digest_size=NAME_BYTES).copy
        self._height_tables = height_tables
        self._height_prefixes = b"".join(sorted(height_tables))

    def to_stored_key(self, key: bytes) -> bytes:
        """Return the 17-byte key under which a row is stored on disk: its table prefix plus a keyed
        hash of its plaintext key. Keys that are block heights are returned unchanged.
        """
        if len(key) == HEIGHT_NAME_BYTES and key[:1] in self._height_tables:
            return key
        return self.hash_key(key)

    def to_stored_keys(self, keys: Iterable[bytes]) -> list[bytes]:
        """Apply `to_stored_key` to several keys, which is faster than separate calls."""
        return opaque_names(keys, self._key, self._height_prefixes)

    def to_stored_prefix(self, prefix: bytes) -> bytes:
        """Return the prefix on disk of the rows whose keys start with `prefix`. This is the whole
        table's, unless `prefix` is a height without its last byte.
        """
        is_height_range = len(prefix) == HEIGHT_NAME_BYTES - 1 and self.is_ordered(prefix)
        return prefix if is_height_range else prefix[:1]

    def hash_key(self, key: bytes) -> bytes:
        """Return the table prefix plus a keyed hash of a row key, even if the key is a block
        height, which is normally left unhashed.

        Used by callers that scan all rows.
        """
        hasher = self._new_hasher()
        hasher.update(key)
        return key[:1] + hasher.digest()

    def is_ordered(self, prefix: bytes) -> bool:
        """Return whether keys that start with `prefix` keep their sort order in the database."""
        return prefix[:1] in self._height_tables


class RowEncryptor:
    """Encrypts rows and switches to a new data key when the current one reaches its usage limit.
    Not thread-safe.
    """

    def __init__(
        self,
        key_hasher: RowKeyHasher,
        create_data_key: Callable[[], tuple[int, bytes]],
        rows_per_key_max: int = ROWS_PER_KEY_MAX,
    ) -> None:
        """Create the encryptor. `create_data_key` returns the number and bytes of an unused,
        durable data key, and is first called for the first row.
        """
        invariant(
            rows_per_key_max <= ROWS_PER_KEY_MAX,
            "rows_per_key_max exceeds the safe limit for one data key",
        )
        self._key_hasher = key_hasher
        self._create_data_key = create_data_key
        self._rows_per_key_max = rows_per_key_max
        self._key: bytes | None = None
        self.data_key_number = 0
        """Number of the data key in use; 0 if there is none yet."""
        self._rows_left = 0
        self._bytes_left = 0
        self._counter = 0

    def retire_key(self) -> None:
        """Stop using the current data key, so that the next row gets a new one."""
        self._rows_left = 0

    def encrypt_batch(self, pairs: Mapping[bytes, bytes | None]) -> dict[bytes, bytes | None]:
        """Encrypt a batch and hash its keys. A value of None remains a deletion."""
        if not pairs:
            return {}
        row_count = len(pairs)
        if row_count > self._rows_left:
            self._rotate_data_key()
        invariant(
            row_count <= self._rows_left,
            "batch has more rows than one data key may encrypt",
            rows=row_count,
        )
        if self._key is None:
            raise OperationalError(
                "cannot encrypt database rows: there is no data key to encrypt them with"
            )
        hashed_keys = self._key_hasher.to_stored_keys(pairs)
        salt = os.urandom(SALT_BYTES)
        batch = sealed_rows(
            hashed_keys, pairs, pairs.values(), self._key, self.data_key_number, self._counter, salt
        )
        self._rows_left -= row_count
        self._counter += row_count
        self._bytes_left -= sum(map(len, filter(None, batch.values())))
        if self._bytes_left <= 0:
            self._rows_left = 0  # the next batch gets a new data key
        return batch

    def _rotate_data_key(self) -> None:
        self.data_key_number, self._key = self._create_data_key()
        self._counter = 0
        self._rows_left = self._rows_per_key_max
        self._bytes_left = BYTES_PER_KEY_MAX


class RowDecryptor:
    """Decrypts rows with any data key in the keyring. Thread-safe, because keys are only added."""

    def __init__(self, data_keys: Mapping[int, bytes]) -> None:
        self._decryptors: dict[bytes, Callable[[bytes, bytes, bytes], bytes]] = {}
        """Decryption functions by data key number, which is the first four bytes of a row."""
        for number, key in data_keys.items():
            self.add(number, key)

    def add(self, number: int, key: bytes) -> None:
        """Register a data key. Call this before any row is encrypted with it."""
        self._decryptors[_KEY_NUMBER.pack(number)] = AESGCM(key).decrypt

    def decrypt_row(self, hashed_key: bytes, row: bytes) -> tuple[bytes, bytes]:
        """Decrypt a row and return its key and value. Raises `OperationalError` if the row was
        modified, truncated or moved, or its data key is not in the keyring.
        """
        if len(row) <= HEADER_BYTES + TAG_BYTES:
            raise build_decryption_error(
                hashed_key, f"the encrypted row is truncated to {len(row)} bytes"
            )
        # A row is the data key's number (4 bytes), the nonce, and the ciphertext.
        decrypt = self._decryptors.get(row[:4])
        if decrypt is None:
            raise build_decryption_error(
                hashed_key, f"the row's data key {parse_data_key_number(row)} is not in the keyring"
            )
        try:
            plaintext = decrypt(row[4:HEADER_BYTES], row[HEADER_BYTES:], hashed_key)
        except InvalidTag:
            raise build_decryption_error(
                hashed_key,
                "cannot decrypt a database row: it was modified or belongs to a different row "
                "key than the one it is stored under",
            ) from None
        key_end = 1 + plaintext[0]  # the first byte is the key's length
        return plaintext[1:key_end], plaintext[key_end:]


def parse_data_key_number(row: bytes) -> int:
    """Return the number of the data key that encrypted `row`, or 0 if the row is truncated."""
    return int.from_bytes(row[:4], "big") if len(row) >= HEADER_BYTES else 0


def build_decryption_error(hashed_key: bytes, reason: str) -> OperationalError:
    """Build the error for a row that cannot be decrypted, naming its table and database key."""
    table = hashed_key[:1].decode("ascii", "replace")
    return OperationalError(
        f"the record {hashed_key[1:].hex()} of table {table!r} cannot be decrypted: {reason}"
    )
