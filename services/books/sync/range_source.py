"""What the follower does differently for whole blocks and for a bank's feed (`feed_source`)."""

import asyncio
from collections.abc import Sequence
from typing import Final, Protocol

from sqlalchemy import Connection

from tallystick.common.errors import OperationalError
from tallystick.network.proofs.block_range import BLOCK_RUN, BlockRange
from tallystick.services.books.sync.block_verifier import BlockRangeVerifier, MissingFindings
from tallystick.services.database.blocks.block_ranges import is_following_feed
from tallystick.services.database.blocks.certified_block import VerifiedRange
from tallystick.services.sql.connections import Database

RANGES_WITHOUT_FINDINGS: Final = 32
"""Ranges that are accepted without findings once no node had them. Each search takes a second."""


class RangeSource(Protocol):
    """Verifies and completes the block ranges that nodes serve in one format."""

    @property
    def poll_interval_s(self) -> float:
        """The minimum time between two requests once the follower has caught up."""
        ...

    @property
    def rotates_nodes(self) -> bool:
        """Whether the nodes take turns until the follower has caught up. Another organization's
        node could otherwise hold it back by serving true blocks slowly.
        """
        ...

    async def prepare(self, database: Database) -> None:
        """Make the database ready for the block after its last one, or raise `OperationalError`."""
        ...

    async def verify_range(
        self, verifier: BlockRangeVerifier, data: bytes, node: str
    ) -> VerifiedRange:
        """Verify what the named node served, and advance `verifier` to its end.

        Raises `Refused` if the node is faulty, and `NodeRequestError` or `MissingFindings` if the
        range must be requested again.
        """
        ...

    def decode_range(self, data: bytes) -> BlockRange:
        """Decode an unverified range, or raise `Refused`."""
        ...

    def store_supplementary_data(
        self, connection: Connection, ranges: Sequence[VerifiedRange]
    ) -> None:
        """Store what these ranges carry besides their blocks."""
        ...


class FullBlockSource:
    """The `RangeSource` for whole blocks, which prove their own completeness.

    Only the AML findings can be left out. A range without them is accepted when a node serves it a
    second time, by when every other available node has had its turn.
    """

    poll_interval_s = 0.0
    rotates_nodes = False

    def __init__(self) -> None:
        self._nodes_without_findings: set[str] = set()
        """The nodes that served the next range without findings."""
        self._unchecked_ranges = 0

    async def prepare(self, database: Database) -> None:
        if await database.write(is_following_feed):
            raise OperationalError(
                'this database was filled from a feed. Set source = "feed", or configure a new, '
                "empty database"
            )

    async def verify_range(
        self, verifier: BlockRangeVerifier, data: bytes, node: str
    ) -> VerifiedRange:
        is_last_resort = node in self._nodes_without_findings
        needs_findings = not is_last_resort and not self._unchecked_ranges
        try:
            block_range = await asyncio.to_thread(
                verifier.verify_next_range, data, needs_findings=needs_findings
            )
        except MissingFindings:
            self._nodes_without_findings.add(node)
            raise
        self._nodes_without_findings.clear()
        self._unchecked_ranges = (
            RANGES_WITHOUT_FINDINGS if is_last_resort else max(0, self._unchecked_ranges - 1)
        )
        return block_range

    def decode_range(self, data: bytes) -> BlockRange:
        return BLOCK_RUN.decode(data)

    def store_supplementary_data(
        self, connection: Connection, ranges: Sequence[VerifiedRange]
    ) -> None:
        """Do nothing, because `IncomingCollector` fetches the findings on incoming payments."""
