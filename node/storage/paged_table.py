"""A compact in-memory hash table for database rows. The first byte of a key selects one of 256
pages, and the next bits select a bucket within that page.

The code calls a bucket a "part". An entry is a 20-byte key, a 4-byte length and the row. A bucket
is a concatenation of entries. Lookups parse a bucket entry by entry and never use substring search,
because an account holder controls some bytes of their row and could embed a fake key there.

`_entries.c` is an optional accelerator (PEP 399). `resident_table` handles the on-disk format.
"""

from typing import Final

Pages = list[list[bytes]]
"""A list of buckets for each of the 256 pages. It is empty if the page has never held a row."""

NAME_BYTES: Final = 20
"""Length of a row key. Keys are hashes, so pages and buckets fill evenly."""
BUCKETS_PER_PAGE: Final = 2_048
"""Buckets per page. A table of one million rows has about two rows per bucket."""

_ENTRY_HEADER_BYTES: Final = NAME_BYTES + 4
_DELETED: Final = b"\xff" * 4
"""Tombstone value of the length field for a deleted row."""
_BUCKET_SHIFT: Final = 16 - (BUCKETS_PER_PAGE - 1).bit_length()


def encode_entry(key: bytes, row: bytes | None) -> bytes:
    """Encode a key and its value as one table entry: key, length, value. A value of None encodes a
    deletion.

    The key must be `NAME_BYTES` bytes long.
    """
    return key + (_DELETED if row is None else len(row).to_bytes(4, "big") + row)


def rows_in(entries: bytes) -> list[tuple[bytes, bytes | None]]:
    """Decode concatenated entries into (key, row) pairs, where a deleted row is None. Raises
    `ValueError` if the last entry is truncated.
    """
    rows: list[tuple[bytes, bytes | None]] = []
    offset = 0
    size = len(entries)
    while offset < size:
        row_start = offset + _ENTRY_HEADER_BYTES
        length = entries[offset + NAME_BYTES : row_start]
        end = row_start if length == _DELETED else row_start + int.from_bytes(length, "big")
        if end > size:
            raise ValueError("an entry is cut")
        key = entries[offset : offset + NAME_BYTES]
        row = None if length == _DELETED else entries[row_start:end]
        rows.append((key, row))
        offset = end
    return rows


def row_of(pages: Pages, name: bytes) -> bytes | None:
    """Return the row whose key is `name` (`NAME_BYTES` bytes), or None if there is none."""
    page = pages[name[0]]
    if not page:
        return None
    bucket = page[int.from_bytes(name[1:3], "big") >> _BUCKET_SHIFT]
    offset, end = _find_entry_span(bucket, name)
    return bucket[offset + _ENTRY_HEADER_BYTES : end] if offset != end else None


def rows_of(pages: Pages, keys: list[bytes]) -> dict[bytes, bytes]:
    """Return the rows that exist for these keys, which include the one-letter table prefix."""
    rows = {key: row_of(pages, key[1:]) for key in keys}
    return {key: row for key, row in rows.items() if row is not None}


def take_in(pages: Pages, entries: bytes, page_mask: bytes) -> None:
    """Apply encoded entries to the pages, inserting, replacing or deleting rows.

    `page_mask` has one byte per page; entries for a page whose byte is 0 are skipped. Raises
    `ValueError` if the last entry is truncated, in which case earlier entries may already have been
    applied.
    """
    for key, row in rows_in(entries):
        page_number = key[0]
        if not page_mask[page_number]:
            continue
        page = pages[page_number]
        if not page:
            page.extend([b""] * BUCKETS_PER_PAGE)
        bucket_index = int.from_bytes(key[1:3], "big") >> _BUCKET_SHIFT
        bucket = page[bucket_index]
        offset, end = _find_entry_span(bucket, key)
        new_entry = b"" if row is None else encode_entry(key, row)
        page[bucket_index] = bucket[:offset] + new_entry + bucket[end:]


try:
    from tallystick.node.storage._entries import (  # type: ignore[assignment]  # noqa: F401  # compiled replacements
        row_of,
        rows_in,
        rows_of,
        take_in,
    )
except ImportError:
    COMPILED = False
else:
    COMPILED = True


def _find_entry_span(bucket: bytes, key: bytes) -> tuple[int, int]:
    """Return the start and end of a key's entry. Both are the bucket's length if it is absent."""
    offset = 0
    size = len(bucket)
    while offset < size:
        row_start = offset + _ENTRY_HEADER_BYTES
        row_length = int.from_bytes(bucket[offset + NAME_BYTES : row_start], "big")
        end = row_start + row_length
        if bucket.startswith(key, offset):
            return offset, end
        offset = end
    return size, size
