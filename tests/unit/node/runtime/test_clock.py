"""Tests for the node's monotonic clock and wall clock, and for which wall clock readings are
trusted.
"""

import time

from tallystick.node.runtime.clock import CLOCK_TOLERANCE_MS, HOLD_MS, WallClock

START_MS = 1_000_000


class FakeMachine:
    """A fake machine with a wall clock and a monotonic clock, both in milliseconds."""

    def __init__(self) -> None:
        self.wall_ms, self.steady_ms = START_MS, 0
        self.clock = WallClock(lambda: self.wall_ms * 1_000_000, lambda: self.steady_ms * 1_000_000)

    def advance(self, for_ms: int) -> None:
        """Advance both clocks, reading the node's clock every 10 ms."""
        for _ in range(for_ms // 10):
            self.wall_ms += 10
            self.steady_ms += 10
            self.clock.monotonic_ms()


def test_clock_returns_unix_milliseconds() -> None:
    before_ms = time.time_ns() // 1_000_000
    assert before_ms <= WallClock()() <= time.time_ns() // 1_000_000


def test_monotonic_clock_ignores_wall_clock_jumps() -> None:
    machine = FakeMachine()
    for by_ms in (600_000, -1_200_000):
        machine.wall_ms += by_ms
        before_ms = machine.clock.monotonic_ms()
        machine.advance(3 * HOLD_MS)
        assert machine.clock.monotonic_ms() == before_ms + 3 * HOLD_MS


def test_clock_jump_is_adopted_only_if_it_persists() -> None:
    for by_ms in (600_000, -600_000):
        machine = FakeMachine()
        machine.wall_ms += by_ms
        machine.advance(HOLD_MS)
        assert machine.clock() == START_MS + HOLD_MS
        machine.advance(20)
        assert machine.clock() == machine.wall_ms
        assert machine.clock.ahead_ms == by_ms


def test_transient_wrong_reading_is_ignored() -> None:
    machine = FakeMachine()
    for _ in range(5):  # a time server that fails repeatedly
        machine.wall_ms += 600_000
        machine.advance(50)
        assert machine.clock() == machine.wall_ms - 600_000
        machine.wall_ms -= 600_000
        machine.advance(HOLD_MS // 2)
        assert machine.clock() == machine.wall_ms


def test_difference_within_tolerance_is_ignored() -> None:
    machine = FakeMachine()
    machine.wall_ms += CLOCK_TOLERANCE_MS
    machine.advance(2 * HOLD_MS)
    assert machine.clock.ahead_ms == 0
    machine.wall_ms += 1
    machine.advance(2 * HOLD_MS)
    assert machine.clock() == machine.wall_ms


def test_clock_follows_frequent_small_adjustments() -> None:
    """Simulate a virtual machine whose host corrects its clock every 0.9 s."""
    machine = FakeMachine()
    for _ in range(100):
        machine.wall_ms += CLOCK_TOLERANCE_MS + 1
        machine.advance(900)
        assert abs(machine.clock() - machine.wall_ms) <= 3 * (CLOCK_TOLERANCE_MS + 1)


def test_wrong_reading_among_small_adjustments_is_ignored() -> None:
    machine = FakeMachine()
    machine.wall_ms += 20
    machine.advance(HOLD_MS - 20)
    machine.wall_ms += 600_000
    machine.advance(40)
    assert machine.clock.ahead_ms == 20
