"""The digests of whole blocks, read from the records once and then remembered: a certified block never changes."""

from collections import OrderedDict
from threading import Lock
from typing import Final

from sqlalchemy import Connection

from tallystick.network.proofs.receipts import OUTCOME
from tallystick.services.books.block_store.block_ranges import record_run
from tallystick.services.books.cursor import Place

DIGESTS_MAX: Final = 200_000
"""Kept in memory: 20 MB."""


class Digests:
    """For one network, and for all threads that read it."""

    def __init__(self) -> None:
        self._blocks: OrderedDict[int, tuple[bytes, ...]] = OrderedDict()
        self._count = 0
        self._lock = Lock()

    def at(self, connection: Connection, place: Place) -> bytes:
        """The EIP-712 digest of the transaction at a place."""
        known = self._blocks.get(place.height)
        if known is None:
            known = self._read(connection, place.height)
        return known[place.index]

    def _read(self, connection: Connection, height: int) -> tuple[bytes, ...]:
        """A block's, and with them those of the blocks that were kept together with it."""
        found = {
            block.header.height: tuple(OUTCOME.decode_own(each).digest for each in block.outcomes)
            for block in record_run(connection, height).blocks
        }
        with self._lock:
            for each, digests in found.items():
                if each not in self._blocks:
                    self._blocks[each] = digests
                    self._count += len(digests)
            while self._count > DIGESTS_MAX and len(self._blocks) > len(found):
                _, oldest = self._blocks.popitem(last=False)
                self._count -= len(oldest)
        return found[height]
