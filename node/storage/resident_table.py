"""Keeps the whole accounts table in memory. On disk, it is stored as a journal of changes plus a
snapshot that is rewritten one page at a time.

With a million accounts, nearly every payment changes two rows at random positions, and LevelDB's
compaction would rewrite the whole table every 20,000 payments. Instead, each write appends one
journal row with all its changes to this table. The 256 pages are rewritten from memory in rotation,
at the rate at which the journal grows, and journal rows that all pages already include are deleted.
The journal thus stays about the size of the table, and startup reads both.

The design follows Redis's append-only file plus snapshot; writing pages in rotation is a fuzzy
checkpoint (Gray and Reuter 1993, 11.4). A million accounts take 140 MB in memory, compared with 230
MB as separate objects.

Encryption and threading are handled elsewhere. The core verifies the rows against the certified
state root.
"""

from collections.abc import Callable, Iterable, Iterator
from itertools import chain
from typing import Final

from tallystick.network.wire.errors import OperationalError
from tallystick.node.storage.paged_table import (
    NAME_BYTES,
    Pages,
    entry_of,
    row_of,
    rows_in,
    rows_of,
    take_in,
)
from tallystick.node.storage.write_overlay import Pairs

JOURNAL: Final = b"J"
"""Prefix of journal rows. The key ends with an 8-byte sequence number, consecutive from 1. The
value holds the entries that one write changed.
"""
PAGE: Final = b"P"
"""Prefix of page rows. The key ends with the first byte of the keys in the page. The value is the
8-byte number of the last journal row included, followed by the entries.
"""

INTERNAL_TABLES: Final = (JOURNAL, PAGE)
"""Tables that only this module uses."""

PAGE_COST_BYTES_MIN: Final = 64 * 1024
"""Minimum journal growth between page writes. A page is normally written once the journal has grown
by the page's size; the minimum keeps small tables from writing a page with every block.
"""

Read = Callable[[bytes], Iterable[tuple[bytes, bytes]]]
"""Callback that returns the durable rows for a table prefix. Journal rows must be in ascending
order.
"""

_ALL: Final = b"\x01" * 256
"""Page mask for `take_in` that selects every page."""


