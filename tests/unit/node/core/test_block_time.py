"""Tests for validating a proposal's timestamp, at and just beyond each limit."""

import pytest

from tallystick.network.wire.genesis import Parameters
from tallystick.node.core.block_time import (
    TimeOfDay,
    acceptable_at,
    clock_alarm,
    shown,
    stamp,
    too_late,
)

PARAMETERS = Parameters(precision_ms=500, late_ms=5_000)


def test_a_leader_stamps_its_clock_but_never_before_the_parent() -> None:
    assert stamp(1_000, 900) == 1_000
    assert stamp(1_000, 1_000) == 1_000
    assert stamp(1_000, 1_001) == 1_001


def test_a_time_is_believable_from_the_precision_on() -> None:
    assert acceptable_at(10_500, PARAMETERS) == 10_000


@pytest.mark.parametrize(("view_age", "allowed_ms"), [(0, 5_000), (1, 10_000), (3, 20_000), (-2, 5_000)])  # fmt: skip
def test_lateness_is_relaxed_by_each_failed_view(view_age: int, allowed_ms: int) -> None:
    seen_ms = 100_000
    assert not too_late(seen_ms - allowed_ms, seen_ms, view_age, PARAMETERS)
    assert too_late(seen_ms - allowed_ms - 1, seen_ms, view_age, PARAMETERS)


def test_a_time_ahead_is_never_late() -> None:
    assert not too_late(10**9, 0, 0, PARAMETERS)


def test_a_time_that_the_parent_has_is_always_believable() -> None:
    clock = TimeOfDay(ahead_ms=-(10**9))
    assert clock.believable_from(5_000, 5_000, 5_000, PARAMETERS) == 0
    assert clock.believable_from(5_001, 5_000, 5_000, PARAMETERS) > 0


def test_a_time_ahead_of_our_clock_waits_for_it_or_goes_on_at_half_speed() -> None:
    clock = TimeOfDay(ahead_ms=0, final_ms=100_000)
    assert clock.believable_from(101_000, 100_000, 100_000, PARAMETERS) == 100_500
    clock.ahead_ms = -60_000
    assert clock.believable_from(101_000, 100_000, 100_000, PARAMETERS) == 102_000


def test_a_leader_that_always_stamps_the_latest_believable_time_never_gets_further_ahead() -> None:
    clock, time_ms, now_ms = TimeOfDay(ahead_ms=-60_000), 100_000, 100_000
    clock.became_final(time_ms, now_ms, voted=True)
    for wait_ms in (1, 7, 1_000, 3, 40) * 40:
        now_ms += wait_ms
        believable = (
            each
            for each in range(time_ms + wait_ms, time_ms - 1, -1)
            if clock.believable_from(each, time_ms, time_ms, PARAMETERS) <= now_ms
        )
        time_ms = next(believable)
        clock.became_final(time_ms, now_ms, voted=True)
    assert time_ms - 100_000 <= (now_ms - 100_000) // 2


def test_a_leader_whose_time_went_on_while_others_stood_still_is_believed() -> None:
    """The clocks ran ahead and were then corrected. Leaders on release 0.1.0 advance block time at
    half speed after that, while current leaders wait.
    """
    clock, put_right_ms = TimeOfDay(ahead_ms=-120_000), 100_000
    for passed_ms in range(0, 60_000, 1_000):
        clock.became_final(put_right_ms, put_right_ms + passed_ms, voted=True)
    now_ms = put_right_ms + 60_000
    goes_on = put_right_ms + 30_000
    assert clock.believable_from(goes_on, put_right_ms, put_right_ms, PARAMETERS) <= now_ms
    assert clock.believable_from(goes_on + 100, put_right_ms, put_right_ms, PARAMETERS) > now_ms


def test_a_clock_that_is_ahead_does_not_move_block_time_beyond_what_has_passed() -> None:
    clock = TimeOfDay(ahead_ms=600_000, final_ms=100_000)
    assert clock.block_time_at(103_000, 100_000) == 103_000
    clock.ahead_ms = -600_000
    assert clock.block_time_at(103_000, 100_000) == 100_000


@pytest.mark.parametrize(("off_ms", "alarms"), [(5_000, False), (5_001, True), (-500, False), (-501, True)])  # fmt: skip
def test_an_alarm_begins_where_a_members_vote_would_wait(off_ms: int, alarms: bool) -> None:
    assert (clock_alarm(off_ms, 100_000, PARAMETERS) is not None) == alarms


def test_a_moment_beyond_the_calendar_is_shown_as_a_number() -> None:
    assert shown(2**52) == f"{2**52} ms since 1970"
