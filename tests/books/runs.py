"""Builds a node's block range responses directly from a ledger."""

from collections.abc import Iterator
from typing import Protocol

import msgspec

from tallystick.network.proofs.block_range import GivenRun
from tallystick.node.core.ledger.ledger import Ledger
from tallystick.node.core.sync.block_ranges import run_from


class HasLedger(Protocol):
    """An object with a ledger, such as a `Town` or a replica."""

    @property
    def ledger(self) -> Ledger: ...


def given(town: HasLedger, first: int) -> GivenRun:
    """Return a node's response for the block range that starts at `first`."""
    return msgspec.msgpack.decode(run_from(town.ledger, first), type=GivenRun)


def runs_of(town: HasLedger, first: int = 1) -> Iterator[bytes]:
    """Yield every encoded block range, starting at `first`."""
    while first <= town.ledger.height:
        data = bytes(given(town, first).run)
        yield data
        first += len(msgspec.msgpack.decode(data)[1])
