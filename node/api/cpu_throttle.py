"""Serializes and throttles CPU-heavy API work, so that it does not delay settlement on the event
loop.

The Merkle trees of recent blocks are cached (`node.core.sync.ledger_reader`). A receipt from an
older block requires rebuilding its trees, which takes up to 10 ms, and one request can ask for
receipts from 2,000 blocks.
"""

import asyncio
import time
from collections.abc import AsyncIterator, Sequence
from contextlib import asynccontextmanager
from typing import Final
from weakref import WeakValueDictionary

from msgspec.structs import replace

from tallystick.network.proofs.receipts import BUNDLE, Bundle2, Receipt
from tallystick.node.api.ports import Ledger

PAUSE_FACTOR: Final = 2
"""Pause after each task, as a multiple of its duration. This limits such work to a third of the
event loop's time.
"""


class CpuThrottle:
    """A queue that runs one application's CPU-heavy tasks one at a time, with pauses between
    them.
    """

    def __init__(self) -> None:
        self._lock = asyncio.Lock()
        self._available_at_s = 0.0
        self._bank_locks = WeakValueDictionary[int, asyncio.Lock]()

    @asynccontextmanager
    async def acquire(self) -> AsyncIterator[None]:
        """Wait for the right to run one CPU-heavy task and hold it for the duration of the context.
        The queue is FIFO, so a request with many tasks does not starve others.
        """
        async with self._lock:
            # Always yield, so that the event loop can do the node's work between tasks.
            await asyncio.sleep(max(0.0, self._available_at_s - time.monotonic()))
            started_s = time.monotonic()
            try:
                yield
            finally:
                ended_s = time.monotonic()
                self._available_at_s = ended_s + PAUSE_FACTOR * (ended_s - started_s)

    @asynccontextmanager
    async def acquire_for_bank(self, bank: int) -> AsyncIterator[None]:
        """Like `acquire`, but all of a bank's requests share one place in the queue."""
        async with self._bank_locks.setdefault(bank, asyncio.Lock()), self.acquire():
            yield

    async def read_receipt(self, reader: Ledger, height: int, index: int) -> Receipt:
        """Return the receipt at `height` and `index`, throttled unless the block is cached."""
        if reader.is_block_cached(height):
            return reader.receipt(height, index)
        async with self.acquire():
            return reader.receipt(height, index)

    async def read_receipt_bundle(
        self, reader: Ledger, height: int, indexes: Sequence[int], for_customer: bool = False
    ) -> bytes:
        """Return the encoded receipts of several transactions in one block. The work is throttled
        unless the block is cached.

        If `for_customer` is True, the AML findings are removed.
        """
        if reader.is_block_cached(height):
            encoded_bundle = reader.build_bundle(height, indexes)
        else:
            async with self.acquire():
                encoded_bundle = reader.build_bundle(height, indexes)
        if not for_customer:
            return encoded_bundle
        bundle = BUNDLE.decode_trusted(encoded_bundle)
        if isinstance(bundle, Bundle2):
            items = tuple(replace(item, findings=None) for item in bundle.items)
            return BUNDLE.encode(replace(bundle, items=items))
        return encoded_bundle