class ResidentTable:
    """A table held entirely in memory. Call `get`, `found` and `frozen` on any thread and all other
    methods on the writer thread.
    """

    __slots__ = ("_first", "_included", "_next", "_next_cost_bytes", "_number", "_pages", "_row_by_row", "_unpaged_bytes", "table")  # fmt: skip

    def __init__(self, table: bytes, read: Read) -> None:
        """Load the table with the prefix `table` from disk. Raises `OperationalError` if a journal
        row is missing or an entry is truncated.
        """
        self.table = table
        self._pages: Pages = [[] for _ in range(256)]
        self._included = [0] * 256
        """For each page, the number of the last journal row that it includes; 0 if the page was
        never written.
        """
        self._row_by_row: set[int] = set()
        """Pages whose rows are still stored individually, in the format of earlier releases."""
        for name, page in read(PAGE):
            self._included[name[1]] = int.from_bytes(page[:8], "big")
            self._read(f"page {name[1]} of the accounts", page[8:], _ALL)
        for name, row in read(table):
            if self.holds(name):
                take_in(self._pages, entry_of(name[1:], row), _ALL)
                self._row_by_row.add(name[1])
        self._first = self._number = min(self._included)
        """The journal on disk has the rows after `_first`, up to `_number`."""
        turns, newest, owed = set(self._included), max(self._included), 0
        # Mask of the pages that do not yet include the next journal row. It changes only after a
        # row that is some page's last included row.
        wanted = bytes(256)
        for name, entries in read(JOURNAL):
            number = self._number = self._number + 1
            if int.from_bytes(name[1:], "big") != number:
                raise OperationalError(
                    f"the database is damaged: row {number} of the journal of account changes is "
                    "missing"
                )
            if number - 1 in turns:
                wanted = bytes([held < number for held in self._included])
            self._read(f"row {number} of the accounts' journal", entries, wanted)
            owed += len(entries) if number > newest else 0
        self._turn_to(self._included.index(self._first))
        self._unpaged_bytes = min(owed, self._next_cost_bytes)
        """Journal growth in bytes that no page write has covered yet. At startup it is capped at
        the cost of one page, to keep the first write short.
        """

    def _read(self, what: str, entries: bytes, wanted: bytes) -> None:
        try:
            take_in(self._pages, entries, wanted)
        except ValueError as error:
            raise OperationalError(f"{what} is damaged: {error}") from error

    def holds(self, name: bytes) -> bool:
        """Return whether the key `name` belongs to this table."""
        return len(name) == NAME_BYTES + 1 and name[:1] == self.table

    def get(self, name: bytes) -> bytes | None:
        """Return the row for `name`, or None. The key must belong to this table."""
        return row_of(self._pages, name[1:])

    def found(self, names: Iterable[bytes]) -> dict[bytes, bytes]:
        """Look up several keys and return the rows that exist. All keys must belong to this
        table.
        """
        return rows_of(self._pages, list(names))

    def frozen(self) -> Iterator[tuple[bytes, bytes]]:
        """Yield a snapshot of all rows that is unaffected by later writes."""
        pages = [page.copy() for page in self._pages]
        return self._rows(chain.from_iterable(pages))

    def _rows(self, parts: Iterable[bytes]) -> Iterator[tuple[bytes, bytes]]:
        for name, row in chain.from_iterable(map(rows_in, parts)):
            if row is not None:
                yield self.table + name, row

    def write(self, pairs: Pairs) -> Pairs:
        """Apply a write batch to the in-memory table, and return the batch that must be written to
        disk.

        In the returned batch, this table's rows are replaced by one journal row and any snapshot
        pages that are due to be rewritten.
        """
        ours = [name for name in pairs if self.holds(name)]
        if not ours:
            return pairs
        below = dict(pairs)
        journal = b"".join([entry_of(name[1:], below.pop(name)) for name in ours])
        below.update(
            (name, None) for name in ours if pairs[name] is None and name[1] in self._row_by_row
        )
        take_in(self._pages, journal, _ALL)
        self._number += 1
        below[JOURNAL + self._number.to_bytes(8, "big")] = journal
        self._unpaged_bytes += len(journal)
        while self._unpaged_bytes >= self._next_cost_bytes:
            self._write_page(below)
        return below

    def _write_page(self, below: dict[bytes, bytes | None]) -> None:
        """Add the next page of the table's on-disk snapshot to a write batch, and delete the
        journal entries that the snapshot now covers.
        """
        number, page = self._next, b"".join(self._pages[self._next])
        below[PAGE + bytes([number])] = self._number.to_bytes(8, "big") + page
        self._included[number] = self._number
        self._unpaged_bytes -= self._next_cost_bytes
        if number in self._row_by_row:
            self._row_by_row.remove(number)
            below.update((self.table + name, None) for name, _ in rows_in(page))
        self._turn_to((number + 1) % 256)
        oldest = min(self._included)
        below.update(
            (JOURNAL + gone.to_bytes(8, "big"), None) for gone in range(self._first + 1, oldest + 1)
        )
        self._first = oldest

    def _turn_to(self, number: int) -> None:
        """Select the page of the on-disk snapshot to rewrite next, and compute how many bytes of
        changes must be journaled before that happens.
        """
        self._next = number
        self._next_cost_bytes = max(PAGE_COST_BYTES_MIN, sum(map(len, self._pages[number])))


def in_chunks(
    rows: Iterable[tuple[bytes, bytes]], chunk_bytes: int
) -> Iterator[list[tuple[bytes, bytes]]]:
    """Yield the rows in lists of about `chunk_bytes`."""
    chunk: list[tuple[bytes, bytes]] = []
    size = 0
    for name, row in rows:
        chunk.append((name, row))
        size += len(name) + len(row)
        if size >= chunk_bytes:
            yield chunk
            chunk, size = [], 0
    if chunk:
        yield chunk
