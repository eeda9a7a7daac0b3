"""Wire format of consecutive final blocks, with their transactions and a quorum certificate.

Nodes serve such block ranges, and the books service (the indexer) stores them.
"""

from struct import Struct as Layout
from typing import Annotated, Final, Literal

from msgspec import Meta, Raw, Struct

from tallystick.network.proofs.quorum_certificates import Certificate
from tallystick.network.wire.blocks import Header, Result
from tallystick.network.wire.codec import Codec
from tallystick.network.wire.ids import Height
from tallystick.network.wire.membership import EpochMembers

RANGE_BYTES_MAX: Final = 64 * 1024 * 1024
"""Maximum accepted size of a range. Blocks that a node fetched during catch-up share one
certificate and must be served together: up to 64 blocks or 4 MB of transactions.
"""


class RangeBlock(Struct, array_like=True, frozen=True, forbid_unknown_fields=True):
    """One final block in a block range."""

    header: Header
    result: Result
    bodies: tuple[bytes, ...]
    """All of the block's raw transactions."""
    outcomes: tuple[bytes, ...]
    findings: tuple[bytes, ...]
    """For each transaction, the encoded `ShownFindings` that its outcome commits to, or empty
    bytes. The tuple is empty if no rule ran, below protocol level 2, or if the node no longer has
    the findings.
    """


class BlockRange(Struct, array_like=True, frozen=True, forbid_unknown_fields=True):
    """Consecutive final blocks of one epoch, in ascending order."""

    version: Literal[1]
    blocks: Annotated[tuple[RangeBlock, ...], Meta(min_length=1)]
    certificate: Certificate
    """The quorum certificate of the last block."""
    peaks: Annotated[bytes, Meta(max_length=32 * 64)]
    """The `merkle.Log.peaks` of the block hashes below the first block. Empty for a single block,
    which needs no history proof.
    """
    opens: EpochMembers | None
    """The next validator set, if the last block closes its epoch."""


BLOCK_RUN: Final = Codec(BlockRange, bytes_max=RANGE_BYTES_MAX)
EXPORT_HEADER: Final = Layout(">QQI")
"""Precedes each compressed range in a block export: its first height, last height and length."""


class BlockRangeResponse(Struct, array_like=True, frozen=True, forbid_unknown_fields=True):
    """A node's response to a request for a block range."""

    height: Annotated[Height, Meta(ge=0, le=2**63 - 1)]
    """Height of the node's last final block. This is unverified, and nothing depends on it."""
    run: Raw
    """An encoded `BlockRange`, or nil if the requested block does not exist yet."""
