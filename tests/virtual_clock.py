"""A wall clock that a test can advance, for a network that runs in the test's process.

The test sets a deadline that a busy machine cannot miss, and then skips to it. Monotonic time,
`datetime.now` and other processes are not affected.
"""

import time
from collections.abc import Iterator
from time import monotonic_ns, time_ns

import pytest

from tallystick.node.runtime.clock import WallClock


class VirtualClock:
    """Runs like the system clock, and is ahead of it by the time that has been skipped."""

    def __init__(self) -> None:
        self._skipped_ns = 0

    def read_ns(self) -> int:
        return time_ns() + self._skipped_ns

    def advance_to(self, time_ms: int) -> None:
        """Skip to a Unix time, unless it has passed. Block time follows after a second."""
        self._skipped_ns += max(0, time_ms * 1_000_000 - self.read_ns())


@pytest.fixture(scope="module")
def virtual_clock() -> Iterator[VirtualClock]:
    """The network's fixture must request this one, so that its nodes start with this clock."""
    clock = VirtualClock()
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(time, "time_ns", clock.read_ns)
        patch.setattr(time, "time", lambda: clock.read_ns() / 1e9)
        patch.setattr(WallClock.__init__, "__defaults__", (clock.read_ns, monotonic_ns))
        yield clock
