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
EXHAUSTED_BACKOFF_S: Final = 0.02
"""Time before Redis is asked again about an exhausted quota. This keeps refusals cheap."""
SLICES_PER_QUOTA: Final = 20
"""A slice is at most the quota divided by this number."""
RESPONSE_TIMEOUT_S: Final = 0.02
"""Redis response timeout. After a timeout, requests bypass Redis until it responds again."""
RETRY_S: Final = 1.0
PROBE_KEY: Final = "trial"
"""Key of a dummy quota that is used to probe Redis."""

log = structlog.get_logger("tallystick.api")


class SharedCounter(Protocol):
    """A usage counter shared by all servers."""

    def take(self, key: str, limit: int, window_s: int, amount: int) -> bool | None:
        """Record `amount` if the window's total stays within `limit`, and return whether it was
        recorded. Return None if the counter is unavailable.
        """
        ...


@dataclass(slots=True)
class _Lease:
    remaining: int = 0
    expires_s: float = 0.0
    """The time at which the remainder of the slice expires."""
    size: int = 1
    """Size of the next slice to request."""
    exhausted_until_s: float = 0.0
    """The time until which the quota is treated as exhausted."""


class QuotaLeases:
    """The quota slices leased by this server, for up to `keys_max` keys. The least recently used
    key is evicted first.
    """

    def __init__(
        self,
        counter: SharedCounter,
        now_s: Callable[[], float],
        keys_max: int = bounds.QUOTA_PRINCIPALS_MAX,
    ) -> None:
        self._counter = counter
        self._now_s = now_s
        self._leases: BoundedCache[str, _Lease] = BoundedCache(limit=keys_max)

    def take(self, key: str, limit: int, window_s: int, amount: int) -> bool:
        """Spend `amount` of a shared quota. Return False if it is exhausted."""
        now_s = self._now_s()
        lease = self._leases.get_or_put(key, _Lease())
        if now_s >= lease.expires_s and lease.remaining:
            # The lease expired before it was used up, so the next one is smaller.
            lease.remaining = 0
            lease.size = max(1, lease.size // 2)
        if lease.remaining >= amount:
            lease.remaining -= amount
            return True
        if now_s < lease.exhausted_until_s:
            return False
        shortfall = amount - lease.remaining
        # Request a whole lease first, and then only what is needed.
        request_sizes = (lease.size, shortfall) if lease.size > shortfall else (shortfall,)
        for request_size in request_sizes:
            is_granted = self._counter.take(key, limit, window_s, request_size)
            if is_granted is None:
                return True  # the shared counter is unavailable, so only local limits apply
            if is_granted:
                lease.remaining += request_size - amount
                lease.expires_s = now_s + LEASE_S
                lease.size = min(2 * lease.size, max(1, limit // SLICES_PER_QUOTA))
                return True
        lease.exhausted_until_s = now_s + EXHAUSTED_BACKOFF_S
        return False


def create_shared_limits_gauge(registry: CollectorRegistry) -> Gauge:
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

    def __init__(self, address: RedisAddress, namespace: str) -> None:
        """Create the shared counter, and start connecting to Redis in the background.

        `namespace` is a key namespace, such as the chain id, that separates it from other users of
        the same Redis.
        """
        self._redis = address.create_client(response_timeout_s=RESPONSE_TIMEOUT_S)
        self._storage = RedisStorage(
            "redis://",
            connection_pool=self._redis.connection_pool,
            key_prefix=f"tallystick-limits:{namespace}",
        )
        self._error_types = redis_error_types()
        self._available = False
        self._disconnected = Event()
        self._disconnected.set()
        Thread(target=self._reconnect_loop, name="shared-limits", daemon=True).start()

    @property
    def is_available(self) -> bool:
        """Whether the most recent Redis operation succeeded."""
        return self._available

    def take(self, key: str, limit: int, window_s: int, amount: int) -> bool | None:
        if not self._available:
            return None
        try:
            return self._storage.acquire_entry(key, limit, window_s, amount)
        except self._error_types:
            self._available = False
            self._disconnected.set()
            return None

    def _reconnect_loop(self) -> None:
        outage_logged = False
        while self._disconnected.wait():
            try:
                # Probe with a write: PING succeeds even if Redis is full, is a replica or denies
                # writes to this user.
                self._storage.acquire_entry(PROBE_KEY, 1, 1, 1)
            except self._error_types as error:
                if not outage_logged:
                    log.warning("limits are counted here alone", why=describe_redis_error(error))
                outage_logged = True
                time.sleep(RETRY_S)
                continue
            self._disconnected.clear()
            self._available = True
            if outage_logged:
                log.info("limits are shared again")
            outage_logged = False
