"""Sorts the transactions of an expiry window, which is the set of ordered transactions whose
deadlines fall in one time period. When the period ends, the sorted list is hashed into a Merkle
tree for non-inclusion proofs.

The database stores a window's entries in execution order. A block writes one row for each window in
which it consumed an id. A window's rows are numbered, so each can be read by key. After every final
block, a few more rows of the oldest open window are loaded into buckets by first byte, and each
bucket is sorted on demand. Closing a window therefore never delays a block for long.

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
    """Split a database row into its fixed-size entries, one per transaction, and yield them in
    stored order.
    """
    return (joined[at : at + ENTRY_BYTES] for at in range(0, len(joined), ENTRY_BYTES))


def window_keys_before(start_ms: int, keys: Iterable[bytes]) -> list[bytes]:
    """Select the ledger state keys that belong to expiry windows (groups of transactions by
    deadline) starting before the given time.
    """
    first, end = window_key(0), window_key(start_ms)
    return [key for key in keys if first <= key < end and len(key) == len(end)]


class WindowEntries:
    """The transactions whose deadlines fall in one time window, loaded incrementally from the
    database and sorted on demand.
    """

    __slots__ = ("_buckets", "_unsorted", "count", "rows", "running")

    def __init__(self) -> None:
        self.rows = 0
        self.count = 0
        self.running = ZERO
        self._buckets: list[list[bytes]] = [[] for _ in range(256)]
        self._unsorted: set[int] = set()

    def add(self, row: bytes) -> None:
        """Add the transaction entries from the next database row. Each entry is `ENTRY_BYTES`
        long.
        """
        buckets = self._buckets
        for entry in entries_of(row):
            buckets[entry[0]].append(entry)
        self._unsorted.update(row[::ENTRY_BYTES])
        self.rows += 1
        self.count += len(row) // ENTRY_BYTES
        self.running = next_running(self.running, row)

    def between(self, begin: int, end: int, above: Sequence[bytes] = ()) -> list[bytes]:
        """Return the transaction entries from index `begin` up to, but not including, `end` in
        sorted order.

        The entries in the extra rows `above`, which come from non-final blocks, are sorted in as
        well.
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
    """Preloads and sorts the transactions whose deadlines fall in the oldest open time window, so
    that closing the window does not delay a block.

    `record` and `row` read from the certified ledger.
    """

    def __init__(self, record: Read, row: Read) -> None:
        self._record = record
        self._row = row
        self._entries: dict[int, WindowEntries] = {}
        self.oldest_ms = 0

    def follow(self) -> None:
        """Free the cached transactions of deadline windows that have closed.

        Call this whenever the state record that identifies the oldest open window changes in a
        final block.
        """
        stored = present(self._record(WINDOWS_KEY), "the expiry windows' marker record is missing")
        self.oldest_ms = WINDOWS_MARK.decode(stored).oldest_ms
        self._entries = {
            start_ms: entries
            for start_ms, entries in self._entries.items()
            if start_ms >= self.oldest_ms
        }

    def prepare(self) -> None:
        """Preload a few more database rows for the next deadline window to close, to spread the
        work over many blocks. Call this after each final block.
        """
        if self._record(window_key(self.oldest_ms)) is not None:
            self._read(self.oldest_ms, ROWS_PREPARED_MAX)

    def consumed(
        self, start_ms: int, begin: int, end: int, above: Sequence[bytes], opened: OpenWindow
    ) -> list[bytes]:
        """Return a slice of the sorted list of transactions whose deadlines fall in the time window
        that is being closed.

        See `contracts.StateReader.consumed`. `above` contains the rows of non-final blocks, oldest
        first. The entries are verified against `opened`, the window's record, which commits to all
        of its rows.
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
        """Load more of a deadline window's transactions from the database, and return all that have
        been loaded so far.

        At most `rows_max` rows are read, or all remaining rows if it is None. Only rows of final
        blocks are read.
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
