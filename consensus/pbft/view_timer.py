"""The PBFT view timer, which decides when to complain because no block has become final.

The timer restarts with every final block, and the timeout doubles after each failed view, up to a
maximum. It is never shorter than four average block intervals. An idle network produces an empty
block every `idle_block_ms`, so a failed leader is always detected. The measured delay of links and
disks can raise the timeout beyond its maximum.

A late tick means that this process was paused and not that the leader failed, so the timer is
extended once by half the timeout. If the connection to the leader is lost, the timeout drops to a
third of the base timeout.

`consensus.pbft.leader_term` covers a leader whose blocks become final while transactions wait.
"""

from dataclasses import dataclass

from tallystick.consensus.engine_api import Timing
from tallystick.consensus.pbft.leader_term import WAITS_PER_TERM

RESEND_MS_MIN = 150
LATE_TICK_MS = 150
INTERVALS_PER_TIMEOUT = 4
INTERVAL_MS_MAX = 2_000


@dataclass(slots=True)
class ViewTimer:
    """The timer of the current view."""

    timing: Timing
    failed_views: int = 0
    """Number of consecutive views that produced no final block."""
    measured_block_time_ms: int = 0
    """See `DelayMeasured`. A final block does not reset it."""
    has_refused_proposal: bool = False
    """True if we have refused the next block, so that waiting for slow links would not help."""
    _interval_ms: int = 0
    """Moving average of the interval between final blocks while transactions are pending."""
    _started_ms: int = 0
    _earliest_timeout_ms: int = 0
    _due_from_ms: int | None = None
    _idle_allowance_ms: int = 0
    _is_running: bool = True
    _has_expired: bool = False
    _was_extended: bool = False
    _suspect_until_ms: int | None = None
    _is_leader_disconnected: bool = False
    """True if the connection to the leader was lost. Its last blocks may still become final, but no
    new ones will arrive.
    """

    @property
    def timeout_ms(self) -> int:
        """How long to wait for a final block in this view."""
        backoff_ms = self._backoff_ms
        if self.has_refused_proposal:
            return backoff_ms
        return max(backoff_ms, self.measured_block_time_ms)

    @property
    def is_network_slow(self) -> bool:
        return self.measured_block_time_ms > self.timing.view_timeout_ms

    def is_stuck(self, now_ms: int) -> bool:
        """Return True while the timer is stopped, or once half the timeout has passed. The measured
        delay and a new term do not count, so that they never postpone a retransmission.
        """
        deadline_ms = self._compute_deadline_ms(earliest_ms=0)
        return deadline_ms is None or deadline_ms - now_ms < self.timeout_ms - self._backoff_ms // 2

    @property
    def _backoff_ms(self) -> int:
        adaptive_ms = INTERVALS_PER_TIMEOUT * self._interval_ms
        wait_ms = max(self.timing.view_timeout_ms, adaptive_ms)
        if self.failed_views:
            wait_ms <<= min(self.failed_views, 10)
        return min(wait_ms, self.timing.view_timeout_ms_max)

    @property
    def next_block_due_ms(self) -> int:
        """The time at which the next final block is due. It is unaffected by view changes and may
        be in the future.
        """
        return self._due_from_ms if self._due_from_ms is not None else self._started_ms

    @property
    def resend_interval_ms(self) -> int:
        return max(RESEND_MS_MIN, self.timing.view_timeout_ms // 2)

    def on_block_final(self, now_ms: int, has_work: bool) -> None:
        """Restart the view timer after a block becomes final.

        `has_work` is True if transactions are pending.
        """
        self.failed_views = 0
        if not self._idle_allowance_ms:
            # Average over about eight blocks. Idle intervals are skipped, because they say nothing
            # about load.
            sample_ms = min(now_ms - self._started_ms, INTERVAL_MS_MAX)
            self._interval_ms += (sample_ms - self._interval_ms) // 8
        idle_allowance_ms = 0 if has_work else self.timing.idle_block_ms
        self._due_from_ms = now_ms + idle_allowance_ms
        self._restart(now_ms, idle_allowance_ms)

    def on_pending_work_changed(self, has_work: bool, now_ms: int) -> None:
        """Adjust the view timer to whether transactions are pending. If they are, the leader must
        produce a block now; otherwise it may wait for the idle block interval.
        """
        if (
            has_work
            and self._idle_allowance_ms
            and now_ms < self._started_ms + self._idle_allowance_ms
        ):
            self._due_from_ms = now_ms
            self._restart(now_ms, 0)
        elif not has_work and self._is_running and not self._idle_allowance_ms:
            self._idle_allowance_ms = self.timing.idle_block_ms

    def on_view_entered(self, now_ms: int) -> None:
        """Restart the timer on entering a new view, whose first block is due immediately."""
        self._is_running, self._is_leader_disconnected = True, False
        self._restart(now_ms, 0)

    def allow_full_term(self, term_started_ms: int) -> None:
        """Give a leader that has opened its view time to take over, unless it disconnects. Its
        predecessor could otherwise make it time out, by leaving it blocks to fetch.
        """
        self._earliest_timeout_ms = term_started_ms + WAITS_PER_TERM * self.timing.view_timeout_ms

    def on_quorum_connected(self, now_ms: int) -> None:
        """Restart the timer when a quorum is connected again."""
        if self._is_running:
            self._restart(now_ms, 0)

    def on_view_left(self, now_ms: int) -> None:
        """Stop the timer when this validator leaves a view. It stays stopped until a quorum has
        also left, so that this validator does not run ahead through views on its own.
        """
        self._is_running, self._earliest_timeout_ms = False, 0
        self._is_leader_disconnected = False  # the next leader gets the whole timeout
        self._restart(now_ms, 0)

    def on_quorum_left_view(self, now_ms: int) -> None:
        """Restart the timer once a quorum has left the view, because the next leader must now start
        the new one.
        """
        if not self._is_running:
            self._is_running = True
            self._restart(now_ms, 0)

    def on_leader_disconnected(self, now_ms: int) -> None:
        """Shorten the timeout because the connection to the leader was lost."""
        self._is_leader_disconnected = True
        if not self.failed_views:
            self._suspect_until_ms = now_ms + self.timing.view_timeout_ms // 3

    def on_leader_reconnected(self) -> None:
        """Restore the normal timeout, starting with the next block, because the leader has
        reconnected.
        """
        self._is_leader_disconnected = False

    @property
    def deadline_ms(self) -> int | None:
        """The time at which the view times out, or None if the timer has stopped or expired."""
        return self._compute_deadline_ms(self._earliest_timeout_ms)

    def _compute_deadline_ms(self, earliest_ms: int) -> int | None:
        if not self._is_running or self._has_expired:
            return None
        wait_until_ms = max(
            earliest_ms, self._started_ms + self._idle_allowance_ms + self.timeout_ms
        )
        if self._suspect_until_ms is not None:
            return min(wait_until_ms, self._suspect_until_ms)
        return wait_until_ms

    def check_timeout(self, now_ms: int) -> bool:
        """Return True if the view has timed out. If the tick is so late that this process must have
        been paused, extend the timer once instead.
        """
        deadline_ms = self.deadline_ms
        if deadline_ms is None or now_ms < deadline_ms:
            return False
        if now_ms > deadline_ms + LATE_TICK_MS and not self._was_extended:
            self._started_ms, self._idle_allowance_ms = now_ms - self.timeout_ms // 2, 0
            self._suspect_until_ms, self._was_extended = None, True
            return False
        return True

    def expire(self) -> None:
        """Count the view as failed, and stop the timer until it is next restarted."""
        if not self._has_expired:
            self._has_expired = True
            self.failed_views += 1

    def _restart(self, now_ms: int, idle_allowance_ms: int) -> None:
        """Restart the view timer, allowing the leader the given extra delay before its next block
        is due.
        """
        if self._due_from_ms is None:
            self._due_from_ms = now_ms
        self._started_ms, self._idle_allowance_ms = now_ms, idle_allowance_ms
        self._was_extended, self._suspect_until_ms = False, None
        self._has_expired = False
        if self._is_leader_disconnected:
            self.on_leader_disconnected(now_ms + idle_allowance_ms)
