"""A write buffer over the database that collects the current step's changes and makes them visible
to reads.
"""

from collections.abc import Set as AbstractSet

from tallystick.node.core.ports import Pairs, Store


class WriteBuffer:
    """Database rows overlaid with unwritten changes. The caller collects the changes with `drain`
    when it persists a step.
    """

    __slots__ = ("store", "unsaved")

    def __init__(self, store: Store) -> None:
        self.store = store
        self.unsaved: Pairs = {}
        """Changed rows that the next write batch must include."""

    def get(self, key: bytes) -> bytes | None:
        """Return the value of a row, or None if it does not exist or the current step deletes
        it.
        """
        return self.unsaved[key] if key in self.unsaved else self.store.get(key)

    def get_many(self, keys: set[bytes]) -> dict[bytes, bytes]:
        """Prefetch rows from the database with one best-effort bulk read. A key that is missing
        from the result may still exist.

        All keys must be in one table. See `Store.get_many`.
        """
        return self.store.get_many(keys.difference(self.unsaved))

    def find_missing_keys(self, keys: AbstractSet[bytes]) -> set[bytes]:
        """Return the given keys that definitely do not exist, either in the database or in the
        write buffer.

        All keys must be in one table. See `Store.find_missing_keys`.
        """
        return self.store.find_missing_keys(keys).difference(self.unsaved)

    def drain(self) -> Pairs:
        """Return the buffered changes and clear the buffer."""
        pairs, self.unsaved = self.unsaved, {}
        return pairs
