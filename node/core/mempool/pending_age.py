"""Tracks when the mempool's transactions arrived, without storing a time for each."""

from collections import deque
from dataclasses import dataclass, field
from typing import Final

from tallystick.node.core.mempool.pool import Mempool

RESOLUTION_MS: Final = 50
"""Arrivals within this time share a sample."""

SAMPLES_MAX: Final = 4_096
"""Samples kept. Beyond this, the newest is extended, so ages can only be overstated."""


@dataclass(slots=True)
class PendingAge:
    pool: Mempool
    _samples: deque[tuple[int, int]] = field(default_factory=deque)
    """The last arrival number and the first arrival time of each group of transactions."""
    _recorded_count: int = 0

    def record_arrivals(self, now_ms: int) -> None:
        """Record the transactions that have arrived since the last call."""
        if self._recorded_count == self.pool.arrival_count:
            return
        self._recorded_count = self.pool.arrival_count
        samples, since_ms = self._samples, now_ms
        if samples and (now_ms < samples[-1][1] + RESOLUTION_MS or len(samples) == SAMPLES_MAX):
            _, since_ms = samples.pop()
        samples.append((self._recorded_count, since_ms))

    def find_oldest_arrival_ms(self, now_ms: int) -> int | None:
        """Return when the oldest orderable transaction of any bank arrived, or None."""
        samples, oldest = self._samples, self.pool.find_oldest_bank_transaction()
        if oldest is None:
            samples.clear()
            return None
        while samples and samples[0][0] < oldest.number:
            samples.popleft()
        if not samples:  # it has only just arrived, or been attributed to a bank
            samples.append((self.pool.arrival_count, now_ms))
        return samples[0][1]
