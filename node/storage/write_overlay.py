"""Staged writes that are not yet durable, kept as layers on top of a sorted store.

LevelDB returns the old value while a batch is in flight, so reads check these layers first, newest
to oldest. A layer is dropped only when it and all earlier layers are durable, so an old value never
shadows a newer one.

This module has no files or threads. Reads, `stage` and `release` run on the event loop thread, and
the store's `write` runs on the writer thread.
"""

from collections.abc import Iterable, Iterator, Mapping, Sequence
from typing import Final

from tallystick.network.wire.errors import invariant

Pairs = Mapping[bytes, bytes | None]
"""Rows to write, by key; None deletes the row."""

_ABSENT: Final = object()


class Overlay:
    """A stack of staged write batches, each identified by a sequence number called its mark."""

    __slots__ = ("_layers", "_mark", "_newest_first")

    def __init__(self) -> None:
        self._mark = 0
        self._layers: list[tuple[int, Pairs]] = []
        self._newest_first: tuple[Pairs, ...] = ()

    def stage(self, pairs: Pairs) -> None:
        """Add a layer of staged writes. The caller must not modify the mapping afterwards."""
        self._mark += 1
        if pairs:
            self._layers.append((self._mark, pairs))
            self._newest_first = (pairs, *self._newest_first)

    @property
    def mark(self) -> int:
        """The sequence number of the newest buffered write batch. Pass it to `release` once that
        batch is on disk.
        """
        return self._mark

    def release(self, mark: int) -> None:
        """Drop the buffered write batches up to sequence number `mark`, which are now on disk."""
        invariant(
            mark <= self._mark,
            "released a mark that was never staged",
            mark=mark,
            newest=self._mark,
        )
        keep = [layer for layer in self._layers if layer[0] > mark]
        if len(keep) != len(self._layers):
            self._layers = keep
            self._newest_first = tuple(pairs for _, pairs in reversed(keep))

    @property
    def depth(self) -> int:
        """Number of layers that are not yet durable."""
        return len(self._layers)

    def clear(self) -> None:
        """Discard all layers, as a crash would."""
        self._layers.clear()
        self._newest_first = ()

    def find(self, key: bytes, default: object) -> object:
        """Return the newest staged value (None if deleted), or `default` if no layer has the
        key.
        """
        for pairs in self._newest_first:
            value = pairs.get(key, _ABSENT)
            if value is not _ABSENT:
                return value
        return default

    def without(self, keys: set[bytes]) -> set[bytes]:
        """Return the keys that do not appear in any staged layer."""
        return keys.difference(*self._newest_first)

    def under(self, prefix: bytes) -> dict[bytes, bytes | None]:
        """Return a copy of all staged pairs whose keys begin with `prefix`, with their newest
        values.
        """
        found: dict[bytes, bytes | None] = {}
        for _, pairs in self._layers:
            found.update((key, value) for key, value in pairs.items() if key.startswith(prefix))
        return found


def merged(
    below: Iterable[tuple[bytes, bytes]], above: Mapping[bytes, bytes | None]
) -> Iterator[tuple[bytes, bytes]]:
    """Yield sorted key-value pairs with pending changes applied, in ascending key order.

    `above` holds the changes to `below`. A value of None deletes the key.
    """
    staged = iter(sorted(above.items()))
    waiting = next(staged, None)
    for key, value in below:
        while waiting is not None and waiting[0] < key:
            if waiting[1] is not None:
                yield waiting[0], waiting[1]
            waiting = next(staged, None)
        if waiting is not None and waiting[0] == key:
            if waiting[1] is not None:
                yield key, waiting[1]
            waiting = next(staged, None)
        else:
            yield key, value
    while waiting is not None:
        if waiting[1] is not None:
            yield waiting[0], waiting[1]
        waiting = next(staged, None)


def flattened(batches: Sequence[Pairs]) -> Pairs:
    """Merge several batches into one, keeping the last value of each key so that it is written only
    once.
    """
    if len(batches) == 1:
        return batches[0]
    flat: dict[bytes, bytes | None] = {}
    for pairs in batches:
        flat.update(pairs)
    return flat
