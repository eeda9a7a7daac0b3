"""The hashing scheme of the state map, and verification of its inclusion and non-inclusion proofs.

    leaf   = H("tallystick/leaf", blind ‖ u16(len key) ‖ key ‖ value)
    bucket = H("tallystick/bucket", (key hash ‖ leaf) …)                at most 32, ascending
    inner  = H("tallystick/inner", u64(keys below) ‖ child 0 … 15)      more than 32 keys below

An inner node commits to its key count, so a proof that has an inner node where a bucket is required
is rejected. Prefixes are not hashed. Instead, a bucket holds full key hashes, which must match the
nibbles of the path.
"""

from hashlib import sha256
from itertools import pairwise
from typing import Annotated, Final

from msgspec import Meta, Struct

from tallystick.network.wire.blocks import U64
from tallystick.network.wire.codec import Codec

BUCKET_KEYS_MAX: Final = 32
"""The maximum number of keys in a bucket. This is part of the format."""

NO_BLIND: Final = bytes(32)
"""The blinding value for records that are not confidential."""

# On this hot path, concatenating a prefix is twice as fast as `Tag.hash`. A test checks that both
# agree.
_LEAF_PREFIX: Final = b"\x0ftallystick/leaf"
_BLIND_PREFIX: Final = b"\x10tallystick/blind"
BUCKET_PREFIX: Final = b"\x11tallystick/bucket"
INNER_PREFIX: Final = b"\x10tallystick/inner"


def leaf_hash(key: bytes, value: bytes, blind: bytes = NO_BLIND) -> bytes:
    """Return the leaf hash of a state record. `key` has at most 65,535 bytes and `blind` has 32."""
    return sha256(_LEAF_PREFIX + blind + len(key).to_bytes(2, "big") + key + value).digest()


def derive_blinding_salt(seed: bytes, height: int) -> bytes:
    """Derive the salt that prevents guessing an account's contents from its Merkle leaf hash.

    This blinding value depends on the account's 16-byte seed and the height of its last write.
    """
    return sha256(_BLIND_PREFIX + seed + height.to_bytes(8, "big")).digest()


def bucket_hash(entries: bytes) -> bytes:
    """Return the hash of a bucket of sorted 64-byte (key hash ‖ leaf hash) entries."""
    return sha256(BUCKET_PREFIX + entries).digest()


def inner_hash(node: bytes) -> bytes:
    """Return the hash of an inner node, given as an 8-byte key count and 16 child hashes."""
    return sha256(INNER_PREFIX + node).digest()


EMPTY_ROOT: Final = bucket_hash(b"")
"""The root of an empty map, which is also the hash of an empty child."""


def get_nibble(key_hash: bytes, depth: int) -> int:
    """Return the 4 bits of a key hash that select the child at `depth`."""
    byte = key_hash[depth >> 1]
    return byte & 15 if depth & 1 else byte >> 4


class Step(Struct, array_like=True, frozen=True, forbid_unknown_fields=True):
    """One inner node on the path of a state proof."""

    count: U64
    """The number of keys below this node."""
    siblings: Annotated[bytes, Meta(min_length=15 * 32, max_length=15 * 32)]
    """The hashes of the 15 other children, in order."""


class StateProof(Struct, array_like=True, frozen=True, forbid_unknown_fields=True):
    """A Merkle proof that a key is present in, or absent from, the ledger state.

    The proof consists of the bucket (the group of tree leaves) that the key belongs to, and the
    inner nodes above that bucket. The proof reveals the key hashes and leaf hashes of up to 31
    other records in the same bucket, but not the values of those records.
    """

    bucket: Annotated[bytes, Meta(max_length=64 * BUCKET_KEYS_MAX)]
    steps: Annotated[tuple[Step, ...], Meta(max_length=64)]
    """The inner nodes, from the root downwards."""


STATE_PROOF = Codec(StateProof, bytes_max=64 * 1024)


def verify_state_proof(root: bytes, key_hash: bytes, leaf: bytes | None, proof: StateProof) -> bool:
    """Return whether `proof` shows that `key_hash` maps to `leaf` under `root` (None means absent).

    Rejects a bucket that is oversized, unsorted, has duplicates or is off the key's path. Also
    rejects an inner node with so few keys that it should be a bucket.
    """
    depth = len(proof.steps)
    bucket_size = len(proof.bucket)
    # A bucket consists of 64-byte entries: a key hash, then a leaf hash.
    if len(key_hash) != 32 or depth > 64 or bucket_size % 64 or bucket_size > 64 * BUCKET_KEYS_MAX:
        return False
    keys = [proof.bucket[offset : offset + 32] for offset in range(0, bucket_size, 64)]
    if any(left >= right for left, right in pairwise(keys)):
        return False
    prefix = key_hash.hex()[:depth]
    if any(key.hex()[:depth] != prefix for key in keys):
        return False
    proven_leaf = None
    if key_hash in keys:
        offset = 64 * keys.index(key_hash)
        proven_leaf = proof.bucket[offset + 32 : offset + 64]
    return proven_leaf == leaf and _compute_root(key_hash, proof) == root


def _compute_root(key_hash: bytes, proof: StateProof) -> bytes | None:
    """Compute the root from a proof, or return None if a node on the path is not canonical."""
    hash_ = bucket_hash(proof.bucket)
    count = len(proof.bucket) // 64
    for depth in range(len(proof.steps) - 1, -1, -1):
        step = proof.steps[depth]
        if not max(count, BUCKET_KEYS_MAX + 1) <= step.count < 2**63 or len(step.siblings) != 480:
            return None
        offset = 32 * get_nibble(key_hash, depth)
        children = step.siblings[:offset] + hash_ + step.siblings[offset:]
        hash_ = inner_hash(step.count.to_bytes(8, "big") + children)
        count = step.count
    return hash_
