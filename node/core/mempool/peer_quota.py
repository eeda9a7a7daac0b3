"""Per-peer rate limits on work and responses. A request of a few bytes can cost milliseconds of CPU
time and megabytes of traffic.
"""

from collections.abc import Hashable
from dataclasses import dataclass, field
from typing import Final

from tallystick.network.peer_rate_limits import Rate, TokenBucket
from tallystick.network.wire.ids import NodeId

BYTES_PER_MS: Final = 16 * 1024
"""The sustained rate: 16 MB/s, three times what an observer receives at 10,000 transfers per
second.
"""

BURST_MS: Final = 2_000
"""The burst allowance, expressed as time at the sustained rate. It permits eight responses of the
maximum size.
"""


@dataclass(slots=True)
class Allowances:
    """A token bucket for each peer, for one kind of work."""

    rate: Rate
    _buckets: dict[Hashable, TokenBucket] = field(default_factory=dict)

    def has_credit(self, peer: Hashable, now_ms: int) -> bool:
        return peer not in self._buckets or not self._buckets[peer].spend(0, now_ms)

    def charge(self, peer: Hashable, amount: int, now_ms: int) -> None:
        """Charge for work that is already done. The peer may go into debt."""
        self._buckets.setdefault(peer, TokenBucket(self.rate, now_ms)).spend(amount, now_ms)

    def take(self, peer: Hashable, amount: int, now_ms: int) -> bool:
        """Charge for work and return True, unless the peer is in debt."""
        if is_allowed := self.has_credit(peer, now_ms):
            self.charge(peer, amount, now_ms)
        return is_allowed


@dataclass(slots=True)
class PeerRateLimiter:
    """A per-peer rate limiter for one kind of response."""

    bytes_min: int
    """The minimum size that is charged for a response."""
    _paid_until_ms: dict[NodeId, int] = field(default_factory=dict)

    def is_within_limit(self, peer: NodeId, now_ms: int) -> bool:
        """Return False while the peer is over its rate limit. An honest peer then asks another
        validator.
        """
        return self._paid_until_ms.get(peer, 0) <= now_ms + BURST_MS

    def charge(self, peer: NodeId, size: int, now_ms: int) -> None:
        cost_ms = max(size, self.bytes_min) // BYTES_PER_MS
        self._paid_until_ms[peer] = max(now_ms, self._paid_until_ms.get(peer, 0)) + cost_ms
