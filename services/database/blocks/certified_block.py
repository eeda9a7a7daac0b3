"""Verified blocks, as the books service consumes them.

Code that receives a `Block` or a `VerifiedRange` does not need to verify it again.
"""

from bisect import bisect_left
from collections.abc import Sequence
from dataclasses import dataclass, replace

from tallystick.network.proofs.block_range import BlockRange
from tallystick.network.proofs.feed_pages import FeedBlock, FeedPage
from tallystick.network.proofs.receipts import EpochStep
from tallystick.network.wire.blocks import Header, Result, compute_link
from tallystick.network.wire.ids import Link


@dataclass(frozen=True, slots=True)
class Block:
    """A verified block: its contents match its header, and a quorum signed it or one of its
    descendants.
    """

    header: Header
    result: Result
    link: Link
    """The block hash, which covers the header and the result. The next block refers to it."""
    bodies: tuple[bytes, ...]
    """The raw transactions, in block order."""
    outcomes: tuple[bytes, ...]
    """The encoded `Outcome` of each transaction, as in the receipts tree."""
    findings: tuple[bytes, ...] = ()
    """The encoded `ShownFindings` that each outcome commits to. Empty where there are no
    findings.
    """
    kept_indexes: tuple[int, ...] | None = None
    """In a shard, the ascending indexes of the outcomes that it stores. Others may be empty."""
    feed: FeedBlock | None = None
    """The block as a bank's feed delivered it, or None if it came from a whole block."""

    @property
    def ordered_indexes(self) -> Sequence[int]:
        """The indexes of the transactions to index."""
        count = len(self.bodies)
        return (
            range(count)
            if self.kept_indexes is None
            else self.kept_indexes[: bisect_left(self.kept_indexes, count)]
        )

    @property
    def deferred_indexes(self) -> Sequence[int]:
        """The indexes of the outcomes to index that end a pending payment."""
        count = len(self.bodies)
        if self.kept_indexes is None:
            return range(count, len(self.outcomes))
        return self.kept_indexes[bisect_left(self.kept_indexes, count) :]


@dataclass(frozen=True, slots=True)
class VerifiedRange:
    """A verified range of blocks that is ready to be stored."""

    data: bytes
    """The encoded `BlockRange`, or the encoded `FeedPage` if the blocks are from a feed."""
    blocks: tuple[Block, ...]
    epoch_step: EpochStep | None

    @property
    def payments(self) -> int:
        """The number of transactions of all kinds in the range."""
        return sum(len(block.ordered_indexes) for block in self.blocks)


def blocks_from_range(block_range: BlockRange, links: Sequence[Link] = ()) -> tuple[Block, ...]:
    """Convert a verified block range into individual `Block` objects.

    Pass the block hashes as `links` if they are already known, to avoid computing them again.
    """
    block_hashes = links or [
        compute_link(block.header, block.result) for block in block_range.blocks
    ]
    blocks = [
        Block(block.header, block.result, block_hash, block.bodies, block.outcomes, block.findings)
        for block, block_hash in zip(block_range.blocks, block_hashes, strict=True)
    ]
    return tuple(blocks)


def blocks_from_page(page: FeedPage, links: Sequence[Link] = ()) -> tuple[Block, ...]:
    """Like `blocks_from_range`, for a verified page of a bank's feed."""
    blocks = blocks_from_range(page.to_padded_range(), links)
    return tuple(
        replace(block, kept_indexes=feed_block.indexes, feed=feed_block)
        for block, feed_block in zip(blocks, page.blocks, strict=True)
    )
