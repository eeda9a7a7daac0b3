"""Tests for validating a proposal's timestamp, at and just beyond each limit."""

import pytest

from tallystick.network.wire.genesis import Parameters
from tallystick.node.core.block_time import (
    WallClockTracker,
    choose_block_timestamp,
    describe_clock_skew,
    earliest_acceptance_ms,
    format_timestamp,
    is_timestamp_too_old,
)

PARAMETERS = Parameters(precision_ms=500, late_ms=5_000)


def test_block_time_follows_clock_but_never_precedes_parent() -> None:
    assert choose_block_timestamp(1_000, 900) == 1_000
    assert choose_block_timestamp(1_000, 1_000) == 1_000
    assert choose_block_timestamp(1_000, 1_001) == 1_001


def test_block_time_within_clock_tolerance_is_accepted() -> None:
    assert earliest_acceptance_ms(10_500, PARAMETERS) == 10_000


@pytest.mark.parametrize(
    ("view_age", "allowed_ms"), [(0, 5_000), (1, 10_000), (3, 20_000), (-2, 5_000)]
)
def test_lateness_limit_grows_with_failed_views(view_age: int, allowed_ms: int) -> None:
    seen_ms = 100_000
    assert not is_timestamp_too_old(seen_ms - allowed_ms, seen_ms, view_age, PARAMETERS)
    assert is_timestamp_too_old(seen_ms - allowed_ms - 1, seen_ms, view_age, PARAMETERS)


def test_future_block_time_is_never_considered_late() -> None:
    assert not is_timestamp_too_old(10**9, 0, 0, PARAMETERS)


def test_block_time_equal_to_parent_is_always_accepted() -> None:
    clock = WallClockTracker(ahead_ms=-(10**9))
    assert clock.earliest_vote_ms(5_000, 5_000, 5_000, PARAMETERS) == 0
    assert clock.earliest_vote_ms(5_001, 5_000, 5_000, PARAMETERS) > 0


def test_future_time_waits_for_clock_or_advances_at_half_speed() -> None:
    clock = WallClockTracker(ahead_ms=0, final_ms=100_000)
    assert clock.earliest_vote_ms(101_000, 100_000, 100_000, PARAMETERS) == 100_500
    clock.ahead_ms = -60_000
    assert clock.earliest_vote_ms(101_000, 100_000, 100_000, PARAMETERS) == 102_000


def test_leader_cannot_advance_time_faster_than_half_speed() -> None:
    clock, time_ms, now_ms = WallClockTracker(ahead_ms=-60_000), 100_000, 100_000
    clock.on_block_final(time_ms, now_ms, voted=True)
    for wait_ms in (1, 7, 1_000, 3, 40) * 40:
        now_ms += wait_ms
        acceptable = (
            candidate_ms
            for candidate_ms in range(time_ms + wait_ms, time_ms - 1, -1)
            if clock.earliest_vote_ms(candidate_ms, time_ms, time_ms, PARAMETERS) <= now_ms
        )
        time_ms = next(acceptable)
        clock.on_block_final(time_ms, now_ms, voted=True)
    assert time_ms - 100_000 <= (now_ms - 100_000) // 2


def test_fast_clock_advances_block_time_only_by_elapsed_time() -> None:
    clock = WallClockTracker(ahead_ms=600_000, final_ms=100_000)
    assert clock.estimate_block_time(103_000, 100_000) == 103_000
    clock.ahead_ms = -600_000
    assert clock.estimate_block_time(103_000, 100_000) == 100_000


@pytest.mark.parametrize(
    ("off_ms", "alarms"), [(5_000, False), (5_001, True), (-500, False), (-501, True)]
)
def test_clock_alert_fires_when_skew_exceeds_vote_tolerance(off_ms: int, alarms: bool) -> None:
    assert (describe_clock_skew(off_ms, 100_000, PARAMETERS) is not None) == alarms


def test_out_of_range_time_is_formatted_as_number() -> None:
    assert format_timestamp(2**52) == f"{2**52} ms since 1970"
