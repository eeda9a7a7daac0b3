"""Decides when the leader proposes a block: immediately under light load, and in larger, less
frequent batches under heavy load.

Even a block with a single transaction costs every node more than a millisecond. Above a few hundred
transactions per second, such blocks would saturate the machine, so the gap between proposals grows
with the arrival rate. A gap based on block size would never grow, because blocks would stay at one
transaction.

A full block is proposed immediately if the pipeline has capacity. Under light load, a transaction
does not wait for the previous block to become final, which would double payment latency.
"""

from dataclasses import dataclass

from tallystick.consensus.engine_api import Timing

LIGHT_PER_S = 50
"""Arrival rate up to which a proposal waits only for pipeline capacity. Four nodes on two cores
need 10 to 20 ms for a single-transaction block, so at 100 per second, overlapping blocks would
saturate the machine.
"""

HEAVY_PER_S = 1_500
"""Arrival rate at and above which a partially filled block waits the full `GAP_MS_MAX`."""

GAP_MS_MAX = 20
"""Maximum gap between two proposals while transactions are pending."""

RATE_SPAN_MS = 250
"""Length of the interval over which the arrival rate is measured."""


@dataclass(slots=True)
class BlockBatcher:
    """Tracks pending transactions and their arrival rate to decide when the next block is due."""

    block_transactions_max: int
    pipeline: int
    timing: Timing
    pending_count: int = 0
    arrived_total: int = 0
    last_proposal_ms: int = 0
    _rate_per_s: int = 0
    _span_start_ms: int = 0
    _span_arrived: int = 0

    def record_load(self, pending_count: int, arrived_total: int, now_ms: int) -> None:
        """Record the number of pending transactions and the total received so far, and update the
        arrival rate.
        """
        self.pending_count, self.arrived_total = pending_count, arrived_total
        span_ms = now_ms - self._span_start_ms
        if span_ms >= RATE_SPAN_MS:
            self._rate_per_s = (arrived_total - self._span_arrived) * 1000 // span_ms
            self._span_start_ms, self._span_arrived = now_ms, arrived_total

    @property
    def gap_ms(self) -> int:
        """How long the leader must wait after its last proposal before it proposes a partially
        filled block. The wait grows with load.
        """
        excess_rate = self._rate_per_s - LIGHT_PER_S
        return max(0, min(GAP_MS_MAX, excess_rate * GAP_MS_MAX // (HEAVY_PER_S - LIGHT_PER_S)))

    def next_proposal_ms(self, in_flight: int, idle_since_ms: int) -> int | None:
        """Return the earliest time at which a block may be proposed, or None if an in-flight block
        must become final first.

        `in_flight` is the number of proposed blocks that are not final. `idle_since_ms` is the time
        of the last proposal.
        """
        if in_flight >= self.pipeline:
            return None
        if self.pending_count >= self.block_transactions_max:
            return 0
        has_light_load = self.pending_count and self._rate_per_s <= LIGHT_PER_S
        if in_flight and not has_light_load:
            return None
        if self.pending_count:
            return self.last_proposal_ms + self.gap_ms
        return idle_since_ms + self.timing.idle_block_ms
