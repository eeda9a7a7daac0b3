"""Certified blocks as the books take them in. Whoever holds a `Block` or a `CheckedRun` need not check anything about it again."""

from collections.abc import Sequence
from dataclasses import dataclass

from tallystick.network.proofs.block_range import BlockRun
from tallystick.network.proofs.receipts import EpochStep
from tallystick.network.wire.blocks import Header, Result, link_of
from tallystick.network.wire.ids import Link


@dataclass(frozen=True, slots=True)
class Block:
    """Its parts fit each other, and a quorum of its epoch's members signed its link or a descendant's."""

    header: Header
    result: Result
    link: Link
    """The digest of header and result; the next block names it."""
    bodies: tuple[bytes, ...]
    """The raw transactions, in the order of the block."""
    outcomes: tuple[bytes, ...]
    """The encoded `receipts.Outcome` of each, as the receipts tree has them."""
    findings: tuple[bytes, ...] = ()
    """For each transaction the encoded `ShownFindings` that its outcome commits to, or nothing; empty where there are none."""


@dataclass(frozen=True, slots=True)
class CheckedRun:
    """What may be kept."""

    data: bytes
    """The encoded `BlockRun`."""
    blocks: tuple[Block, ...]
    closes: EpochStep | None

    @property
    def payments(self) -> int:
        """Transactions of every kind."""
        return sum(len(block.bodies) for block in self.blocks)


def blocks_of(run: BlockRun, links: Sequence[Link] = ()) -> tuple[Block, ...]:
    """The blocks of a run that was checked; `links`: theirs, if they are known."""
    found = links or [link_of(block.header, block.result) for block in run.blocks]
    return tuple(
        [
            Block(block.header, block.result, link, block.bodies, block.outcomes, block.findings)
            for block, link in zip(run.blocks, found, strict=True)
        ]
    )
