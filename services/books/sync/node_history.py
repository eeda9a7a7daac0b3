"""Fetches blocks again from the nodes, for work that needs more than a shard has stored."""

import asyncio
from collections.abc import AsyncIterator, Sequence
from contextlib import asynccontextmanager
from typing import Final

from tallystick.network.proofs.receipts import EpochStep
from tallystick.network.wire.errors import OperationalError, Refused
from tallystick.network.wire.genesis import Genesis
from tallystick.services.books.config import BooksConfig
from tallystick.services.books.index.certified_block import VerifiedRange
from tallystick.services.books.sync.block_verifier import BlockRangeVerifier, MissingFindings
from tallystick.services.books.sync.node_client import (
    NodeConnections,
    NodeRequestError,
    load_network_file,
)
from tallystick.services.books.sync.node_selection import NodeSelector
from tallystick.services.books.sync.range_source import FullBlockSource, RangeSource

FETCH_S: Final = 120.0
"""Time after which a range that no node has delivered counts as unavailable."""
WAIT_MS: Final = 1_000
"""How long a lagging node may wait for the requested block."""


class NodeHistory:
    """Reads consecutive verified block ranges."""

    def __init__(
        self, genesis: Genesis, nodes: NodeSelector, source: RangeSource | None = None
    ) -> None:
        self._genesis, self._nodes, self._source = genesis, nodes, source or FullBlockSource()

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
            try:
                async with asyncio.timeout(FETCH_S):
                    block_range = await self._fetch_next_range(verifier)
            except TimeoutError:
                raise OperationalError(
                    f"no node delivered block {verifier.height + 1} within {FETCH_S:.0f} s; check "
                    "that the nodes are reachable and that `token` is valid"
                ) from None
            yield block_range

    async def _fetch_next_range(self, verifier: BlockRangeVerifier) -> VerifiedRange:
        while True:
            response = await self._nodes.fetch_blocks(verifier.height + 1, WAIT_MS)
            try:
                if response.encoded_range is not None:
                    return await self._source.verify_range(
                        verifier, response.encoded_range, response.sender.name
                    )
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
