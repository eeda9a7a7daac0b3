"""Per-peer rate limit on responses. A request of a few bytes can cost milliseconds of CPU time and
megabytes of traffic.
"""

from dataclasses import dataclass, field
from typing import Final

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
        """Charge a response of `size` bytes to the peer."""
        cost_ms = max(size, self.bytes_min) // BYTES_PER_MS
        self._paid_until_ms[peer] = max(now_ms, self._paid_until_ms.get(peer, 0)) + cost_ms
