"""Scans LevelDB's rows, and raises `plyvel.Error` instead of omitting damaged ones.

LevelDB skips a damaged block and only sets the iterator's status. plyvel's ordinary iterator
ignores that status when it ends, so it would lose a range's last rows. A raw one checks every step.

A scan sees the database as of the call, and reads nothing until it is iterated.
"""

from collections.abc import Iterator

import plyvel

Rows = Iterator[tuple[bytes, bytes]]


def scan_prefix(source: "plyvel.DB | plyvel.Snapshot", prefix: bytes) -> Rows:
    return _iter_ascending(_open_iterator(source), prefix, prefix)


def scan_after(database: plyvel.DB, key: bytes) -> Rows:
    return _iter_ascending(_open_iterator(database), key + b"\0", b"")


def scan_before(database: plyvel.DB, key: bytes) -> Rows:
    return _iter_descending(_open_iterator(database), key)


def _open_iterator(source: "plyvel.DB | plyvel.Snapshot") -> "plyvel.RawIterator":
    return source.raw_iterator(verify_checksums=True, fill_cache=False)


def _iter_ascending(iterator: "plyvel.RawIterator", first_key: bytes, prefix: bytes) -> Rows:
    iterator.seek(first_key)
    while iterator.valid() and (row := iterator.item())[0].startswith(prefix):
        yield row
        iterator.next()


def _iter_descending(iterator: "plyvel.RawIterator", end_key: bytes) -> Rows:
    iterator.seek(end_key)
    if iterator.valid():
        iterator.prev()
    else:
        iterator.seek_to_last()
    while iterator.valid():
        yield iterator.item()
        iterator.prev()
