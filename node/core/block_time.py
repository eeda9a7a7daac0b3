"""Block timestamps: which time a leader assigns, and whether a new proposal's timestamp is
acceptable.

Timeouts use `now_ms`, which is monotonic. Block time follows the wall clock, which operators and
time servers can set forward, or back to before the last final block. Block time never decreases, so
in that case it stands still until the clocks catch up.

- A proposal that is ahead of our clock is delayed. A timestamp equal to the parent's is always
  accepted, so the network keeps running even if block time is ahead of every clock. Block time may
  also advance at half speed, so a slow clock delays a vote only briefly and the lead never grows.
- A proposal that is more than `late_ms` behind our clock is refused, so no leader can hold time
  back for longer. The delay is measured when the proposal is first seen, so fetching transactions
  slowly never makes an honest leader late. The limit grows with each view since the last
  certificate, so a wrong clock cannot stop the network permanently.

`node.runtime.clock` filters the clock readings. Blocks carried over from an earlier view are
exempt, and the caller does not check them.
"""

from dataclasses import dataclass
from datetime import UTC, datetime

from tallystick.network.wire.genesis import Parameters


def choose_block_timestamp(now_ms: int, parent_time_ms: int) -> int:
    """Return the timestamp for a new block: the leader's clock, but never earlier than the parent's
    timestamp.
    """
    return max(now_ms, parent_time_ms)


def earliest_acceptance_ms(time_ms: int, parameters: Parameters) -> int:
    """Return the earliest local time at which a block with the given timestamp may be accepted,
    allowing for clock differences between validators.
    """
    return time_ms - parameters.precision_ms


def is_timestamp_too_old(
    time_ms: int, first_seen_ms: int, view_age: int, parameters: Parameters
) -> bool:
    """Return whether the block's timestamp was too old when the proposal was first seen. A delay of
    exactly `late_ms` is accepted.
    """
    return time_ms < first_seen_ms - parameters.late_ms * (1 + max(0, view_age))


@dataclass(slots=True)
class WallClockTracker:
    """A node's wall clock. It converts monotonic time to wall-clock time, and tracks how far the
    wall clock is from the timestamps of recent blocks.
    """

    ahead_ms: int = 0
    """Offset of the wall clock from `now_ms`. The driver reports changes to it."""
    final_ms: int = 0
    """`now_ms` when the latest block became final on this node, or when it was loaded at
    startup.
    """
    off_ms: int = 0
    """How far the wall clock was ahead of block time at the last check. Negative if it was
    behind.
    """
    _recent_skews_ms: tuple[int, int] = (0, 0)
    """Wall clock minus block timestamp for the last two blocks, measured when votes finalized
    them.
    """
    _has_alerted: bool = False
    """True if the operator has been alerted that the wall clock and block time differ."""

    def to_wall_ms(self, now_ms: int) -> int:
        return now_ms + self.ahead_ms

    def on_block_final(self, time_ms: int, now_ms: int, *, voted: bool) -> None:
        """Record that a block with timestamp `time_ms` became final.

        `voted` is True if it was finalized just now, and False if it may have been fetched long
        afterwards.
        """
        self.final_ms = now_ms
        if voted:
            self._recent_skews_ms = self._recent_skews_ms[1], self.to_wall_ms(now_ms) - time_ms

    def earliest_vote_ms(
        self, time_ms: int, parent_ms: int, final_time_ms: int, parameters: Parameters
    ) -> int:
        """Return the earliest `now_ms` at which a block with timestamp `time_ms` is acceptable.

        `parent_ms` is the parent's timestamp, and `final_time_ms` is that of the latest final
        block.
        """
        if time_ms <= parent_ms:
            return 0
        clock_bound_ms = earliest_acceptance_ms(time_ms, parameters) - self.ahead_ms
        half_speed_bound_ms = self.final_ms + 2 * (time_ms - final_time_ms)
        return min(clock_bound_ms, half_speed_bound_ms)

    def estimate_block_time(self, now_ms: int, final_time_ms: int) -> int:
        """Estimate the timestamp of a block that is built now.

        This is our wall clock, capped at the latest final block's timestamp plus the time elapsed
        since. A clock that is ahead of all others therefore does not make payments expire early.
        """
        return max(
            final_time_ms, min(self.to_wall_ms(now_ms), final_time_ms + now_ms - self.final_ms)
        )

    def update_skew(self, now_ms: int, final_time_ms: int) -> None:
        """Update the measured offset between the wall clock and block time.

        The smaller offset of the last two blocks is used, because a block that waited for votes
        looks old.
        """
        behind_ms = final_time_ms - self.to_wall_ms(now_ms)
        self.off_ms = -behind_ms if behind_ms > 0 else max(0, min(self._recent_skews_ms))

    def check_skew_alert(
        self, now_ms: int, final_time_ms: int, parameters: Parameters
    ) -> str | None:
        """Return a message for the operator if the wall clock has just diverged from block time or
        returned to it, and None otherwise.
        """
        self.update_skew(now_ms, final_time_ms)
        alert = describe_clock_skew(self.off_ms, final_time_ms, parameters)
        if self._has_alerted == (alert is not None):
            return None
        self._has_alerted = alert is not None
        return alert or "this node's clock agrees with the ledger's time again"


def describe_clock_skew(skew_ms: int, final_time_ms: int, parameters: Parameters) -> str | None:
    """Return an operator message that explains the effect of a clock offset, or None if the offset
    does not delay voting.

    `skew_ms` is how far the wall clock is ahead of block time, and is negative if it is behind.
    `final_time_ms` is the timestamp of the latest final block.
    """
    if -parameters.precision_ms <= skew_ms <= parameters.late_ms:
        return None
    if skew_ms > 0:
        return (
            f"this node's clock is {format_seconds(skew_ms)} ahead of the ledger's time; the node "
            "will not vote for new blocks until its clock is corrected"
        )
    return (
        f"this node's clock is {format_seconds(-skew_ms)} behind the ledger's time. If the clock "
        "is wrong, correct it. If it is right, other nodes' clocks were ahead: the ledger's time "
        f"will not advance until clocks reach {format_timestamp(final_time_ms)}, and until then "
        "only payments with a later deadline can settle"
    )


def format_seconds(duration_ms: int) -> str:
    """Format a duration in seconds, such as "600 s" or "0.8 s"."""
    return (
        f"{duration_ms // 1000} s"
        if duration_ms >= 10_000
        else f"{duration_ms // 1000}.{duration_ms % 1000 // 100} s"
    )


def format_timestamp(time_ms: int) -> str:
    """Format a timestamp as a UTC date and time, to the second."""
    try:
        return datetime.fromtimestamp(time_ms // 1000, UTC).strftime("%Y-%m-%d %H:%M:%S UTC")
    except (ValueError, OverflowError, OSError):
        return f"{time_ms} ms since 1970"  # after the year 9999
