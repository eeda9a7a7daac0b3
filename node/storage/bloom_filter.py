"""In-memory Bloom filter with one hash function (Bloom 1970) that identifies keys absent from a
table.

Every new payment is looked up to prevent duplicates, and the key is almost always absent. LevelDB
has its own filters, but it searches its newest rows first, which costs ten times as much. This
filter also checks many keys per call.

The result is either "certainly absent" or "check the database". Keys stored before startup are
loaded in batches, one batch per write, and until they are all loaded every lookup goes to the
database. Once half of the keys have been deleted, the filter is rebuilt in the same way while the
old one keeps serving. Rows that are not yet durable are checked first, in `write_overlay`.
"""

from collections.abc import Collection, Iterator
from itertools import islice
from typing import Final

from tallystick.node.storage.row_crypto import mark, unmarked

FILTER_BYTES: Final = 32 * 1024 * 1024
"""268 million bits. With 20 million keys, one absent key in 14 still needs a database lookup."""

KEYS_PER_WRITE_MAX: Final = 4_096
"""Existing keys loaded per write while the filter is first built. Takes about 3 ms."""
REBUILT_PER_WRITE: Final = 512
"""Existing keys loaded per write while the filter is rebuilt."""

DELETED_KEYS_MIN: Final = 1_000_000
"""Minimum number of deleted keys before a rebuild. This many cause an unnecessary database read in

0.4% of lookups.
"""


class TableKeyFilter:
    """Bloom filter over the keys of one database table.

    Call `find_missing_keys` on any thread and all other methods on the writer thread.
    """

    __slots__ = ("_added", "_bits", "_cursor", "_deleted", "_next_bits", "_size_bytes", "table")

    def __init__(self, table: bytes, size_bytes: int = FILTER_BYTES) -> None:
        """Create a filter for the table whose one-letter key prefix is `table`. Its size must be a
        power of two.
        """
        self.table, self._size_bytes = table, size_bytes
        self._bits: bytearray | None = None
        """The active filter, or None until all existing keys have been loaded."""
        self._start_rebuild()

    def _start_rebuild(self) -> None:
        """Start building a new filter. The old one stays active until the new one is complete."""
        self._next_bits: bytearray | None = bytearray(self._size_bytes)
        self._cursor: bytes | None = self.table
        """The last existing key that was loaded, or None when loading is complete."""
        self._added = self._deleted = 0

    def find_missing_keys(self, keys: Collection[bytes]) -> set[bytes]:
        """Return the given keys that are definitely not in the database. The other keys may or may
        not be there.
        """
        bits = self._bits
        return set() if bits is None else unmarked(keys, bits)

    def add(self, keys: Collection[bytes]) -> None:
        """Add the keys of rows that are about to be written to the filter.

        Call this before the rows are dropped from the in-memory write buffer (`write_overlay`).
        """
        for bits in (self._bits, self._next_bits):
            if bits is not None:
                mark(keys, bits)
        self._added += len(keys)

    def record_deletions(self, row_count: int) -> None:
        """Count deleted rows. Other keys may share their bits, which stay set until a rebuild."""
        self._deleted += row_count

    def rebuild_if_due(self) -> None:
        """Start rebuilding the filter if half of its keys have been deleted.

        Call this only between writes, when every key is either durable or yet to be added.
        """
        if self._cursor is None and self._deleted >= max(DELETED_KEYS_MIN, self._added // 2):
            self._start_rebuild()

    @property
    def cursor(self) -> bytes | None:
        """The last database key that was loaded, or None once all existing keys are loaded."""
        return self._cursor

    def load_next_keys(self, keys: Iterator[bytes]) -> None:
        """Load the next batch of existing database keys into the filter, and activate the filter
        once no keys remain.

        `keys` yields the keys after `cursor`, in ascending order.
        """
        batch_size = KEYS_PER_WRITE_MAX if self._bits is None else REBUILT_PER_WRITE
        batch = list(islice(keys, batch_size))
        self.add(batch)
        if len(batch) == batch_size:
            self._cursor = batch[-1]
        else:
            self._cursor, self._bits, self._next_bits = None, self._next_bits, None
