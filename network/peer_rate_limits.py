"""Per-peer rate limits for each channel, and a temporary ban for peers that send invalid data.

A peer that exceeds its rate loses no frames. Its socket is read later, which slows only that peer.
Invalid data ("garbage") is anything that an honest node never sends, such as undecodable bytes or a
frame on a channel that its role may not use. The caller supplies the current time.
"""

from collections.abc import Mapping
from dataclasses import dataclass

from tallystick.network.wire.frames import Channel

MEGABYTE = 1024 * 1024


@dataclass(frozen=True, slots=True)
class Rate:
    """Token bucket parameters: the refill rate `per_second` and the capacity `burst`."""

    per_second: int
    burst: int


@dataclass(frozen=True, slots=True)
class ChannelBudget:
    bytes: Rate
    frames: Rate


BUDGETS: Mapping[Channel, ChannelBudget] = {
    # After the hello, this channel carries only refusals. Pings and pongs count as its frames.
    Channel.SESSION: ChannelBudget(Rate(1_024, 4_096), Rate(20, 80)),
    # At 500 blocks/s, each block needs 3 frames. A proposal with 4,096 ids is 132 kB.
    Channel.CONSENSUS: ChannelBudget(Rate(16 * MEGABYTE, 16 * MEGABYTE), Rate(5_000, 10_000)),
    # Five times the 20,000 transfers/s (300 bytes each) that a node with verifier cores can check.
    Channel.BODIES: ChannelBudget(Rate(32 * MEGABYTE, 32 * MEGABYTE), Rate(5_000, 10_000)),
    # A follower that catches up at 10,000 transfers/s requests 5 MB/s of blocks.
    Channel.CATCH_UP: ChannelBudget(Rate(32 * MEGABYTE, 32 * MEGABYTE), Rate(1_000, 2_000)),
    # 500 blocks/s at the minimum checkpoint interval of 10 blocks gives 50 signature shares/s.
    Channel.CHECKPOINTS: ChannelBudget(Rate(16 * 1_024, 64 * 1_024), Rate(50, 200)),
}

CONNECTIONS = Rate(1, 8)
"""Established connections. Each makes the node send the peer its pending transactions."""

OVERHEAD_MS = Rate(150, 500)
"""Time spent on the parts of frames that the node neither stores nor verifies, such as requests,
duplicates and unrequested responses. Their sizes say little about their cost.
"""

FRAME_OVERHEAD_MS_MAX = 50
"""The most that one such frame is charged, because the process may have been suspended."""

INVALID_MESSAGES_MAX = 8
"""Invalid messages tolerated. The count drops by one every `INVALID_MESSAGE_DECAY_MS`."""

INVALID_MESSAGE_DECAY_MS = 10_000

PEER_BAN_MS = 30_000
"""How long a peer is banned after it sends too many invalid messages."""


class TokenBucket:
    """A token bucket that can go into debt, so a large frame is accepted and paid for later."""

    __slots__ = ("_rate", "_refilled_at_ms", "_tokens")

    def __init__(self, rate: Rate, now_ms: int) -> None:
        self._rate = rate
        self._tokens = float(rate.burst)
        self._refilled_at_ms = now_ms

    def spend(self, amount: float, now_ms: int) -> int:
        """Consume `amount` tokens, and return the milliseconds to wait (0 unless in debt)."""
        tokens, rate = self._tokens, self._rate
        if now_ms > self._refilled_at_ms:
            tokens = min(
                rate.burst, tokens + (now_ms - self._refilled_at_ms) * rate.per_second / 1_000
            )
            self._refilled_at_ms = now_ms
        self._tokens = tokens = tokens - amount
        return 0 if tokens >= 0 else int(-tokens * 1_000 / rate.per_second) + 1


class PeerBudget:
    """One peer's rate limits and invalid message count. They persist across reconnections."""

    __slots__ = (
        "_banned_until_ms",
        "_buckets",
        "_connections",
        "_decayed_at_ms",
        "_invalid_count",
        "_overhead",
        "invalid_total",
    )

    def __init__(self, now_ms: int, budgets: Mapping[Channel, ChannelBudget] = BUDGETS) -> None:
        self._buckets = {
            channel: (TokenBucket(budget.bytes, now_ms), TokenBucket(budget.frames, now_ms))
            for channel, budget in budgets.items()
        }
        self._connections = TokenBucket(CONNECTIONS, now_ms)
        self._overhead = TokenBucket(OVERHEAD_MS, now_ms)
        self._invalid_count = 0
        self._decayed_at_ms = now_ms
        self._banned_until_ms = 0
        self.invalid_total = 0

    def spend(self, channel: Channel, frames: int, size: int, now_ms: int) -> int:
        """Charge frames totalling `size` bytes, and return the milliseconds to pause reading."""
        byte_bucket, frame_bucket = self._buckets[channel]
        return max(byte_bucket.spend(size, now_ms), frame_bucket.spend(frames, now_ms))

    def charge_overhead(self, elapsed_ms: float, now_ms: int) -> int:
        """Charge a frame to `OVERHEAD_MS`, and return the milliseconds to pause reading."""
        return self._overhead.spend(min(elapsed_ms, FRAME_OVERHEAD_MS_MAX), now_ms)

    def admit_connection(self, now_ms: int) -> bool:
        """Count a new connection, or return False if the peer is banned or reconnects too often."""
        if self.is_banned(now_ms):
            return False
        self._banned_until_ms = now_ms + self._connections.spend(1, now_ms)
        return True

    def record_invalid_message(self, now_ms: int) -> bool:
        """Count an invalid message, and return True if the peer is now banned."""
        self.invalid_total += 1
        decay_steps = (now_ms - self._decayed_at_ms) // INVALID_MESSAGE_DECAY_MS
        if decay_steps > 0:
            self._invalid_count = max(0, self._invalid_count - decay_steps)
            self._decayed_at_ms += decay_steps * INVALID_MESSAGE_DECAY_MS
        self._invalid_count += 1
        if self._invalid_count <= INVALID_MESSAGES_MAX:
            return False
        self._banned_until_ms = now_ms + PEER_BAN_MS
        self._invalid_count = 0
        self._decayed_at_ms = now_ms
        return True

    def is_banned(self, now_ms: int) -> bool:
        return now_ms < self._banned_until_ms
