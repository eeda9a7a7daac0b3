"""Per-row hot paths of the store: hashing keys, encrypting rows, and setting and testing Bloom
filter bits.

`_rows.c` is an optional accelerator (PEP 399) that gives identical results. `row_encryption`
chooses the keys and counters, and `bloom_filter` decides when a filter can be used.
"""

from collections.abc import Collection, Iterable
from hashlib import blake2b
from typing import Final

from cryptography.hazmat.primitives.ciphers.aead import AESGCM

NAME_BYTES: Final = 16
"""Length of a hashed key without its table prefix. Among 2^40 rows the collision probability is
2^-49, and a read detects a collision from the key stored inside the row.
"""
NAME_BYTES_MAX: Final = 128
"""Maximum key length, one BLAKE2b block. The longest key that the core uses has 65 bytes."""
HEIGHT_NAME_BYTES: Final = 9


def opaque_names(names: Iterable[bytes], name_key: bytes, height_tables: bytes) -> list[bytes]:
    """Replace each row key with its table prefix and a keyed hash, so that the database does not
    reveal it. Keys that are block heights stay unchanged.

    This is the bulk form of `row_encryption.RowKeyHasher.to_stored_key`. `height_tables` is the
    concatenated prefixes of the tables keyed by height.
    """
    new_hasher = blake2b(key=name_key, digest_size=NAME_BYTES).copy
    hashed_keys = []
    for row_key in names:
        if not 0 < len(row_key) <= NAME_BYTES_MAX:
            raise ValueError(f"a name is 1 to {NAME_BYTES_MAX} bytes")
        if len(row_key) == HEIGHT_NAME_BYTES and row_key[0] in height_tables:
            hashed_keys.append(row_key)
        else:
            hasher = new_hasher()
            hasher.update(row_key)
            hashed_keys.append(row_key[:1] + hasher.digest())
    return hashed_keys


def sealed_rows(
    hidden: Iterable[bytes],
    names: Iterable[bytes],
    values: Iterable[bytes | None],
    data_key: bytes,
    number: int,
    counter: int,
    salt: bytes,
) -> dict[bytes, bytes | None]:
    """Encrypt several rows with AES-GCM, and return a mapping from hashed row key to ciphertext.

    The format is described in `row_encryption`. The nonce counter starts at `counter` and increases
    by one per row.
    """
    encrypt = AESGCM(data_key).encrypt
    header = number.to_bytes(4, "big")
    batch: dict[bytes, bytes | None] = {}
    rows = zip(hidden, names, values, strict=True)
    for row_counter, (hashed_key, row_key, value) in enumerate(rows, counter):
        nonce = row_counter.to_bytes(4, "big") + salt
        if value is None:
            batch[hashed_key] = None
        else:
            plaintext = bytes([len(row_key)]) + row_key + value
            batch[hashed_key] = header + nonce + encrypt(nonce, plaintext, hashed_key)
    return batch


def unmarked(names: Collection[bytes], bits: bytearray) -> set[bytes]:
    """Return the keys whose Bloom filter bit is not set. `len(bits)` must be a power of two."""
    # Python randomizes hashes per process, so an attacker cannot choose keys that share a bit.
    mask = 8 * len(bits) - 1
    return {name for name in names if not bits[(bit := hash(name) & mask) >> 3] & 1 << (bit & 7)}


def mark(names: Collection[bytes], bits: bytearray) -> None:
    """Set the Bloom filter bit for each key."""
    mask = 8 * len(bits) - 1
    for name in names:
        bit = hash(name) & mask
        bits[bit >> 3] |= 1 << (bit & 7)


try:
    from tallystick.node.storage._rows import (  # type: ignore[assignment]  # noqa: F401  # compiled replacements
        mark,
        opaque_names,
        sealed_rows,
        unmarked,
    )
except ImportError:
    COMPILED = False
else:
    COMPILED = True
