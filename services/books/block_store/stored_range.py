"""The two encodings of a stored block range: whole, or pruned to a shard's transactions.

A whole range is a zlib stream of the `BlockRun` as a node sent it. A pruned range keeps the headers
and the certificate, and has empty bytes in place of each omitted transaction, outcome and finding.
"""

import zlib
from collections.abc import Sequence
from dataclasses import replace
from typing import Final

import msgspec

from tallystick.network.proofs.block_range import BLOCK_RUN, BlockRun, RunBlock
from tallystick.network.wire.errors import present
from tallystick.services.books.block_store.pruned_tree import PrunedTree, gap_roots
from tallystick.services.books.certified_block import Block, blocks_of

try:
    from isal.isal_zlib import compress  # zlib format, six times as fast
except ImportError:
    from zlib import compress

_LEVEL: Final = 2
"""Signatures and hashes do not compress. The highest level saves 5% more but takes three times as
long.
"""
_PRUNED: Final = b"\x00"
"""The first byte of a pruned range. No zlib stream starts with it."""


class StoredRange(msgspec.Struct, array_like=True, frozen=True):
    """A block range from the block store."""

    run: BlockRun
    gaps: tuple[tuple[bytes, bytes], ...] | None = None
    """For each block, the `gap_roots` of its transactions and outcomes. None for a whole range."""

    @property
    def first(self) -> int:
        """The height of the first block."""
        return self.run.blocks[0].header.height

    def blocks(self) -> tuple[Block, ...]:
        """Return the blocks. Those of a pruned range have `kept` set."""
        blocks = blocks_of(self.run)
        if self.gaps is None:
            return blocks
        return tuple(replace(each, kept=tuple(_stored(each.outcomes))) for each in blocks)

    def pruned_trees(self, offset: int) -> tuple[PrunedTree, PrunedTree]:
        """Return the trees of the transactions and outcomes of a pruned range's block."""
        block, roots = self.run.blocks[offset], present(self.gaps, "the range is whole")[offset]
        return (
            PrunedTree(len(block.bodies), _stored(block.bodies), roots[0]),
            PrunedTree(len(block.outcomes), _stored(block.outcomes), roots[1]),
        )


_decode_pruned: Final = msgspec.msgpack.Decoder(StoredRange).decode


def decode_range(data: bytes) -> StoredRange:
    """Decode a row of `RECORDS`."""
    if data.startswith(_PRUNED):
        return _decode_pruned(zlib.decompress(data[1:]))
    return StoredRange(BLOCK_RUN.decode_own(zlib.decompress(data)))


def encode_whole(run: bytes) -> bytes:
    """Return the stored form of an encoded `BlockRun`."""
    return compress(run, _LEVEL)


def encode_pruned(source: StoredRange, blocks: Sequence[Block]) -> bytes:
    """Return the stored form of a range with only the outcomes that its `blocks` have in `kept`."""
    pruned, gaps = [], []
    for offset, block in enumerate(blocks):
        ordered = block.ordered_indexes
        kept = (*ordered, *block.deferred_indexes)
        if source.gaps is None:
            gaps.append((gap_roots(block.bodies, ordered), gap_roots(block.outcomes, kept)))
        else:
            bodies, outcomes = source.pruned_trees(offset)
            gaps.append((bodies.gap_roots(ordered), outcomes.gap_roots(kept)))
        leaves = (_only(each, kept) for each in (block.bodies, block.outcomes, block.findings))
        pruned.append(RunBlock(block.header, block.result, *leaves))
    run = msgspec.structs.replace(source.run, blocks=tuple(pruned))
    return _PRUNED + compress(msgspec.msgpack.encode(StoredRange(run, tuple(gaps))), _LEVEL)


def _only(leaves: Sequence[bytes], kept: Sequence[int]) -> tuple[bytes, ...]:
    wanted = set(kept)
    return tuple([leaf if index in wanted else b"" for index, leaf in enumerate(leaves)])


def _stored(leaves: Sequence[bytes]) -> dict[int, bytes]:
    return {index: leaf for index, leaf in enumerate(leaves) if leaf}
