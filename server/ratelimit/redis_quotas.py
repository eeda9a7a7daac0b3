"""Shares rate limits between servers through Redis. Each server leases a slice of a quota and
spends it locally.

A busy client therefore costs one round trip per slice instead of one per request. Slices grow with
the client's rate, up to a twentieth of its quota. Together, the servers lease at most the quota in
any second, and may spend a slice up to `LEASE_S` later. While Redis is unavailable, each server
counts locally. Counting uses the exact moving window of the `limits` package, because its sliding
window is only an estimate.
"""

import time
from collections.abc import Callable
from dataclasses import dataclass
from threading import Event, Thread
from typing import Final, Protocol

import structlog
from limits.storage import RedisStorage
from prometheus_client import CollectorRegistry, Gauge

from tallystick.common.bounded_cache import BoundedCache
from tallystick.server import bounds
from tallystick.server.ratelimit.redis_address import (
    RedisAddress,
    describe_redis_error,
    redis_error_types,
)

LEASE_S: Final = 0.1
"""Lifetime of a slice, so that an idle server does not hold on to unused quota."""
SHUT_S: Final = 0.02
"""Time before Redis is asked again about an exhausted quota. This keeps refusals cheap."""
SLICES: Final = 20
"""A slice is at most the quota divided by this number."""
ANSWER_S: Final = 0.02
"""Redis response timeout. After a timeout, requests bypass Redis until it responds again."""
AGAIN_S: Final = 1.0
TRIAL: Final = "trial"
"""Key of a dummy quota that is used to probe Redis."""

log = structlog.get_logger("tallystick.api")


class Counter(Protocol):
    """A usage counter shared by all servers."""

    def take(self, key: str, limit: int, window_s: int, amount: int) -> bool | None:
        """Record `amount` if the window's total stays within `limit`, and return whether it was
        recorded. Return None if the counter is unavailable.
        """
        ...


@dataclass(slots=True)
class _Slice:
    left: int = 0
    void_s: float = 0.0
    """The time at which the remainder of the slice expires."""
    size: int = 1
    """Size of the next slice to request."""
    shut_s: float = 0.0
    """The time until which the quota is treated as exhausted."""


class QuotaLeases:
    """The quota slices leased by this server, for up to `keys_max` keys. The least recently used
    key is evicted first.
    """

    def __init__(
        self,
        counter: Counter,
        now_s: Callable[[], float],
        keys_max: int = bounds.QUOTA_PRINCIPALS_MAX,
    ) -> None:
        self._counter = counter
        self._now_s = now_s
        self._slices: BoundedCache[str, _Slice] = BoundedCache(limit=keys_max)

    def take(self, key: str, limit: int, window_s: int, amount: int) -> bool:
        """Spend `amount` of a shared quota. Return False if it is exhausted."""
        now = self._now_s()
        mine = self._slices.use(key, _Slice())
        if now >= mine.void_s and mine.left:
            mine.left, mine.size = 0, max(1, mine.size // 2)
        if mine.left >= amount:
            mine.left -= amount
            return True
        if now < mine.shut_s:
            return False
        missing = amount - mine.left
        for more in sorted({missing, max(missing, mine.size)}, reverse=True):
            taken = self._counter.take(key, limit, window_s, more)
            if taken is None:
                return True
            if taken:
                mine.left += more - amount
                mine.void_s = now + LEASE_S
                mine.size = min(2 * mine.size, max(1, limit // SLICES))
                return True
        mine.shut_s = now + SHUT_S
        return False


def sharing_gauge(registry: CollectorRegistry) -> Gauge:
    """Create the gauge that reports whether this server's rate limits are currently shared."""
    return Gauge(
        "tallystick_limits_shared",
        "1 while rate limits are shared through Redis; 0 while Redis is unavailable and this "
        "server counts locally.",
        registry=registry,
    )


class RedisCounter:
    """A shared usage counter in Redis. A background thread connects and reconnects, so requests
    never wait for an unavailable server.
    """

    def __init__(self, address: RedisAddress, about: str) -> None:
        """Create the shared counter, and start connecting to Redis in the background.

        `about` is a key namespace, such as the chain id, that separates it from other users of the
        same Redis.
        """
        self._redis = address.client(answer_s=ANSWER_S)
        self._windows = RedisStorage(
            "redis://",
            connection_pool=self._redis.connection_pool,
            key_prefix=f"tallystick-limits:{about}",
        )
        self._faults = redis_error_types()
        self._there = False
        self._away = Event()
        self._away.set()
        Thread(target=self._wait_for_it, name="shared-limits", daemon=True).start()

    @property
    def is_available(self) -> bool:
        """Whether the most recent Redis operation succeeded."""
        return self._there

    def take(self, key: str, limit: int, window_s: int, amount: int) -> bool | None:
        if not self._there:
            return None
        try:
            return self._windows.acquire_entry(key, limit, window_s, amount)
        except self._faults:
            self._there = False
            self._away.set()
            return None

    def _wait_for_it(self) -> None:
        told = False
        while self._away.wait():
            try:
                # Probe with a write: PING succeeds even if Redis is full, is a replica or denies
                # writes to this user.
                self._windows.acquire_entry(TRIAL, 1, 1, 1)
            except self._faults as error:
                if not told:
                    log.warning("limits are counted here alone", why=describe_redis_error(error))
                told = True
                time.sleep(AGAIN_S)
                continue
            self._away.clear()
            self._there = True
            if told:
                log.info("limits are shared again")
            told = False
