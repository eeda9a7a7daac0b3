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

from tallystick.common.errors import OperationalError
from tallystick.node.storage.paged_table import (
    NAME_BYTES,
    Pages,
    encode_entry,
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

TableReader = Callable[[bytes], Iterable[tuple[bytes, bytes]]]
"""Returns the durable rows for a table prefix. Journal rows must be in ascending order."""

_ALL_PAGES: Final = b"\x01" * 256
"""Page mask for `take_in` that selects every page."""


class ResidentTable:
    """A table held entirely in memory. Call `get`, `get_many` and `snapshot_rows` on any thread,
    and all other methods on the writer thread.
    """

    __slots__ = (
        "_journal_end",
        "_journal_start",
        "_legacy_pages",
        "_next_cost_bytes",
        "_next_page",
        "_page_journal_numbers",
        "_pages",
        "_unpaged_bytes",
        "table",
    )

    def __init__(self, table: bytes, read: TableReader) -> None:
        """Load the table with the prefix `table` from disk. Raises `OperationalError` if a journal
        row is missing or an entry is truncated.
        """
        self.table = table
        self._pages: Pages = [[] for _ in range(256)]
        self._page_journal_numbers = [0] * 256
        """For each page, the last journal row that it includes; 0 if it was never written."""
        self._legacy_pages: set[int] = set()
        """Pages whose rows are still stored individually, in the format of earlier releases."""
        for key, page in read(PAGE):
            page_number = key[1]
            self._page_journal_numbers[page_number] = int.from_bytes(page[:8], "big")
            self._apply_entries(f"page {page_number} of the accounts", page[8:], _ALL_PAGES)
        for key, row in read(table):
            if self.owns_key(key):
                take_in(self._pages, encode_entry(key[1:], row), _ALL_PAGES)
                self._legacy_pages.add(key[1])
        self._journal_start = self._journal_end = min(self._page_journal_numbers)
        """The journal on disk has the rows after `_journal_start`, up to `_journal_end`."""
        unpaged_bytes = self._replay_journal(read)
        self._select_next_page(self._page_journal_numbers.index(self._journal_start))
        self._unpaged_bytes = min(unpaged_bytes, self._next_cost_bytes)
        """Journal growth in bytes that no page write has covered yet. At startup it is capped at
        the cost of one page, to keep the first write short.
        """

    def _replay_journal(self, read: TableReader) -> int:
        """Apply the journal to the pages, and return the size of the rows that no page includes."""
        mask_change_points = set(self._page_journal_numbers)
        last_paged_number = max(self._page_journal_numbers)
        unpaged_bytes = 0
        # Mask of the pages that do not yet include the next journal row. It changes only after a
        # row that is some page's last included row.
        page_mask = bytes(256)
        for key, entries in read(JOURNAL):
            self._journal_end += 1
            number = self._journal_end
            if int.from_bytes(key[1:], "big") != number:
                raise OperationalError(
                    f"the database is damaged: row {number} of the journal of account changes is "
                    "missing"
                )
            if number - 1 in mask_change_points:
                page_mask = bytes([included < number for included in self._page_journal_numbers])
            self._apply_entries(f"row {number} of the accounts' journal", entries, page_mask)
            if number > last_paged_number:
                unpaged_bytes += len(entries)
        return unpaged_bytes

    def _apply_entries(self, description: str, entries: bytes, page_mask: bytes) -> None:
        try:
            take_in(self._pages, entries, page_mask)
        except ValueError as error:
            raise OperationalError(f"{description} is damaged: {error}") from error

    def owns_key(self, key: bytes) -> bool:
        return len(key) == NAME_BYTES + 1 and key[:1] == self.table

    def get(self, name: bytes) -> bytes | None:
        """Return the row for `name`, or None. The key must belong to this table."""
        return row_of(self._pages, name[1:])

    def get_many(self, keys: Iterable[bytes]) -> dict[bytes, bytes]:
        """Return the rows that exist for these keys, which must all belong to this table."""
        return rows_of(self._pages, list(keys))

    def snapshot_rows(self) -> Iterator[tuple[bytes, bytes]]:
        """Yield a snapshot of all rows that is unaffected by later writes."""
        pages = [page.copy() for page in self._pages]
        return self._iter_rows(chain.from_iterable(pages))

    def _iter_rows(self, buckets: Iterable[bytes]) -> Iterator[tuple[bytes, bytes]]:
        for key, row in chain.from_iterable(map(rows_in, buckets)):
            if row is not None:
                yield self.table + key, row

    def write(self, pairs: Pairs) -> Pairs:
        """Apply a write batch to the in-memory table, and return the batch that must be written to
        disk.

        In the returned batch, this table's rows are replaced by one journal row and any snapshot
        pages that are due to be rewritten.
        """
        table_keys = [key for key in pairs if self.owns_key(key)]
        if not table_keys:
            return pairs
        disk_batch = dict(pairs)
        journal = b"".join([encode_entry(key[1:], disk_batch.pop(key)) for key in table_keys])
        # A deleted row may also be stored individually, as earlier releases did.
        disk_batch.update(
            (key, None) for key in table_keys if pairs[key] is None and key[1] in self._legacy_pages
        )
        take_in(self._pages, journal, _ALL_PAGES)
        self._journal_end += 1
        disk_batch[JOURNAL + self._journal_end.to_bytes(8, "big")] = journal
        self._unpaged_bytes += len(journal)
        while self._unpaged_bytes >= self._next_cost_bytes:
            self._write_page(disk_batch)
        return disk_batch

    def _write_page(self, disk_batch: dict[bytes, bytes | None]) -> None:
        """Add the next page to a batch, and delete the journal rows that all pages now include."""
        page_number = self._next_page
        page = b"".join(self._pages[page_number])
        disk_batch[PAGE + bytes([page_number])] = self._journal_end.to_bytes(8, "big") + page
        self._page_journal_numbers[page_number] = self._journal_end
        self._unpaged_bytes -= self._next_cost_bytes
        if page_number in self._legacy_pages:
            self._legacy_pages.remove(page_number)
            disk_batch.update((self.table + key, None) for key, _ in rows_in(page))
        self._select_next_page((page_number + 1) % 256)
        new_journal_start = min(self._page_journal_numbers)
        for journal_number in range(self._journal_start + 1, new_journal_start + 1):
            disk_batch[JOURNAL + journal_number.to_bytes(8, "big")] = None
        self._journal_start = new_journal_start

    def _select_next_page(self, page_number: int) -> None:
        """Select the next page to rewrite, and the journal growth after which it is due."""
        self._next_page = page_number
        self._next_cost_bytes = max(PAGE_COST_BYTES_MIN, sum(map(len, self._pages[page_number])))


def chunk_rows(
    rows: Iterable[tuple[bytes, bytes]], chunk_bytes: int
) -> Iterator[list[tuple[bytes, bytes]]]:
    """Yield the rows in lists of about `chunk_bytes`."""
    chunk: list[tuple[bytes, bytes]] = []
    size = 0
    for key, row in rows:
        chunk.append((key, row))
        size += len(key) + len(row)
        if size >= chunk_bytes:
            yield chunk
            chunk, size = [], 0
    if chunk:
        yield chunk
