"""A best-effort Redis cache shared by several books servers.

A read takes one round trip with a short timeout. Writes happen in a background thread and never
delay a response. After an error, Redis is skipped for `BACKOFF_S`. While it is down, slow, full or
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
from tallystick.services.database.cache.encryption import CacheCipher
from tallystick.services.database.cache.local_cache import CacheMetrics

if TYPE_CHECKING:
    from redis import Redis

TTL_S: Final = 3_600
"""Time to live of an entry after its last write."""
BACKOFF_S: Final = 1.0
QUEUED_WRITES_MAX: Final = 256
"""Maximum number of queued writes. Further writes are dropped."""
WRITE_BATCH_MAX: Final = 32
"""Maximum number of entries written per round trip."""

log = structlog.get_logger("tallystick.books")


class RedisCache:
    """A second-level query cache in Redis, shared by several servers."""

    def __init__(self, address: RedisAddress, cipher: CacheCipher, metrics: CacheMetrics) -> None:
        self._redis: Redis = address.create_client()
        self._error_types = redis_error_types()
        self._cipher = cipher
        self._metrics = metrics
        self._backoff_until_s = 0.0
        self._failing_operations: set[str] = set()
        """The operations that are currently failing. A full Redis, for example, still serves
        reads.
        """
        self._write_queue: Queue[tuple[bytes, bytes]] = Queue(QUEUED_WRITES_MAX)
        Thread(target=self._run_writer, name="books-cache", daemon=True).start()

    def get(self, key: bytes) -> bytes | None:
        """Return the cached value, or None if it is missing, not authentic or Redis is too slow."""
        if time.monotonic() < self._backoff_until_s:
            return None
        redis_key = self._cipher.derive_redis_key(key)
        try:
            ciphertext = self._redis.get(redis_key)
        except self._error_types as error:
            self._record_failure(error, "read")
            return None
        self._record_success("read")
        if not isinstance(ciphertext, bytes):
            return None
        plaintext = self._cipher.decrypt(redis_key, ciphertext)
        if plaintext is None:
            self._metrics.refused.inc()
        return plaintext

    def put(self, key: bytes, value: bytes) -> None:
        """Queue a value to be written in the background."""
        try:
            self._write_queue.put_nowait((key, value))
        except Full:
            self._metrics.dropped.inc()

    def _run_writer(self) -> None:
        """Write queued entries to Redis in batches, dropping them while Redis is failing."""
        while True:
            entries = [self._write_queue.get()]
            while len(entries) < WRITE_BATCH_MAX:
                try:
                    entries.append(self._write_queue.get_nowait())
                except Empty:
                    break
            if time.monotonic() < self._backoff_until_s:
                self._metrics.dropped.inc(len(entries))
                continue
            try:
                pipeline = self._redis.pipeline(transaction=False)
                for key, value in entries:
                    redis_key = self._cipher.derive_redis_key(key)
                    pipeline.set(redis_key, self._cipher.encrypt(redis_key, value), ex=TTL_S)
                pipeline.execute()
            except self._error_types as error:
                self._metrics.dropped.inc(len(entries))
                self._record_failure(error, "write")
            else:
                self._record_success("write")

    def _record_failure(self, error: Exception, operation: str) -> None:
        self._metrics.errors.inc()
        self._backoff_until_s = time.monotonic() + BACKOFF_S
        if not self._failing_operations:
            log.warning(
                "the Redis cache is unavailable; continuing without it",
                why=describe_redis_error(error),
            )
        self._failing_operations.add(operation)

    def _record_success(self, operation: str) -> None:
        if operation in self._failing_operations:
            self._failing_operations.discard(operation)
            if not self._failing_operations:
                log.info("the Redis cache is available again")
