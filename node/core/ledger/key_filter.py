"""A small in-memory filter that proves that a state record does not exist.

From protocol level 4, every payment looks up the controls records of both accounts, and most
accounts have none. Each database miss would cost a tenth of a signature check.
"""

from typing import Final
from zlib import crc32

BITS: Final = 2**22
"""Size of the filter, 512 kB. With 100,000 keys, 2% of the absent keys pass it."""


class KeyFilter:
    """A Bloom filter with one hash function. It never misses a key that was added. Keys cannot be
    removed, so a deleted record costs a lookup in the state map until the next start.
    """

    __slots__ = ("_bits",)

    def __init__(self) -> None:
        self._bits = bytearray(BITS // 8)

    def add(self, key: bytes) -> None:
        bit = crc32(key) % BITS
        self._bits[bit >> 3] |= 1 << (bit & 7)

    def may_contain(self, key: bytes) -> bool:
        """Return False only if `key` was never added."""
        bit = crc32(key) % BITS
        return bool(self._bits[bit >> 3] >> (bit & 7) & 1)
