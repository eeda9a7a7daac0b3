"""Caches the transaction digests of stored blocks. Certified blocks never change."""

from collections import OrderedDict
from threading import Lock
from typing import Final

from sqlalchemy import Connection

from tallystick.network.proofs.receipts import OUTCOME
from tallystick.services.books.block_store.block_ranges import load_stored
from tallystick.services.books.cursor import Place

DIGESTS_MAX: Final = 200_000
"""Maximum number of cached digests, about 20 MB."""


class DigestCache:
    """A thread-safe cache of one network's transaction digests, by block."""

    def __init__(self) -> None:
        self._blocks: OrderedDict[int, tuple[bytes, ...]] = OrderedDict()
        self._count = 0
        self._lock = Lock()

    def at(self, connection: Connection, place: Place) -> bytes:
        """Return the EIP-712 digest of the transaction at a position."""
        known = self._blocks.get(place.height)
        if known is None:
            known = self._read(connection, place.height)
        return known[place.index]

    def _read(self, connection: Connection, height: int) -> tuple[bytes, ...]:
        """Load and cache the digests of the stored range that contains a block, and return that
        block's.
        """
        found = {
            block.header.height: tuple(
                OUTCOME.decode_own(each).digest if each else b"" for each in block.outcomes
            )
            for block in load_stored(connection, height).run.blocks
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
