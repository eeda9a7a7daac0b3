"""A dictionary with a maximum number of entries, for in-memory caches."""

from collections import OrderedDict
from typing import TypeVar

K = TypeVar("K")
V = TypeVar("V")


class BoundedCache(OrderedDict[K, V]):
    """A dictionary that evicts its oldest entry when `put` exceeds `limit` entries.

    Reads are plain dictionary reads and do not change the order, so eviction is first in, first
    out. For least-recently-used eviction, store with `refresh=True` on each use. Assigning with
    `cache[key] = value` bypasses the limit. The cache is not thread-safe.
    """

    def __init__(self, *, limit: int) -> None:
        super().__init__()
        self._limit = limit

    def put(self, key: K, value: V, *, refresh: bool = False) -> V:
        """Store and return `value`. With `refresh`, an existing key becomes the newest."""
        self[key] = value
        if refresh:
            self.move_to_end(key)
        if len(self) > self._limit:
            self.popitem(last=False)
        return value

    def get_or_put(self, key: K, default: V) -> V:
        """Return the value for `key`, storing `default` if it has none, and make it the newest."""
        return self.put(key, self.get(key, default), refresh=True)
