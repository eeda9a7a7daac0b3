"""The process's monotonic clock and wall clock, both in milliseconds since the Unix epoch.

`monotonic_ms()` is monotonic and ignores changes to the system clock. It is used for timeouts,
quotas and budgets. Calling the clock object returns wall-clock time, which can jump in either
direction and is used for block time, tokens and ages. A change to the system clock takes effect
only after it has lasted `HOLD_MS`, so a single bad response from a time server is ignored.

`node.core.block_time` detects a wrong clock by comparing it with block time.
"""

import time
from collections.abc import Callable
from typing import Final, Protocol

HOLD_MS: Final = 1_000
"""How long a system clock change must last before it takes effect. All validators wait equally
long, so a network-wide correction reaches them together.
"""

CHECK_INTERVAL_MS: Final = 10
"""Minimum interval between comparisons of the system clock with the monotonic clock."""

CLOCK_TOLERANCE_MS: Final = 5
"""Differences up to this size are treated as measurement noise and not as a clock change."""


class Clock(Protocol):
    """The clock interface used by node components."""

    @property
    def ahead_ms(self) -> int:
        """How far the wall clock is ahead of the monotonic clock, in milliseconds."""
        ...

    def __call__(self) -> int:
        """Return wall-clock time in milliseconds since the Unix epoch."""
        ...

    def monotonic_ms(self) -> int:
        """Return monotonic time in milliseconds: the wall-clock time at startup plus the time
        elapsed since.
        """
        ...


class WallClock:
    """Implementation of `Clock` backed by the system clocks."""

    def __init__(
        self,
        wall_ns: Callable[[], int] = time.time_ns,
        steady_ns: Callable[[], int] = time.monotonic_ns,
    ) -> None:
        self._wall_ns = wall_ns
        self._steady_ns = steady_ns
        self._base_ns = wall_ns() - steady_ns()
        self.ahead_ms = 0
        """How far the system clock has been moved forward since startup, counting only lasting
        changes.
        """
        self._pending_ms = 0
        """A clock change that has not taken effect yet: the smallest offset observed so far."""
        self._pending_since_ns = 0
        """Monotonic time, in nanoseconds, at which the pending change was first observed."""
        self._next_check_ns = 0
        """Monotonic time, in nanoseconds, of the next comparison."""

    def __call__(self) -> int:
        return self.monotonic_ms() + self.ahead_ms

    def monotonic_ms(self) -> int:
        steady_ns = self._steady_ns()
        if steady_ns >= self._next_check_ns:
            self._next_check_ns = steady_ns + CHECK_INTERVAL_MS * 1_000_000
            self._track_clock_jump(steady_ns)
        return (self._base_ns + steady_ns) // 1_000_000

    def _track_clock_jump(self, steady_ns: int) -> None:
        """Detect a jump in the system clock, and apply it to the reported time once it has
        persisted for `HOLD_MS`.

        The smallest offset seen in that period is used, so one bad reading during a small
        correction is harmless.
        """
        offset_ms = (self._wall_ns() - steady_ns - self._base_ns) // 1_000_000 - self.ahead_ms
        if abs(offset_ms) <= CLOCK_TOLERANCE_MS:
            self._pending_ms = 0
        elif offset_ms * self._pending_ms <= 0:  # a new jump, or one in the opposite direction
            self._pending_ms = offset_ms
            self._pending_since_ns = steady_ns
        elif abs(offset_ms) < abs(self._pending_ms):
            self._pending_ms = offset_ms
        has_persisted = steady_ns >= self._pending_since_ns + HOLD_MS * 1_000_000
        if abs(self._pending_ms) > CLOCK_TOLERANCE_MS and has_persisted:
            self.ahead_ms += self._pending_ms
            self._pending_ms = 0
