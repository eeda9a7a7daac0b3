"""Tests for the node's monotonic clock and wall clock, and for which wall clock readings are
trusted.
"""

import time

from tallystick.node.runtime.clock import CLOCK_TOLERANCE_MS, HOLD_MS, WallClock

START_MS = 1_000_000


class Machine:
    """A fake machine with a wall clock and a monotonic clock, both in milliseconds."""

    def __init__(self) -> None:
        self.wall_ms, self.steady_ms = START_MS, 0
        self.clock = WallClock(lambda: self.wall_ms * 1_000_000, lambda: self.steady_ms * 1_000_000)

    def pass_time(self, for_ms: int) -> None:
        """Advance both clocks, reading the node's clock every 10 ms."""
        for _ in range(for_ms // 10):
            self.wall_ms += 10
            self.steady_ms += 10
            self.clock.steady_ms()


def test_the_clock_is_the_time_of_day_in_milliseconds() -> None:
    before = time.time_ns() // 1_000_000
    assert before <= WallClock()() <= time.time_ns() // 1_000_000


def test_time_outs_do_not_notice_that_the_machines_clock_is_set() -> None:
    machine = Machine()
    for by_ms in (600_000, -1_200_000):
        machine.wall_ms += by_ms
        before_ms = machine.clock.steady_ms()
        machine.pass_time(3 * HOLD_MS)
        assert machine.clock.steady_ms() == before_ms + 3 * HOLD_MS


def test_a_changed_clock_counts_once_the_change_has_held() -> None:
    for by_ms in (600_000, -600_000):
        machine = Machine()
        machine.wall_ms += by_ms
        machine.pass_time(HOLD_MS)
        assert machine.clock() == START_MS + HOLD_MS
        machine.pass_time(20)
        assert machine.clock() == machine.wall_ms
        assert machine.clock.ahead_ms == by_ms


def test_one_wrong_reading_never_counts() -> None:
    machine = Machine()
    for _ in range(5):  # a time server that fails repeatedly
        machine.wall_ms += 600_000
        machine.pass_time(50)
        assert machine.clock() == machine.wall_ms - 600_000
        machine.wall_ms -= 600_000
        machine.pass_time(HOLD_MS // 2)
        assert machine.clock() == machine.wall_ms


def test_a_difference_between_two_readings_is_no_change() -> None:
    machine = Machine()
    machine.wall_ms += CLOCK_TOLERANCE_MS
    machine.pass_time(2 * HOLD_MS)
    assert machine.clock.ahead_ms == 0
    machine.wall_ms += 1
    machine.pass_time(2 * HOLD_MS)
    assert machine.clock() == machine.wall_ms


def test_small_steps_that_come_often_are_followed() -> None:
    """Simulate a virtual machine whose host corrects its clock every 0.9 s."""
    machine = Machine()
    for _ in range(100):
        machine.wall_ms += CLOCK_TOLERANCE_MS + 1
        machine.pass_time(900)
        assert abs(machine.clock() - machine.wall_ms) <= 3 * (CLOCK_TOLERANCE_MS + 1)


def test_a_wrong_reading_among_small_steps_does_not_count() -> None:
    machine = Machine()
    machine.wall_ms += 20
    machine.pass_time(HOLD_MS - 20)
    machine.wall_ms += 600_000
    machine.pass_time(40)
    assert machine.clock.ahead_ms == 20
