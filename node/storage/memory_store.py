"""In-memory store and double-sign guard record for simulators and tests.

The store distinguishes staged from durable data. `write` makes batches durable atomically, and
`discard_unsynced` simulates a crash.
"""

from bisect import bisect_left
from collections.abc import Iterator, Mapping, Sequence
from collections.abc import Set as AbstractSet
from itertools import takewhile

from tallystick.node.storage.write_overlay import (
    Pairs,
    StagingStore,
    flatten_batches,
    merge_staged_rows,
)

_UNKNOWN = object()


class MemoryStore(StagingStore):
    """In-memory implementation of `node.core.ports.Store` and the disk writer's `DurableStore`."""

    def __init__(self, durable: Mapping[bytes, bytes] | None = None) -> None:
        """Create a store, optionally with the `durable` rows from an earlier `snapshot`."""
        self._durable: dict[bytes, bytes] = dict(durable or {})
        self._sorted: list[bytes] | None = None
        """Cached sorted list of the durable keys, or None if it is stale."""
        super().__init__()

    def get(self, key: bytes) -> bytes | None:
        value = self._overlay.find(key, _UNKNOWN)
        if value is _UNKNOWN:
            return self._durable.get(key)
        return value  # type: ignore[return-value]  # the overlay holds bytes or None

    def find_missing_keys(self, keys: AbstractSet[bytes]) -> set[bytes]:
        return self._overlay.filter_unstaged(set(keys).difference(self._durable))

    def get_many(self, keys: set[bytes]) -> dict[bytes, bytes]:
        return {key: row for key in keys if (row := self.get(key)) is not None}

    def scan(self, prefix: bytes) -> Iterator[tuple[bytes, bytes]]:
        if self._sorted is None:
            self._sorted = sorted(self._durable)
        candidates = self._sorted[bisect_left(self._sorted, prefix) :]
        keys = takewhile(lambda key: key.startswith(prefix), candidates)
        durable_rows = [(key, self._durable[key]) for key in keys]
        return merge_staged_rows(durable_rows, self._overlay.get_by_prefix(prefix))

    def write(self, batches: Sequence[Pairs]) -> None:
        """Make these batches durable in one atomic step."""
        for key, value in flatten_batches(batches).items():
            if (value is None) == (key in self._durable):
                self._sorted = None
            if value is None:
                self._durable.pop(key, None)
            else:
                self._durable[key] = value

    def discard_unsynced(self) -> None:
        """Simulate a crash by discarding everything that was staged but not written."""
        self._overlay.clear()

    def snapshot(self) -> dict[bytes, bytes]:
        """Return a copy of the durable rows."""
        return dict(self._durable)

    def close(self) -> None:
        """Do nothing: there is no file to close."""


class MemoryGuard:
    """Implements `node.core.ports.GuardRecord` in memory."""

    def __init__(self, record: bytes | None = None) -> None:
        self._record = record

    def read(self) -> bytes | None:
        return self._record

    def write(self, record: bytes) -> None:
        self._record = record

    def sync(self) -> None:
        """Do nothing, because tests treat memory as durable."""
