"""Counts quotas over several gateways: each takes a slice of a quota from Redis, and spends it by itself for some milliseconds.

So a busy client costs a round trip for each slice, not for each request. Slices grow with the client's speed, up to a twentieth of its quota.
All gateways together take no more than the quota in any second, and spend a slice up to `LEASE_S` later. While Redis is away, each counts by
itself. Redis counts with the moving window of the package `limits`, which is exact; its sliding window only estimates.
"""

import time
from collections import OrderedDict
from collections.abc import Callable
from dataclasses import dataclass
from threading import Event, Thread
from typing import Final, Protocol

import structlog
from limits.storage import RedisStorage
from prometheus_client import CollectorRegistry, Gauge

from tallystick.server import bounds
from tallystick.server.ratelimit.redis_address import RedisAddress, fault_words, redis_faults

LEASE_S: Final = 0.1
"""After which the rest of a slice is void: whoever has stopped asking must not hold it."""
SHUT_S: Final = 0.02
"""How long a spent quota is not asked for again: refusals must cost little."""
SLICES: Final = 20
"""The largest slice is this part of a quota."""
ANSWER_S: Final = 0.02
"""How long a request may wait for Redis. Afterwards nobody does, until it answers again."""
AGAIN_S: Final = 1.0
TRIAL: Final = "trial"
"""A quota of nobody's, by which Redis is tried."""

log = structlog.get_logger("tallystick.api")


class Counter(Protocol):
    """What all gateways have admitted."""

    def take(self, key: str, limit: int, window_s: int, amount: int) -> bool | None:
        """Count `amount` if the window then holds at most `limit`, and return whether it does; None: nobody can say now."""
        ...


@dataclass(slots=True)
class _Slice:
    left: int = 0
    void_s: float = 0.0
    """When what is left becomes void."""
    size: int = 1
    """Of the next one."""
    shut_s: float = 0.0
    """Until when the quota counts as spent."""


class Leases:
    """The slices that one gateway has, at most `keys_max`; the one that has been idle longest is dropped first."""

    def __init__(
        self,
        counter: Counter,
        now_s: Callable[[], float],
        keys_max: int = bounds.QUOTA_PRINCIPALS_MAX,
    ) -> None:
        self._counter = counter
        self._now_s = now_s
        self._keys_max = keys_max
        self._slices: OrderedDict[str, _Slice] = OrderedDict()

    def take(self, key: str, limit: int, window_s: int, amount: int) -> bool:
        """Spend `amount` of a quota. False if the gateways have spent it all."""
        now = self._now_s()
        mine = self._slices.setdefault(key, _Slice())
        self._slices.move_to_end(key)
        if len(self._slices) > self._keys_max:
            self._slices.popitem(last=False)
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
    """Return the metric that says whether this gateway counts with others now."""
    return Gauge(
        "tallystick_limits_shared",
        "1 while gateways count their limits together; 0 while each counts by itself, for want of their Redis.",
        registry=registry,
    )


class RedisCounter:
    """The count in Redis. A thread connects and waits for it to come back; requests only use a connection that works."""

    def __init__(self, address: RedisAddress, about: str) -> None:
        """`about`: what the quotas belong to, such as a network: others in the same Redis do not count."""
        self._redis = address.client(answer_s=ANSWER_S)
        self._windows = RedisStorage(
            "redis://",
            connection_pool=self._redis.connection_pool,
            key_prefix=f"tallystick-limits:{about}",
        )
        self._faults = redis_faults()
        self._there = False
        self._away = Event()
        self._away.set()
        Thread(target=self._wait_for_it, name="shared-limits", daemon=True).start()

    @property
    def is_there(self) -> bool:
        """Whether Redis counted when it was last asked to."""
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
                # PING would succeed where writes are refused: in a full Redis, in a replica, for a user without the right.
                self._windows.acquire_entry(TRIAL, 1, 1, 1)
            except self._faults as error:
                if not told:
                    log.warning("limits are counted here alone", why=fault_words(error))
                told = True
                time.sleep(AGAIN_S)
                continue
            self._away.clear()
            self._there = True
            if told:
                log.info("limits are shared again")
            told = False
