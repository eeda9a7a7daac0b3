"""Provides the entries of a closing expiry window in sorted order. The database stores them in the
order in which they were consumed.

A block writes one row for each window in which it consumed an id. A window's rows are numbered, so
each can be read by key. After every final block, a few more rows of the oldest open window are
loaded into buckets by first byte, and each bucket is sorted on demand. Closing a window therefore
never delays a block for long.

Only that one window is held in memory. The contracts decide when a window closes.
"""

from collections.abc import Callable, Iterable, Iterator, Sequence
from typing import Final

from tallystick.network.proofs.expiry_windows import (
    ENTRY_BYTES,
    OPEN_WINDOW,
    WINDOWS_KEY,
    WINDOWS_MARK,
    OpenWindow,
    next_running,
    window_key,
)
from tallystick.network.wire.digest import ZERO
from tallystick.network.wire.errors import invariant, present
from tallystick.node.core.ledger import schema

ROWS_PREPARED_MAX: Final = 16
"""Maximum number of rows preloaded per final block. A row has at most 4,096 entries, at about 0.1
µs each.
"""

Read = Callable[[bytes], bytes | None]


def entries_of(joined: bytes) -> Iterator[bytes]:
    """Yield the entries of one row, in stored order."""
    return (joined[at : at + ENTRY_BYTES] for at in range(0, len(joined), ENTRY_BYTES))


def window_keys_before(start_ms: int, keys: Iterable[bytes]) -> list[bytes]:
    """Return those of `keys` that are record keys of windows starting before `start_ms`."""
    first, end = window_key(0), window_key(start_ms)
    return [key for key in keys if first <= key < end and len(key) == len(end)]


class WindowEntries:
    """The entries of one expiry window that have been loaded so far."""

    __slots__ = ("_buckets", "_unsorted", "count", "rows", "running")

    def __init__(self) -> None:
        self.rows = 0
        self.count = 0
        self.running = ZERO
        self._buckets: list[list[bytes]] = [[] for _ in range(256)]
        self._unsorted: set[int] = set()

    def add(self, row: bytes) -> None:
        """Add the window's next row, which consists of entries of `ENTRY_BYTES` each."""
        buckets = self._buckets
        for entry in entries_of(row):
            buckets[entry[0]].append(entry)
        self._unsorted.update(row[::ENTRY_BYTES])
        self.rows += 1
        self.count += len(row) // ENTRY_BYTES
        self.running = next_running(self.running, row)

    def between(self, begin: int, end: int, above: Sequence[bytes] = ()) -> list[bytes]:
        """Return the slice [`begin`, `end`) of the sorted entries, including the entries in the
        extra rows `above`.
        """
        beside: dict[int, list[bytes]] = {}
        for row in above:
            for entry in entries_of(row):
                beside.setdefault(entry[0], []).append(entry)
        found: list[bytes] = []
        first = 0
        for number, bucket in enumerate(self._buckets):
            more = beside.get(number)
            size = len(bucket) + (len(more) if more else 0)
            if first + size > begin:
                if number in self._unsorted:
                    bucket.sort()
                    self._unsorted.remove(number)
                whole = sorted(bucket + more) if more else bucket
                found += whole[max(0, begin - first) : end - first]
            first += size
            if first >= end:
                break
        return found


class Windows:
    """Loads the entries of expiry windows that are about to close. `record` and `row` read from the
    certified ledger.
    """

    def __init__(self, record: Read, row: Read) -> None:
        self._record = record
        self._row = row
        self._entries: dict[int, WindowEntries] = {}
        self.oldest_ms = 0

    def follow(self) -> None:
        """Discard the entries of closed windows. Call this whenever the windows' certified marker
        record changes.
        """
        stored = present(self._record(WINDOWS_KEY), "the expiry windows' marker record is missing")
        self.oldest_ms = WINDOWS_MARK.decode(stored).oldest_ms
        self._entries = {
            start_ms: entries
            for start_ms, entries in self._entries.items()
            if start_ms >= self.oldest_ms
        }

    def prepare(self) -> None:
        """Preload a few more rows of the window that closes next. Call this after each final
        block.
        """
        if self._record(window_key(self.oldest_ms)) is not None:
            self._read(self.oldest_ms, ROWS_PREPARED_MAX)

    def consumed(
        self, start_ms: int, begin: int, end: int, above: Sequence[bytes], opened: OpenWindow
    ) -> list[bytes]:
        """Return a sorted slice of a closing window's entries, as `contracts.StateReader.consumed`
        specifies.

        `above` contains the rows of non-final blocks, oldest first. The entries are verified
        against `opened`, the window's record, which commits to all of its rows.
        """
        entries = self._read(start_ms, None)
        running, count = entries.running, entries.count
        for row in above:
            running, count = next_running(running, row), count + len(row) // ENTRY_BYTES
        invariant(
            (count, entries.rows + len(above), running)
            == (opened.count, opened.blocks, opened.running),
            "the entries of a closing expiry window do not match its record",
            start_ms=start_ms,
            entries=count,
            recorded=opened.count,
        )
        return entries.between(begin, end, above)

    def _read(self, start_ms: int, rows_max: int | None) -> WindowEntries:
        """Load up to `rows_max` more certified rows of a window, or all of them if it is None, and
        return the entries loaded so far.
        """
        entries = self._entries.get(start_ms)
        if entries is None:
            entries = self._entries[start_ms] = WindowEntries()
        stored = self._record(window_key(start_ms))
        rows = 0 if stored is None else OPEN_WINDOW.decode(stored).blocks
        if rows_max is not None:
            rows = min(rows, entries.rows + rows_max)
        while entries.rows < rows:
            key = schema.consumed_row(start_ms, entries.rows)
            entries.add(
                present(self._row(key), "a row of an expiry window is missing", start_ms=start_ms)
            )
        return entries
