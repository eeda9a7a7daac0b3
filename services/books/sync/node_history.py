"""Fetches blocks again from the nodes, for a gap or for work that a shard lacks data for."""

import asyncio
from collections.abc import AsyncIterator, Callable, Sequence
from contextlib import asynccontextmanager
from typing import Final

from tallystick.common.errors import OperationalError
from tallystick.network.proofs.feed_pages import PAGE_BLOCKS_MAX
from tallystick.network.proofs.receipts import EpochStep
from tallystick.network.proofs.verification_result import require_proof
from tallystick.network.wire.errors import Refused
from tallystick.network.wire.genesis import Genesis
from tallystick.services.books.sync.block_verifier import BlockRangeVerifier, MissingFindings
from tallystick.services.books.sync.node_client import (
    NodeConnections,
    NodeRequestError,
    load_network_file,
)
from tallystick.services.books.sync.node_selection import NodeSelector
from tallystick.services.books.sync.range_source import FullBlockSource, RangeSource
from tallystick.services.database.blocks.certified_block import VerifiedRange
from tallystick.services.runtime.books_config import BooksConfig

FETCH_S: Final = 120.0
"""Time after which a range that no node has delivered counts as unavailable."""
WAIT_MS: Final = 1_000
"""How long a lagging node may wait for the requested block."""


class NodeHistory:
    """Reads consecutive verified block ranges."""

    def __init__(
        self, genesis: Genesis, nodes: NodeSelector, source: RangeSource | None = None
    ) -> None:
        self._genesis, self._nodes, self.source = genesis, nodes, source or FullBlockSource()

    async def iter_ranges(
        self, height: int, block_hash: bytes, steps: Sequence[EpochStep] = ()
    ) -> AsyncIterator[VerifiedRange]:
        """Yield the ranges that follow a verified block, without end.

        `steps` are the validator set changes up to that block.

        Raises:
            OperationalError: The nodes have pruned the next block, or do not respond.
        """
        verifier = BlockRangeVerifier(self._genesis, height, block_hash, steps)
        while True:
            yield await self._fetch_range(verifier.height + 1, lambda _: verifier)

    async def fetch_ranges(
        self, first: int, last: int, steps: Sequence[EpochStep]
    ) -> list[VerifiedRange]:
        """Return consecutive ranges that cover blocks `first` to `last`, whose parent is unknown.

        Only their certificates are verified. `steps` are all validator set changes. Raises as
        `iter_ranges` does.
        """

        def start_verifier(data: bytes) -> BlockRangeVerifier:
            blocks = self.source.decode_range(data).blocks
            header = blocks[0].header
            is_requested = 0 <= first - header.height < min(len(blocks), PAGE_BLOCKS_MAX)
            require_proof(is_requested, f"the range does not contain block {first}")
            earlier = [step for step in steps if step.header.height < header.height]
            return BlockRangeVerifier(self._genesis, header.height - 1, header.parent_link, earlier)

        ranges = [await self._fetch_range(first, start_verifier)]
        block = ranges[0].blocks[-1]
        earlier_steps = [step for step in steps if step.header.height <= block.header.height]
        later_ranges = self.iter_ranges(block.header.height, block.link, earlier_steps)
        while ranges[-1].blocks[-1].header.height < last:
            ranges.append(await anext(later_ranges))
        return ranges

    async def _fetch_range(
        self, height: int, get_verifier: Callable[[bytes], BlockRangeVerifier]
    ) -> VerifiedRange:
        try:
            async with asyncio.timeout(FETCH_S):
                return await self._fetch_until_valid(height, get_verifier)
        except TimeoutError:
            raise OperationalError(
                f"no node delivered block {height} within {FETCH_S:.0f} s; check that the nodes "
                "are reachable and that `token` is valid"
            ) from None

    async def _fetch_until_valid(
        self, height: int, get_verifier: Callable[[bytes], BlockRangeVerifier]
    ) -> VerifiedRange:
        while True:
            response = await self._nodes.fetch_blocks(height, WAIT_MS)
            try:
                if (data := response.encoded_range) is not None:
                    node = response.sender.name
                    return await self.source.verify_range(get_verifier(data), data, node)
            except NodeRequestError as error:
                self._nodes.report_unconfirmed(response.sender, str(error))
            except MissingFindings as error:
                self._nodes.report_incomplete(response.sender, str(error))
            except Refused as error:
                self._nodes.report_invalid(response.sender, error.detail)


@asynccontextmanager
async def open_history(config: BooksConfig) -> AsyncIterator[NodeHistory]:
    """Connect to the nodes that the configuration follows. Raises `OperationalError` for a feed."""
    if config.source == "feed":
        raise OperationalError(
            "this needs whole blocks, but the books service follows one bank's feed. To index "
            "another bank, configure a new, empty database"
        )
    network = load_network_file(config)
    connections = NodeConnections(config, network)
    try:
        yield NodeHistory(network.genesis, NodeSelector(connections.nodes))
    finally:
        await connections.close()
