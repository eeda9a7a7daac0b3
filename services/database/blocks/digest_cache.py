"""Caches the transaction digests of stored blocks. Certified blocks never change."""

from collections import OrderedDict
from threading import Lock
from typing import Final

from sqlalchemy import Connection

from tallystick.network.proofs.receipts import OUTCOME
from tallystick.services.database.blocks.block_ranges import load_stored_range
from tallystick.services.database.cursor import LedgerPosition

DIGESTS_MAX: Final = 200_000
"""Maximum number of cached digests, about 20 MB."""


class DigestCache:
    """A thread-safe cache of one network's transaction digests, by block."""

    def __init__(self) -> None:
        self._blocks: OrderedDict[int, tuple[bytes, ...]] = OrderedDict()
        self._count = 0
        self._lock = Lock()

    def get_digest(self, connection: Connection, place: LedgerPosition) -> bytes:
        """Return the EIP-712 digest of the transaction at a position."""
        digests = self._blocks.get(place.height)
        if digests is None:
            digests = self._load_digests(connection, place.height)
        return digests[place.index]

    def _load_digests(self, connection: Connection, height: int) -> tuple[bytes, ...]:
        """Load and cache the digests of the stored range that contains a block, and return that
        block's.
        """
        digests_by_height = {
            block.header.height: tuple(
                OUTCOME.decode_trusted(outcome).digest if outcome else b""
                for outcome in block.outcomes
            )
            for block in load_stored_range(connection, height).run.blocks
            if any(block.outcomes) or block.header.height == height
        }
        with self._lock:
            for block_height, digests in digests_by_height.items():
                if block_height not in self._blocks:
                    self._blocks[block_height] = digests
                    self._count += len(digests)
            while self._count > DIGESTS_MAX and len(self._blocks) > len(digests_by_height):
                _, evicted_digests = self._blocks.popitem(last=False)
                self._count -= len(evicted_digests)
        return digests_by_height[height]
