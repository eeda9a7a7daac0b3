"""Lets work that takes milliseconds of the loop's time run one piece at a time, with pauses, because settling comes
first.

The trees of the newest blocks are in memory. Those of an older block are built again for its receipt, which takes up
to ten milliseconds, and one request may ask for the receipts of two thousand blocks. Decided here: how much of the
loop's time all such work gets. Not here: what is in memory (`node.core.sync.ledger_reader`).
"""

import asyncio
import time
from collections.abc import AsyncIterator, Callable, Sequence
from contextlib import asynccontextmanager
from typing import Final, TypeVar

from msgspec.structs import replace

from tallystick.network.proofs.receipts import BUNDLE, Bundle2, Receipt
from tallystick.node.api.ports import Ledger

T = TypeVar("T")

REST: Final = 2
"""The pause after a piece, as a multiple of the time that it took: such work gets a third of the loop's time at
most."""


class Turns:
    """The queue for such work in one app."""

    def __init__(self) -> None:
        self._taken = asyncio.Lock()
        self._free_s = 0.0

    @asynccontextmanager
    async def turn(self) -> AsyncIterator[None]:
        """Wait for a turn, and hold it while the context is open, for one piece of work. First come, first served,
        so a request with many pieces does not block others."""
        async with self._taken:
            # Even without a wait: the loop gets a chance to do the node's work in between.
            await asyncio.sleep(max(0.0, self._free_s - time.monotonic()))
            began_s = time.monotonic()
            try:
                yield
            finally:
                ended_s = time.monotonic()
                self._free_s = ended_s + REST * (ended_s - began_s)

    async def receipt(self, reader: Ledger, height: int, index: int) -> Receipt:
        """Return `Ledger.receipt` when its turn comes."""
        return await self._of_block(reader, height, lambda: reader.receipt(height, index))

    async def bundle(
        self, reader: Ledger, height: int, indexes: Sequence[int], for_customer: bool = False
    ) -> bytes:
        """Return `Ledger.bundle` when its turn comes; for a customer without what the rules saw."""
        found = await self._of_block(reader, height, lambda: reader.bundle(height, indexes))
        if for_customer and isinstance(bundle := BUNDLE.decode_own(found), Bundle2):
            items = tuple(replace(each, findings=None) for each in bundle.items)
            return BUNDLE.encode(replace(bundle, items=items))
        return found

    async def _of_block(self, reader: Ledger, height: int, make: Callable[[], T]) -> T:
        if reader.at_hand(height):
            return make()
        async with self.turn():
            return make()
