"""Batch hashing for hot paths: RFC 6962 leaves and tree levels, and payment digests.

If `_hashing.c` was compiled, its faster equivalents replace these functions (PEP 399). The hashed
formats are defined in `tallystick.network.wire.eip712`,
`tallystick.network.wire.transactions.codec` and `tallystick.network.proofs.merkle`.
"""

from collections.abc import Callable, Sequence
from hashlib import sha256
from struct import iter_unpack


def leaf_hashes(leaves: Sequence[bytes]) -> list[bytes]:
    """Return the RFC 6962 leaf hash, SHA-256(0x00 ‖ leaf), of each leaf."""
    return [sha256(b"\x00" + leaf).digest() for leaf in leaves]


def level_above(level: bytes) -> bytes:
    """Compute the next level of a Merkle tree from the concatenated hashes of the level below.

    Each pair becomes SHA-256(0x01 ‖ left ‖ right). An unpaired last hash is carried up unchanged.
    """
    paired_length = len(level) & ~63
    parents = [
        sha256(b"\x01" + pair).digest() for (pair,) in iter_unpack("64s", level[:paired_length])
    ]
    return b"".join(parents) + level[paired_length:]


def transfer_digests(
    raws: list[bytes], type_hash: bytes, prefix: bytes, hash_of: Callable[[str], bytes]
) -> list[bytes | None]:
    """Return the EIP-712 digest of each encoded `Transfer`, or None for any other input.

    `type_hash` is the type hash of `Transfer`, `prefix` is 0x1901 ‖ domain separator, and
    `transaction_hash` returns the Keccak-256 of an asset code. The encoding must be canonical, but
    field ranges are not checked. This Python fallback always returns None, because it would be no
    faster than `Digester.digest`.
    """
    return [None] * len(raws)


def payment_digests(
    raws: list[bytes], type_hash: bytes, prefix: bytes, hash_of: Callable[[str], bytes]
) -> list[bytes | None]:
    """Return the EIP-712 digest of each encoded `Payment` transaction, or None for any other input.

    Works like `transfer_digests`, but takes the type hash of `Payment`.
    """
    return transfer_digests(raws, type_hash, prefix, hash_of)


COMPILED = False
"""Whether all of these functions come from the C extension."""
try:
    from tallystick.network.wire._hashing import (  # type: ignore[assignment]  # noqa: F401  # they take the places above
        leaf_hashes,
        level_above,
        payment_digests,
        transfer_digests,
    )
except ImportError:
    pass
else:
    COMPILED = True
