"""The two encodings of a stored block range: whole, or pruned to a shard's transactions.

A whole range is a zlib stream of the `BlockRun` as a node sent it. A pruned range keeps the headers
and the certificate. Once decoded, it has empty bytes in place of each omitted transaction, outcome
and finding.
"""

import zlib
from collections.abc import Sequence
from dataclasses import replace
from typing import Final

import msgspec

from tallystick.network.proofs.block_range import BLOCK_RUN, BlockRun, RunBlock
from tallystick.network.proofs.quorum_certificates import Certificate
from tallystick.network.wire.blocks import Header, Result
from tallystick.network.wire.errors import present
from tallystick.network.wire.membership import EpochMembers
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


class StoredRange(msgspec.Struct, frozen=True):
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

    def padded(self) -> RunBlock:
        """Return the block with empty bytes in place of everything that was omitted."""
        lists = [[b""] * size for size in self.sizes]
        for index, row in self.rows:
            for leaves, leaf in zip(lists, row, strict=True):
                if leaf:
                    leaves[index] = leaf
        return RunBlock(self.header, self.result, *map(tuple, lists))


class _PrunedRange(msgspec.Struct, array_like=True, frozen=True):
    blocks: tuple[_PrunedBlock, ...]
    certificate: Certificate
    peaks: bytes
    opens: EpochMembers | None


_decode_pruned: Final = msgspec.msgpack.Decoder(_PrunedRange).decode


def decode_range(data: bytes) -> StoredRange:
    """Decode a row of `RECORDS`."""
    if data.startswith(_PRUNED):
        stored = _decode_pruned(zlib.decompress(data[1:]))
        blocks = tuple(each.padded() for each in stored.blocks)
        run = BlockRun(1, blocks, stored.certificate, stored.peaks, stored.opens)
        return StoredRange(run, tuple(each.gaps for each in stored.blocks))
    return StoredRange(BLOCK_RUN.decode_own(zlib.decompress(data)))


def encode_whole(run: bytes) -> bytes:
    """Return the stored form of an encoded `BlockRun`."""
    return compress(run, _LEVEL)


def encode_pruned(source: StoredRange, blocks: Sequence[Block]) -> bytes:
    """Return the stored form of a range with only the outcomes that its `blocks` have in `kept`."""
    pruned = []
    for offset, block in enumerate(blocks):
        ordered = block.ordered_indexes
        kept = (*ordered, *block.deferred_indexes)
        if source.gaps is None:
            gaps = gap_roots(block.bodies, ordered), gap_roots(block.outcomes, kept)
        else:
            bodies, outcomes = source.pruned_trees(offset)
            gaps = bodies.gap_roots(ordered), outcomes.gap_roots(kept)
        lists = block.bodies, block.outcomes, block.findings
        rows = [(at, [each[at] if at < len(each) else b"" for each in lists]) for at in kept]
        pruned.append(_PrunedBlock(block.header, block.result, [*map(len, lists)], rows, gaps))
    run = source.run
    stored = _PrunedRange(tuple(pruned), run.certificate, run.peaks, run.opens)
    return _PRUNED + compress(msgspec.msgpack.encode(stored), _LEVEL)


def _stored(leaves: Sequence[bytes]) -> dict[int, bytes]:
    return {index: leaf for index, leaf in enumerate(leaves) if leaf}
