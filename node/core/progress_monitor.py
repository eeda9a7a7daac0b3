"""Measures two faults that final blocks hide: payments that wait, and a validator that does not
vote. It samples once a second, off the payment path, and never influences consensus.
"""

from dataclasses import dataclass

from tallystick.node.core.mempool.pending_age import PendingAge


@dataclass(slots=True)
class ProgressMonitor:
    """The durations that a validator reports to its operator."""

    pending_age: PendingAge
    height: int
    """The last final height at the previous sample."""
    has_voted: bool = False
    """Whether a block that this node voted for has become final since that sample."""
    oldest_pending_ms: int = 0
    """How long the oldest transaction of any bank has been ready for a block."""
    not_voting_ms: int = 0
    """For how long blocks have become final without this validator's vote."""
    _not_voting_since_ms: int | None = None

    def sample(self, height: int, is_voter: bool, now_ms: int) -> None:
        """Update both durations. A node outside the validator set reports neither."""
        if self.has_voted or not is_voter:
            self._not_voting_since_ms, self.not_voting_ms = None, 0
        elif height > self.height:
            self._not_voting_since_ms = self._not_voting_since_ms or now_ms
            self.not_voting_ms = now_ms - self._not_voting_since_ms
        self.height, self.has_voted = height, False
        since_ms = self.pending_age.find_oldest_arrival_ms(now_ms)
        self.oldest_pending_ms = now_ms - since_ms if is_voter and since_ms is not None else 0
