"""A mapping whose copies share most of their entries."""

from collections import ChainMap
from typing import Final, Self, TypeVar

K = TypeVar("K")
V = TypeVar("V")

RECENT_MAX: Final = 1_000
"""Number of changed entries beyond which a copy merges them into the shared ones."""


class LayeredMap(ChainMap[K, V]):
    """Copies only its recent changes. Entries can be added and replaced, but not deleted."""

    def __copy__(self) -> Self:
        if len(self.maps[0]) <= RECENT_MAX:
            return self.copy()
        merged: dict[K, V] = {}
        for layer in reversed(self.maps):
            merged.update(layer)
        return type(self)({}, merged)
