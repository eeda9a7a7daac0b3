"""Reads blocks from local folders and then from a running node. Nothing here is verified."""

import time
from collections.abc import Iterator
from dataclasses import dataclass
from itertools import islice
from typing import Final

import msgspec

from tallystick.common.address import HostPort
from tallystick.common.errors import OperationalError
from tallystick.network.proofs.block_range import BLOCK_RUN, BlockRange, BlockRangeResponse
from tallystick.network.wire.errors import Refused
from tallystick.network.wire.genesis import chain_of, genesis_hash
from tallystick.network.wire.reason_codes import RejectReason
from tallystick.node.core.ledger.block_record import BlockRecord
from tallystick.node.maintenance.node_client import NodeClient, NodeRefusal
from tallystick.node.maintenance.replay.history import History
from tallystick.node.maintenance.replay.problems import Problem, ProblemKind, ReplayError

RETRY_DELAYS_S: Final = (0.5, 1.0, 2.0, 4.0, 8.0)
"""The pauses before repeating a request that a busy node refused."""
_BUSY_REASONS: Final = (RejectReason.QUOTA_SPENT, RejectReason.OVERLOADED)
_MSGPACK_NIL: Final = b"\xc0"


@dataclass(slots=True)
class ChainedBlockSource:
    """A `BlockSource` with the blocks of `history`, followed by the later blocks of `node`."""

    history: History
    node: NodeClient | None = None
    _node_height: int = 0

    @property
    def height(self) -> int:
        return max(self.history.height, self._node_height)

    def blocks(self, first: int) -> Iterator[tuple[str, BlockRecord]]:
        """Yield each block with its source: first the stored blocks, then the node's."""
        stored_count = max(0, self.history.height + 1 - first)
        for block in islice(self.history.blocks(first), stored_count):
            yield block.source, block.record
        height = first + stored_count
        while self.node is not None:
            block_range = self._fetch_blocks(self.node, height)
            if block_range is None:
                break
            for node_block in block_range.blocks:
                record = BlockRecord(
                    node_block.header,
                    node_block.result,
                    block_range.certificate,
                    node_block.bodies,
                    node_block.outcomes,
                )
                yield _describe_node(self.node), record
            height += len(block_range.blocks)

    def _fetch_blocks(self, node: NodeClient, first_height: int) -> BlockRange | None:
        """Return the node's next range of blocks, or None after its last block."""
        try:
            body = _read_blocks_with_retry(node, first_height)
            response = msgspec.msgpack.decode(body, type=BlockRangeResponse)
            encoded_range = bytes(response.run)
            block_range = None if encoded_range == _MSGPACK_NIL else BLOCK_RUN.decode(encoded_range)
        except (msgspec.DecodeError, Refused):
            message = f"the response for block {first_height} is malformed"
            raise ReplayError(
                Problem(ProblemKind.BAD_BLOCK, first_height, message, _describe_node(node))
            ) from None
        self._node_height = response.height
        chain = chain_of(genesis_hash(self.history.genesis))
        if block_range is not None and block_range.blocks[0].header.chain != chain:
            raise OperationalError(
                f"{_describe_node(node)} belongs to a different network than the genesis file. "
                "Use the genesis file of its network"
            )
        return block_range


def _describe_node(node: NodeClient) -> str:
    return f"the node at {HostPort(node.host, node.port)}"


def _read_blocks_with_retry(node: NodeClient, height: int) -> bytes:
    """Request the blocks from `height` on, retrying while the node is busy."""
    delays = iter(RETRY_DELAYS_S)
    while True:
        try:
            return node.read(f"/v1/blocks?from={height}")
        except NodeRefusal as error:
            if error.reason is RejectReason.BELOW_SNAPSHOT:
                message = (
                    f"block {height} is no longer stored: add the archive or a backup that has it"
                )
                raise ReplayError(
                    Problem(ProblemKind.MISSING_BLOCKS, height, message, _describe_node(node))
                ) from None
            delay_s = next(delays, None)
            if error.reason not in _BUSY_REASONS or delay_s is None:
                raise
            time.sleep(delay_s)
