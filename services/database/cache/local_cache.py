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

from prometheus_client import CollectorRegistry, Counter
from sqlalchemy.util import await_only
from sqlalchemy.util.concurrency import in_greenlet

T = TypeVar("T")

BYTES_MAX: Final = 32 * 1024 * 1024
"""Default cache size: about 4,000 pages of 50 lines."""
ENTRY_BYTES_MAX: Final = 256 * 1024
"""Larger values are not cached."""


class CacheMetrics:
    """The Prometheus counters of one server's query cache."""

    def __init__(self, registry: CollectorRegistry) -> None:
        self.answers = Counter(
            "tallystick_books_cache_answers",
            "Cacheable queries, by the source of the result: memory, redis or database.",
            ("source",),
            registry=registry,
        )
        self.refused = Counter(
            "tallystick_books_cache_refused",
            "Redis entries that were rejected because this service did not write them under "
            "that key.",
            registry=registry,
        )
        self.errors = Counter(
            "tallystick_books_cache_errors",
            "Redis operations that failed or timed out.",
            registry=registry,
        )
        self.dropped = Counter(
            "tallystick_books_cache_dropped",
            "Entries that were not written to Redis because it was slow or unavailable.",
            registry=registry,
        )


class SharedCache(Protocol):
    """A second-level cache that several servers share."""

    def get(self, key: bytes) -> bytes | None: ...

    def put(self, key: bytes, value: bytes) -> None: ...


class QueryCache:
    """A thread-safe LRU cache of query results, with an optional shared second level."""

    def __init__(
        self,
        metrics: CacheMetrics | None = None,
        shared: SharedCache | None = None,
        bytes_max: int = BYTES_MAX,
    ) -> None:
        self._metrics = metrics or CacheMetrics(CollectorRegistry())
        self._shared = shared
        self._bytes_max = bytes_max
        self._size_bytes = 0
        self._entries: OrderedDict[bytes, bytes] = OrderedDict()
        self._lock = Lock()
        self.late_opening_scan = (0, 0, 0)
        """State of `find_last_late_opening`: table generation, last height scanned, and last late
        opening.
        """

    def lookup(self, key: bytes, decode_if_valid: Callable[[bytes], T | None]) -> T | None:
        """Look up a query's result in the local cache and then in the shared cache. Return None if
        neither has a valid result.

        `key` is the cache key. `decode_if_valid` converts a cached value to the result, or returns
        None if the value is no longer valid.
        """
        with self._lock:
            local_value = self._entries.get(key)
            if local_value is not None:
                self._entries.move_to_end(key)
        result = None if local_value is None else decode_if_valid(local_value)
        source = "memory"
        if result is None and self._shared is not None:
            shared_value = _get_without_blocking(self._shared.get, key)
            if shared_value is not None and shared_value != local_value:
                result = decode_if_valid(shared_value)
                source = "redis"
                if result is not None:
                    self._store_locally(key, shared_value)
        self._metrics.answers.labels("database" if result is None else source).inc()
        return result

    def store(self, key: bytes, value: bytes) -> None:
        """Cache a value locally and in the shared cache, replacing any earlier value."""
        if len(value) > ENTRY_BYTES_MAX:
            return
        self._store_locally(key, value)
        if self._shared is not None:
            self._shared.put(key, value)

    def _store_locally(self, key: bytes, value: bytes) -> None:
        if not self._bytes_max:
            return
        with self._lock:
            self._evict(key)
            self._entries[key] = value
            self._size_bytes += len(key) + len(value)
            while self._size_bytes > self._bytes_max:
                self._evict(next(iter(self._entries)))

    def _evict(self, key: bytes) -> None:
        value = self._entries.pop(key, None)
        if value is not None:
            self._size_bytes -= len(key) + len(value)


def _get_without_blocking(get: Callable[[bytes], bytes | None], key: bytes) -> bytes | None:
    """Run a blocking cache lookup without stalling the event loop.

    PostgreSQL queries run on the event loop, in a SQLAlchemy greenlet. SQLite queries run in
    threads.
    """
    if not in_greenlet():
        return get(key)
    return await_only(asyncio.get_running_loop().run_in_executor(None, get, key))
