"""Block headers, execution results, and the block hash (`Link`) that validators vote on.

The block hash covers both the header and the execution result. It is used for parent references,
history tree leaves and votes. The header contains no view number, so a block that is proposed again
in a later view keeps its bytes, timestamp and hash.
"""

from typing import Annotated

from msgspec import Meta, Struct

from tallystick.network.wire.codec import Codec
from tallystick.network.wire.digest import Tag
from tallystick.network.wire.ids import Link

Hash = Annotated[bytes, Meta(min_length=32, max_length=32)]
U64 = Annotated[int, Meta(ge=0, le=2**63 - 1)]

VERSION = 1
NO_CHANGE = bytes(32)
"""The value of `next_epoch` for a block that does not change the validator set."""


class Header(Struct, array_like=True, frozen=True, forbid_unknown_fields=True):
    """A block header: the block's position, its timestamp and the Merkle root of its
    transactions.
    """

    version: Annotated[int, Meta(ge=1, lt=2**16)]
    chain: Annotated[int, Meta(ge=1, lt=2**52)]
    lane: Annotated[int, Meta(ge=0, lt=2**16)]
    epoch: U64
    height: U64
    parent_link: Hash
    history_root: Hash
    """The RFC 6962 root over the block hashes at heights 0 to height - 1."""
    time_ms: U64
    proposer: Annotated[int, Meta(ge=0, lt=2**16)]
    """The original proposer. It does not change if another validator proposes the block again."""
    tx_root: Hash
    """The RFC 6962 root over the raw transactions. Each leaf hash is a body id."""


class Result(Struct, array_like=True, frozen=True, forbid_unknown_fields=True):
    """The result of executing a block on its parent state."""

    state_root: Hash
    receipts_root: Hash
    next_epoch: Hash = NO_CHANGE


HEADER = Codec(Header, bytes_max=512)
RESULT = Codec(Result, bytes_max=256)

_BLOCK = Tag(b"tallystick/block")
_RESULT = Tag(b"tallystick/result")
_LINK = Tag(b"tallystick/link")
_GENESIS_LINK = Tag(b"tallystick/genesis-link")


def block_hash(header: Header) -> bytes:
    """Return the 32-byte hash of the header alone, without the execution result.

    Execution is deterministic, so each header hash corresponds to exactly one `Link`.
    """
    return _BLOCK.hash(HEADER.encode(header))


def compute_link(header: Header, result: Result) -> Link:
    """Return the block hash that validators vote on, which covers the header and the result."""
    return Link(_LINK.hash(block_hash(header) + _RESULT.hash(RESULT.encode(result))))


def genesis_link(genesis_hash: bytes, state_root: bytes) -> Link:
    """Return the block hash of height 0, given the genesis hash and the initial state root."""
    return Link(_GENESIS_LINK.hash(genesis_hash + state_root))
