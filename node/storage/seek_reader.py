"""Reads single rows from LevelDB without making it compact their table.

LevelDB merges a file into the next level once a few hundred `get` calls have passed through it,
even if the file's own filter answered them. Ids are random, so each flush of new ids would be
merged into all older ones. An iterator's seek does not count towards that limit.

A seek steps over every deletion marker up to the next live row, and LevelDB has no way to stop it
sooner. Seeks therefore have a budget of CPU time. Beyond it, reads use `get`, whose compactions
remove the markers. Both ways return the same row.
"""

from time import thread_time_ns
from typing import Final

import plyvel

BUDGET_NS_PER_READ: Final = 250_000
"""The average CPU time that seeks may take, about ten times that of an ordinary one."""
BUDGET_NS_MAX: Final = 50_000_000
"""The most unused time that is carried over, which covers opening table files."""


class SeekReader:
    """Reads durable rows on any thread. Concurrent reads make only the budget inexact."""

    def __init__(self, database: plyvel.DB) -> None:
        self._database = database
        self._budget_ns = BUDGET_NS_MAX

    def read_row(self, key: bytes) -> bytes | None:
        """Return a row's value, or None if it is absent. Raises `plyvel.Error` for damage."""
        self._budget_ns = min(BUDGET_NS_MAX, self._budget_ns + BUDGET_NS_PER_READ)
        if self._budget_ns < 0:
            return self._database.get(key, verify_checksums=True)
        started_ns = thread_time_ns()
        # A raw iterator reports damage even if no readable row follows it.
        iterator = self._database.raw_iterator(verify_checksums=True)
        try:
            iterator.seek(key)
            return iterator.value() if iterator.valid() and iterator.key() == key else None
        finally:
            iterator.close()
            self._budget_ns -= thread_time_ns() - started_ns
