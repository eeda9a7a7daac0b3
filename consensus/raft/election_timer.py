"""The Raft election timer (Ongaro's thesis, sections 3.4, 4.2.3 and 9.6).

Timeouts are randomized so that validators do not all campaign simultaneously. After the first
failed attempt, the timeout doubles with each further failure, up to a maximum. A validator that has
recently heard from a leader does not vote for other candidates (leader stickiness). The measured
delay of links and disks can raise the timeout beyond its maximum.

A pre-vote is not disruptive, so it is retried after a third of the timeout, and a validator that
grants one delays its own by the same amount. A late tick means that this process was paused and not
that the leader failed. The caller supplies randomness as a stream of non-negative integers.
"""

from collections.abc import Iterator
from dataclasses import dataclass

from tallystick.consensus.engine_api import Timing
from tallystick.network.wire.digest import Tag

LATE_TICK_MS = 150

CONTESTED_ELECTIONS = 3
"""After this many failed attempts, replies probably take longer than the interval of retries."""

_JITTER = Tag(b"tallystick/raft-jitter")


def generate_jitter(seed: bytes) -> Iterator[int]:
    """Yield an endless, deterministic stream of pseudo-random integers derived from `seed`."""
    count = 0
    while True:
        yield int.from_bytes(_JITTER.hash(seed + count.to_bytes(8, "big"))[:4], "big")
        count += 1


@dataclass(slots=True)
class ElectionTimer:
    """The election timer of a follower or candidate."""

    timing: Timing
    jitter: Iterator[int]
    failed_elections: int = 0
    """Number of consecutive elections and terms that produced no final block."""
    deadline_ms: int = 0
    no_campaign_until_ms: int = 0
    """After stepping down as leader, we do not campaign until this time."""
    _measured_block_time_ms: int = 0
    _wait_ms: int = 0
    _last_leader_contact_ms: int | None = None
    _was_extended: bool = False

    @property
    def timeout_max_ms(self) -> int:
        """The maximum election timeout. The minimum is half of this value."""
        return max(self._backoff_ms, self._measured_block_time_ms)

    @property
    def _backoff_ms(self) -> int:
        """The same without the measured delay, which does not lengthen the gaps between
        heartbeats.
        """
        wait_ms = self.timing.view_timeout_ms << max(0, min(self.failed_elections, 11) - 1)
        return max(2, min(wait_ms, self.timing.view_timeout_ms_max))

    @property
    def heartbeat_ms(self) -> int:
        return max(1, self.timing.view_timeout_ms // 8)

    @property
    def stall_timeout_ms(self) -> int:
        """How long a final block may be overdue before the leader steps down."""
        stall_ms = min(4 * self.timeout_max_ms, 2 * self.timing.view_timeout_ms_max)
        return max(stall_ms, 2 * self._measured_block_time_ms)

    @property
    def is_network_slow(self) -> bool:
        return self._measured_block_time_ms > self.timing.view_timeout_ms

    def on_delay_measured(self, block_time_ms: int, now_ms: int) -> None:
        """Adapt the timeouts, including the one that is running. See `DelayMeasured`."""
        previous_ms = self.timeout_max_ms
        self._measured_block_time_ms = block_time_ms
        wait_ms = self._wait_ms
        if self.timeout_max_ms != previous_ms:
            scaled_ms = wait_ms * self.timeout_max_ms // previous_ms
            self._wait_ms = min(self.timeout_max_ms, max(self.timeout_max_ms // 2, scaled_ms))
        if self._last_leader_contact_ms is None and self._wait_ms > wait_ms:
            self.deadline_ms += self._wait_ms - wait_ms
        elif self._wait_ms < wait_ms:
            self.deadline_ms = min(self.deadline_ms, now_ms + self._wait_ms)

    def restart(self, now_ms: int) -> None:
        """Restart the timer with a new random timeout."""
        half_ms = self.timeout_max_ms // 2
        self._wait_ms = half_ms + next(self.jitter) % (half_ms + 1)
        self.deadline_ms, self._was_extended = now_ms + self._wait_ms, False

    def retry(self, now_ms: int) -> None:
        """Restart the timer with the shorter timeout used to retry a pre-vote."""
        self.restart(now_ms)
        self.deadline_ms = now_ms + max(1, self._wait_ms // 3)

    def defer_election(self, now_ms: int, is_better_candidate: bool = False) -> None:
        """Delay our own election briefly, because we granted another validator's pre-vote.

        On a slow network, wait beyond a better candidate's next retry. Late replies would otherwise
        make both of us candidates, and split the vote.
        """
        is_slow = self.is_network_slow or self.failed_elections >= CONTESTED_ELECTIONS
        wait_ms = self._wait_ms if is_slow and is_better_candidate else self._wait_ms // 3
        self.deadline_ms = max(self.deadline_ms, now_ms + wait_ms)

    def on_leader_contact(self, now_ms: int) -> None:
        """Reset the timer after receiving a message from the leader."""
        self._last_leader_contact_ms = now_ms
        wait_ms = self._wait_ms * self._backoff_ms // self.timeout_max_ms
        self.deadline_ms, self._was_extended = now_ms + wait_ms, False

    def clear_leader_contact(self) -> None:
        """End leader stickiness, because the leader's term is over."""
        self._last_leader_contact_ms = None

    def on_leader_disconnected(self, now_ms: int) -> None:
        """End leader stickiness and shorten the timeout, because the connection to the leader was
        lost.
        """
        self._last_leader_contact_ms = None
        self.deadline_ms = min(self.deadline_ms, now_ms + self._wait_ms // 3)

    def has_recent_leader_contact(self, now_ms: int) -> bool:
        """Return True if we heard from a leader recently and must therefore ignore vote requests
        (leader stickiness).
        """
        return (
            self._last_leader_contact_ms is not None
            and now_ms < self._last_leader_contact_ms + self._backoff_ms // 2
        )

    def check_timeout(self, now_ms: int) -> bool:
        """Return True if the election timeout has elapsed. If the tick is so late that this process
        must have been paused, extend the timer once instead.
        """
        if now_ms < self.deadline_ms:
            return False
        if now_ms > self.deadline_ms + LATE_TICK_MS and not self._was_extended:
            self.deadline_ms, self._was_extended = now_ms + self._wait_ms // 4, True
            return False
        return True

    def reset_backoff(self) -> None:
        """Reset the timeout backoff after a block becomes final."""
        self.failed_elections = 0
