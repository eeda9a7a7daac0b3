"""The encodings of a stored block range: whole, pruned to a shard's transactions, or a feed page.

A whole range is a zlib stream of the `BlockRange` as a node sent it. A pruned range keeps the
headers and the certificate. Once decoded, it has empty bytes in place of each omitted transaction,
outcome and finding. A page is stored with its signatures, and decodes like a pruned range.
"""

import zlib
from collections.abc import Sequence
from dataclasses import replace
from typing import Final

import msgspec

from tallystick.common.errors import require_present
from tallystick.network.proofs.block_range import BLOCK_RUN, BlockRange, RangeBlock
from tallystick.network.proofs.feed_pages import FEED_PAGE, FeedPage
from tallystick.network.proofs.pruned_tree import PrunedTree, gap_roots
from tallystick.network.proofs.quorum_certificates import Certificate
from tallystick.network.wire.blocks import Header, Result
from tallystick.network.wire.membership import EpochMembers
from tallystick.services.database.blocks.certified_block import (
    Block,
    blocks_from_page,
    blocks_from_range,
)

try:
    from isal.isal_zlib import compress  # zlib format, six times as fast
except ImportError:
    from zlib import compress

_COMPRESSION_LEVEL: Final = 2
"""Signatures and hashes do not compress. The highest level saves 5% more but takes three times as
long.
"""
_PRUNED_MARKER: Final = b"\x00"
"""The first byte of a pruned range. No zlib stream starts with it."""
_PAGE_MARKER: Final = b"\x01"
"""The first byte of a feed page."""


class StoredRange(msgspec.Struct, frozen=True):
    """A block range from the block store."""

    run: BlockRange
    gaps: tuple[tuple[bytes, bytes], ...] | None = None
    """For each block, the `gap_roots` of its transactions and outcomes. None for a whole range."""
    page: FeedPage | None = None
    """The feed page that the range was decoded from, if any."""

    @property
    def first(self) -> int:
        """The height of the first block."""
        return self.run.blocks[0].header.height

    @property
    def last(self) -> int:
        """The height of the last block."""
        return self.run.blocks[-1].header.height

    def blocks(self) -> tuple[Block, ...]:
        """Return the blocks. Those of a pruned range have `kept_indexes` set."""
        if self.page is not None:
            return blocks_from_page(self.page)
        blocks = blocks_from_range(self.run)
        if self.gaps is None:
            return blocks
        return tuple(
            replace(block, kept_indexes=tuple(_index_stored_leaves(block.outcomes)))
            for block in blocks
        )

    def build_pruned_trees(self, offset: int) -> tuple[PrunedTree, PrunedTree]:
        """Return the trees of the transactions and outcomes of a pruned range's block."""
        block = self.run.blocks[offset]
        roots = require_present(self.gaps, "the range is whole")[offset]
        return (
            PrunedTree(len(block.bodies), _index_stored_leaves(block.bodies), roots[0]),
            PrunedTree(len(block.outcomes), _index_stored_leaves(block.outcomes), roots[1]),
        )


class _PrunedBlock(msgspec.Struct, array_like=True, frozen=True):
    header: Header
    result: Result
    sizes: list[int]
    """The whole block's numbers of transactions, outcomes and findings."""
    rows: list[tuple[int, list[bytes]]]
    """Each kept index with its transaction, outcome and findings. They are adjacent so that
    compression removes the account and the id that an outcome repeats.
    """
    gaps: tuple[bytes, bytes]

    def to_padded_block(self) -> RangeBlock:
        """Return the block with empty bytes in place of everything that was omitted."""
        leaf_lists = [[b""] * size for size in self.sizes]
        for index, row in self.rows:
            for leaves, leaf in zip(leaf_lists, row, strict=True):
                if leaf:
                    leaves[index] = leaf
        return RangeBlock(self.header, self.result, *map(tuple, leaf_lists))


class _PrunedRange(msgspec.Struct, array_like=True, frozen=True):
    blocks: tuple[_PrunedBlock, ...]
    certificate: Certificate
    peaks: bytes
    opens: EpochMembers | None


_decode_pruned: Final = msgspec.msgpack.Decoder(_PrunedRange).decode


def decode_range(data: bytes) -> StoredRange:
    """Decode a row of `RECORDS`."""
    if is_feed_page(data):
        page = FEED_PAGE.decode_trusted(zlib.decompress(data[1:]))
        return StoredRange(page.to_padded_range(), tuple(block.gaps for block in page.blocks), page)
    if data.startswith(_PRUNED_MARKER):
        pruned_range = _decode_pruned(zlib.decompress(data[1:]))
        blocks = tuple(block.to_padded_block() for block in pruned_range.blocks)
        run = BlockRange(
            1, blocks, pruned_range.certificate, pruned_range.peaks, pruned_range.opens
        )
        return StoredRange(run, tuple(block.gaps for block in pruned_range.blocks))
    return StoredRange(BLOCK_RUN.decode_trusted(zlib.decompress(data)))


def encode_full_range(encoded_range: bytes) -> bytes:
    return compress(encoded_range, _COMPRESSION_LEVEL)


def is_feed_page(data: bytes) -> bool:
    """Return whether a row of `RECORDS` holds a feed page."""
    return data.startswith(_PAGE_MARKER)


def encode_feed_page(encoded_page: bytes) -> bytes:
    return _PAGE_MARKER + compress(encoded_page, _COMPRESSION_LEVEL)


def encode_pruned_range(source: StoredRange, blocks: Sequence[Block]) -> bytes:
    """Return the stored form of a range with only the outcomes in its blocks' `kept_indexes`."""
    pruned_blocks = []
    for offset, block in enumerate(blocks):
        ordered_indexes = block.ordered_indexes
        kept_indexes = (*ordered_indexes, *block.deferred_indexes)
        if source.gaps is None:
            gaps = gap_roots(block.bodies, ordered_indexes), gap_roots(block.outcomes, kept_indexes)
        else:
            body_tree, outcome_tree = source.build_pruned_trees(offset)
            gaps = body_tree.gap_roots(ordered_indexes), outcome_tree.gap_roots(kept_indexes)
        leaf_lists = block.bodies, block.outcomes, block.findings
        rows = [
            (index, [leaves[index] if index < len(leaves) else b"" for leaves in leaf_lists])
            for index in kept_indexes
        ]
        sizes = [len(leaves) for leaves in leaf_lists]
        pruned_blocks.append(_PrunedBlock(block.header, block.result, sizes, rows, gaps))
    block_range = source.run
    pruned_range = _PrunedRange(
        tuple(pruned_blocks), block_range.certificate, block_range.peaks, block_range.opens
    )
    return _PRUNED_MARKER + compress(msgspec.msgpack.encode(pruned_range), _COMPRESSION_LEVEL)


def _index_stored_leaves(leaves: Sequence[bytes]) -> dict[int, bytes]:
    return {index: leaf for index, leaf in enumerate(leaves) if leaf}
