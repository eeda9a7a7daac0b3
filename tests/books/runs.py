"""What nodes answer about a ledger, without a node."""

from collections.abc import Iterator
from typing import Protocol

import msgspec

from tallystick.network.proofs.block_range import GivenRun
from tallystick.node.core.ledger.ledger import Ledger
from tallystick.node.core.sync.block_ranges import run_from


class HasLedger(Protocol):
    """A `Town`, or a replica."""

    @property
    def ledger(self) -> Ledger: ...


def given(town: HasLedger, first: int) -> GivenRun:
    """A node's answer about the blocks from `first` on."""
    return msgspec.msgpack.decode(run_from(town.ledger, first), type=GivenRun)


def runs_of(town: HasLedger, first: int = 1) -> Iterator[bytes]:
    """Every run from `first` on, encoded."""
    while first <= town.ledger.height:
        data = bytes(given(town, first).run)
        yield data
        first += len(msgspec.msgpack.decode(data)[1])
