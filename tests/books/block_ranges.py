"""Builds a node's block range responses directly from a ledger."""

from collections.abc import Iterator
from typing import Protocol

import msgspec

from tallystick.network.proofs.block_range import BlockRangeResponse
from tallystick.node.core.ledger.ledger import Ledger
from tallystick.node.core.sync.block_ranges import run_from


class HasLedger(Protocol):
    """An object with a ledger, such as a replica."""

    @property
    def ledger(self) -> Ledger: ...


def build_range_response(source: HasLedger, first_height: int) -> BlockRangeResponse:
    """Return a node's response for the block range that starts at `first_height`."""
    return msgspec.msgpack.decode(run_from(source.ledger, first_height), type=BlockRangeResponse)


def iter_encoded_ranges(source: HasLedger, first: int = 1) -> Iterator[bytes]:
    """Yield every encoded block range, starting at `first`."""
    while first <= source.ledger.height:
        data = bytes(build_range_response(source, first).run)
        yield data
        first += len(msgspec.msgpack.decode(data)[1])
