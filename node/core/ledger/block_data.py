"""The encoding of a proposed block: its header, its execution result and the ids of its
transactions.

The result is part of the proposal, so the block hash can be computed from these bytes alone. Each
validator verifies the result by executing the block.

The block hash covers the ids only through `Header.tx_root`, and the header has no count. A list in
which an inner node of the Merkle tree replaces the ids below it has the same root. Such an
*abridged* list is always shorter than the complete one, and contains a hash that is no
transaction's id. A list is therefore known to be complete only once its transactions have been
found. Until then, a longer list that matches the root replaces a shorter one.
"""

from struct import iter_unpack
from typing import Annotated

from msgspec import Meta, Struct

from tallystick.consensus.engine_api import Block
from tallystick.network.proofs.merkle import EMPTY_ROOT, merkle_root
from tallystick.network.wire import bounds
from tallystick.network.wire.blocks import NO_CHANGE, Header, Result, compute_link
from tallystick.network.wire.codec import Codec
from tallystick.network.wire.errors import Refused
from tallystick.network.wire.ids import BodyId, Height, Link


class BlockData(Struct, array_like=True, frozen=True, forbid_unknown_fields=True):
    header: Header
    result: Result
    ids: Annotated[bytes, Meta(max_length=32 * bounds.BLOCK_TRANSACTIONS_MAX)]
    """The concatenated 32-byte body ids, in block order."""

    def body_ids(self) -> list[BodyId]:
        return [body_id for (body_id,) in iter_unpack("32s", self.ids)]


BLOCK_DATA = Codec(BlockData, bytes_max=bounds.CONSENSUS_MESSAGE_BYTES_MAX)


class DecodedBlock(Block, frozen=True, kw_only=True):
    """An engine `Block` with its decoded content attached, to avoid decoding it again for
    validation and for each vote.
    """

    content: BlockData


def encode_block(data: BlockData) -> Block:
    """Encode block data as a `Block` for the consensus engine."""
    return _build_block(data, BLOCK_DATA.encode(data))


def decode_block(encoded: bytes) -> Block | None:
    """Decode a block, or return None if the bytes are invalid or the ids do not match the header.
    The block hash is always computed from the bytes and never taken from the sender.
    """
    try:
        data = BLOCK_DATA.decode(encoded)
    except Refused:
        return None
    return _build_block(data, encoded) if has_matching_ids(data) else None


def has_matching_ids(data: BlockData) -> bool:
    """Return whether the block's ids have the Merkle root in its header. A matching list may still
    be abridged.
    """
    if len(data.ids) % 32 or data.ids == EMPTY_ROOT:  # that one would pass for an empty block's
        return False
    return merkle_root(data.body_ids()) == data.header.tx_root


def get_block_content(block: Block) -> BlockData:
    return block.content if isinstance(block, DecodedBlock) else BLOCK_DATA.decode(block.data)


def _build_block(data: BlockData, encoded: bytes) -> Block:
    header = data.header
    link = compute_link(header, data.result)
    closes = data.result.next_epoch != NO_CHANGE
    parent_link = Link(header.parent_link)
    return DecodedBlock(Height(header.height), link, parent_link, encoded, closes, content=data)
