"""A best-effort Redis cache shared by several books servers.

A read takes one round trip with a short timeout. Writes happen in a background thread and never
delay a response. After an error, Redis is skipped for `REST_S`. While it is down, slow, full or
read-only, the service works as if it had no shared cache.
"""

import time
from queue import Empty, Full, Queue
from threading import Thread
from typing import TYPE_CHECKING, Final

import structlog

from tallystick.server.ratelimit.redis_address import (
    RedisAddress,
    describe_redis_error,
    redis_error_types,
)
from tallystick.services.books.cache.encryption import CacheCipher
from tallystick.services.books.cache.metrics import CacheMetrics

if TYPE_CHECKING:
    from redis import Redis

KEPT_S: Final = 3_600
"""Time to live of an entry after its last write."""
REST_S: Final = 1.0
WAITING_MAX: Final = 256
"""Maximum number of queued writes. Further writes are dropped."""
TOGETHER_MAX: Final = 32
"""Maximum number of entries written per round trip."""

log = structlog.get_logger("tallystick.books")


class RedisCache:
    """A second-level query cache in Redis, shared by several servers."""

    def __init__(self, address: RedisAddress, seal: CacheCipher, meters: CacheMetrics) -> None:
        self._redis: Redis = address.client()
        self._faults = redis_error_types()
        self._seal = seal
        self._meters = meters
        self._rests_until_s = 0.0
        self._failing: set[str] = set()
        """The operations that are currently failing. A full Redis, for example, still serves
        reads.
        """
        self._waiting: Queue[tuple[bytes, bytes]] = Queue(WAITING_MAX)
        Thread(target=self._write, name="books-cache", daemon=True).start()

    def get(self, question: bytes) -> bytes | None:
        """Return the cached value, or None if it is missing, not authentic or Redis is too slow."""
        if time.monotonic() < self._rests_until_s:
            return None
        name = self._seal.name_of(question)
        try:
            found = self._redis.get(name)
        except self._faults as error:
            self._failed(error, "read")
            return None
        self._answered("read")
        if not isinstance(found, bytes):
            return None
        opened = self._seal.opened(name, found)
        if opened is None:
            self._meters.refused.inc()
        return opened

    def put(self, question: bytes, answer: bytes) -> None:
        """Queue a value to be written in the background."""
        try:
            self._waiting.put_nowait((question, answer))
        except Full:
            self._meters.dropped.inc()

    def _write(self) -> None:
        while True:
            entries = [self._waiting.get()]
            while len(entries) < TOGETHER_MAX:
                try:
                    entries.append(self._waiting.get_nowait())
                except Empty:
                    break
            if time.monotonic() < self._rests_until_s:
                self._meters.dropped.inc(len(entries))
                continue
            try:
                pipeline = self._redis.pipeline(transaction=False)
                for question, answer in entries:
                    name = self._seal.name_of(question)
                    pipeline.set(name, self._seal.sealed(name, answer), ex=KEPT_S)
                pipeline.execute()
            except self._faults as error:
                self._meters.dropped.inc(len(entries))
                self._failed(error, "write")
            else:
                self._answered("write")

    def _failed(self, error: Exception, what: str) -> None:
        self._meters.errors.inc()
        self._rests_until_s = time.monotonic() + REST_S
        if not self._failing:
            log.warning(
                "the Redis cache is unavailable; continuing without it",
                why=describe_redis_error(error),
            )
        self._failing.add(what)

    def _answered(self, what: str) -> None:
        if what in self._failing:
            self._failing.discard(what)
            if not self._failing:
                log.info("the Redis cache is available again")
