"""A size-limited, in-process LRU cache of query results, optionally backed by a shared Redis.

    answer = memory.recall(question, fits)  # on None, query the database, then:
    memory.keep(question, written)

Keys and values are bytes. The caller's `fits` function checks a cached value against the current
state of the database.
"""

import asyncio
from collections import OrderedDict
from collections.abc import Callable
from threading import Lock
from typing import Final, Protocol, TypeVar

from prometheus_client import CollectorRegistry
from sqlalchemy.util import await_only
from sqlalchemy.util.concurrency import in_greenlet

from tallystick.services.books.cache.metrics import CacheMetrics

T = TypeVar("T")

BYTES_MAX: Final = 32 * 1024 * 1024
"""Default cache size: about 4,000 pages of 50 lines."""
ENTRY_BYTES_MAX: Final = 256 * 1024
"""Larger values are not cached."""


class SharedCache(Protocol):
    """A second-level cache that several servers share."""

    def get(self, question: bytes) -> bytes | None: ...

    def put(self, question: bytes, answer: bytes) -> None: ...


class QueryCache:
    """A thread-safe LRU cache of query results, with an optional shared second level."""

    def __init__(
        self,
        meters: CacheMetrics | None = None,
        shared: SharedCache | None = None,
        bytes_max: int = BYTES_MAX,
    ) -> None:
        self._meters = meters or CacheMetrics(CollectorRegistry())
        self._shared = shared
        self._bytes_max = bytes_max
        self._bytes = 0
        self._answers: OrderedDict[bytes, bytes] = OrderedDict()
        self._lock = Lock()
        self.openings = (0, 0, 0)
        """State of `last_late_opening`: table generation, last height scanned, and last late
        opening.
        """

    def recall(self, question: bytes, fits: Callable[[bytes], T | None]) -> T | None:
        """Look up a query's result in the local cache and then in the shared cache. Return None if
        neither has a valid result.

        `question` is the cache key. `fits` converts a cached value to the result, or returns None
        if the value is no longer valid.
        """
        with self._lock:
            own = self._answers.get(question)
            if own is not None:
                self._answers.move_to_end(question)
        found = None if own is None else fits(own)
        source = "memory"
        if found is None and self._shared is not None:
            theirs = _get_without_blocking(self._shared.get, question)
            if theirs is not None and theirs != own:
                found, source = fits(theirs), "redis"
                if found is not None:
                    self._remember(question, theirs)
        self._meters.answers.labels("database" if found is None else source).inc()
        return found

    def keep(self, question: bytes, answer: bytes) -> None:
        """Cache a value locally and in the shared cache, replacing any earlier value."""
        if len(answer) > ENTRY_BYTES_MAX:
            return
        self._remember(question, answer)
        if self._shared is not None:
            self._shared.put(question, answer)

    def _remember(self, question: bytes, answer: bytes) -> None:
        if not self._bytes_max:
            return
        with self._lock:
            self._forget(question)
            self._answers[question] = answer
            self._bytes += len(question) + len(answer)
            while self._bytes > self._bytes_max:
                self._forget(next(iter(self._answers)))

    def _forget(self, question: bytes) -> None:
        answer = self._answers.pop(question, None)
        if answer is not None:
            self._bytes -= len(question) + len(answer)


def _get_without_blocking(get: Callable[[bytes], bytes | None], question: bytes) -> bytes | None:
    """Run a blocking cache lookup without stalling the event loop.

    PostgreSQL queries run on the event loop, in a SQLAlchemy greenlet. SQLite queries run in
    threads.
    """
    if not in_greenlet():
        return get(question)
    return await_only(asyncio.get_running_loop().run_in_executor(None, get, question))
