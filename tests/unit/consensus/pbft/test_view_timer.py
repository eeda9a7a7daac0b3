"""Tests for the PBFT view timeout."""

from tallystick.consensus.pbft.view_timer import LATE_TICK_MS, ViewTimer
from tests.unit.consensus.pbft.cluster import TIMING

TIMEOUT = TIMING.view_timeout_ms
IDLE = TIMING.idle_block_ms


def make_synchronizer(now_ms: int = 0) -> ViewTimer:
    synchronizer = ViewTimer(TIMING)
    synchronizer.on_view_entered(now_ms)
    return synchronizer


def test_view_expires_exactly_at_timeout() -> None:
    synchronizer = make_synchronizer(1_000)
    assert not synchronizer.check_timeout(1_000 + TIMEOUT - 1)
    assert synchronizer.check_timeout(1_000 + TIMEOUT)


def test_timeout_doubles_per_failed_view_up_to_cap() -> None:
    synchronizer = make_synchronizer()
    timeouts = []
    for failed in range(40):
        synchronizer.failed_views = failed
        timeouts.append(synchronizer.timeout_ms)
    assert timeouts[:4] == [TIMEOUT, 2 * TIMEOUT, 4 * TIMEOUT, 8 * TIMEOUT]
    assert set(timeouts[3:]) == {TIMING.view_timeout_ms_max}


def test_final_block_resets_timeout() -> None:
    synchronizer = make_synchronizer()
    synchronizer.failed_views = 3
    synchronizer.on_block_final(90, has_work=True)
    assert synchronizer.failed_views == 0
    assert synchronizer.deadline_ms == 90 + synchronizer.timeout_ms


def test_idle_network_deadline_includes_idle_time() -> None:
    synchronizer = make_synchronizer()
    synchronizer.on_block_final(10, has_work=False)
    assert synchronizer.deadline_ms == 10 + IDLE + synchronizer.timeout_ms
    synchronizer.on_pending_work_changed(has_work=True, now_ms=20)
    assert synchronizer.deadline_ms == 20 + synchronizer.timeout_ms
    synchronizer.on_pending_work_changed(has_work=True, now_ms=30)
    assert synchronizer.deadline_ms == 20 + synchronizer.timeout_ms, "more work does not put it off"


def test_timer_starts_only_after_quorum_leaves_view() -> None:
    synchronizer = make_synchronizer()
    synchronizer.on_view_left(50)
    assert synchronizer.deadline_ms is None
    assert not synchronizer.check_timeout(10**9)
    deadlines: list[int | None] = []
    for now_ms in (60, 90):
        synchronizer.on_quorum_left_view(now_ms)
        deadlines.append(synchronizer.deadline_ms)
    assert deadlines == [60 + TIMEOUT, 60 + TIMEOUT], "said once"


def test_late_tick_extends_timeout_once() -> None:
    """A late tick means that this node was paused, not the leader. The timeout is extended by half,
    once.
    """
    synchronizer = make_synchronizer()
    late_ms = TIMEOUT + LATE_TICK_MS + 1
    assert not synchronizer.check_timeout(late_ms)
    assert synchronizer.deadline_ms == late_ms + TIMEOUT - TIMEOUT // 2
    assert synchronizer.check_timeout(late_ms + TIMEOUT)
    assert synchronizer.check_timeout(late_ms + 10 * TIMEOUT), "forgiven already"


def test_tick_at_lateness_limit_does_not_extend_timeout() -> None:
    assert make_synchronizer().check_timeout(TIMEOUT + LATE_TICK_MS)


def test_timeout_is_cut_to_one_third_for_suspected_leader() -> None:
    synchronizer = make_synchronizer()
    synchronizer.on_leader_disconnected(10)
    assert synchronizer.deadline_ms == 10 + TIMEOUT // 3


def test_in_flight_block_does_not_clear_suspicion_of_leader() -> None:
    """The other validators' votes finalize the dead leader's last proposal. Restarting the full
    timeout at that point would prolong the outage.
    """
    synchronizer = make_synchronizer()
    synchronizer.on_leader_disconnected(10)
    synchronizer.on_block_final(20, has_work=True)
    assert synchronizer.deadline_ms == 20 + TIMEOUT // 3
    synchronizer.on_block_final(30, has_work=False)
    assert synchronizer.deadline_ms == 30 + TIMING.idle_block_ms + TIMEOUT // 3, (
        "nothing is owed yet"
    )
    synchronizer.on_leader_reconnected()
    synchronizer.on_block_final(40, has_work=True)
    assert synchronizer.deadline_ms == 40 + synchronizer.timeout_ms


def test_new_view_clears_suspicion_of_leader() -> None:
    synchronizer = make_synchronizer()
    synchronizer.on_leader_disconnected(10)
    synchronizer.on_view_entered(400)
    assert synchronizer.deadline_ms == 400 + TIMEOUT


def test_suspecting_leader_after_failed_view_does_not_shorten_timeout() -> None:
    synchronizer = make_synchronizer()
    synchronizer.failed_views = 1
    synchronizer.on_leader_disconnected(10)
    assert synchronizer.deadline_ms == 2 * TIMEOUT


def test_timeout_adapts_to_block_interval() -> None:
    synchronizer = make_synchronizer()
    for now_ms in range(80, 80 * 60, 80):
        synchronizer.on_block_final(now_ms, has_work=True)
    assert synchronizer.timeout_ms > 2 * TIMEOUT
    assert synchronizer.timeout_ms <= TIMING.view_timeout_ms_max
    fast = make_synchronizer()
    for now_ms in range(5, 500, 5):
        fast.on_block_final(now_ms, has_work=True)
    assert fast.timeout_ms == TIMEOUT
