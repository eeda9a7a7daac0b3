"""Detects a leader that keeps one bank's transactions out of its blocks, so that it can be
replaced.

A bank's oldest pending transaction is overdue once it has been sent to the current leader twice.
After that, a final block is unfair to the bank if it contains none of the bank's transactions. An
honest leader serves every bank within twelve blocks. This count replaces a censor quickly,
and `node.core.proposals.waiting_time` covers a leader that is slow or serves a bank too little.

The engine performs the view change. Under Raft, leaders are trusted not to censor, and nothing is
counted.
"""

from collections.abc import Container, Sequence
from dataclasses import dataclass, field

from tallystick.consensus.engine_api import CensorshipDetected, Engine
from tallystick.contracts.execution_cost import work_of
from tallystick.network.wire.bounds import BLOCK_WORK_MAX
from tallystick.network.wire.genesis import Parameters
from tallystick.network.wire.ids import BodyId
from tallystick.node.core.events import CheckedBody
from tallystick.node.core.mempool.pool import UNKNOWN_BANK, Mempool
from tallystick.node.core.mempool.resending import ResendCoverage

UNFAIR_BLOCKS_MAX = 16
"""Number of unfair blocks after which the leader is replaced. It exceeds the number of proposals
that a leader can have in flight when it first sees a transaction, yet a censored bank waits only
milliseconds under load.
"""


@dataclass(slots=True)
class CensorshipDetector:
    """Counts, for each bank, the final blocks in which the current leader skipped an overdue
    transaction.
    """

    pool: Mempool
    transactions_max: int
    """The block's transaction limit. If more banks than this are waiting, an honest block cannot
    serve them all, and nothing is counted.
    """
    work_max: int
    """The block's execution cost limit. Nothing is counted unless one transaction per bank fits in
    half of it, because the leader's oldest transactions may cost more than ours.
    """
    _resends: tuple[ResendCoverage, ...] = ()
    """The last two resends to this leader. Other transactions are not counted, so that a validator
    cannot unseat the leader by withholding a transaction from it alone.
    """
    _unfair_counts: dict[int, int] = field(default_factory=dict)
    _costly_banks: set[int] = field(default_factory=set)
    """The banks that have spent the last of a block's budget since none was skipped. Each may take
    one more block from an honest leader.
    """

    @classmethod
    def from_parameters(cls, pool: Mempool, parameters: Parameters) -> "CensorshipDetector":
        return cls(pool, parameters.block_transactions_max, parameters.block_work_max)

    def on_view_entered(self) -> None:
        """Reset the counts for a new leader."""
        self._resends = ()
        self._unfair_counts.clear()
        self._costly_banks.clear()

    def record_resend(self, coverage: ResendCoverage) -> None:
        """Record which transactions were sent to the leader. Called about once per second."""
        self._resends = (*self._resends, coverage)[-2:]

    def find_served_banks(self, bodies: Sequence[CheckedBody], work: int = 0) -> set[int] | None:
        """Return the banks that have transactions in a block, whose metered work is `work`.

        Call this before the transactions leave the mempool. Return None if nothing is overdue, in
        which case a block costs only one comparison.
        """
        oldest = self.pool.oldest_arrival_number
        if len(self._resends) < 2 or any(oldest > resend.up_to for resend in self._resends):
            return None
        banks = self.pool.list_banks(bodies)
        if work >= min(self.work_max, BLOCK_WORK_MAX):
            self._costly_banks.update(banks[-1:])
        return set(banks)

    def _oldest_transactions_cost(self, heads: dict[int, tuple[BodyId, int]]) -> int:
        """Return the total execution cost of each bank's oldest transaction."""
        entries = [self.pool.get(body_id) for body_id, _ in heads.values()]
        return sum(work_of(entry.body.transaction) for entry in entries if entry is not None)

    def detect_censorship(
        self, served_banks: Container[int], engine: Engine
    ) -> CensorshipDetected | None:
        """Return a censorship event for the engine if a bank has been skipped too often, or None.
        Call this after the block's transactions have left the mempool.
        """
        bank = self.count_unfair_block(served_banks)
        return None if bank is None else CensorshipDetected(engine.status().view, bank)

    def count_unfair_block(self, served_banks: Container[int]) -> int | None:
        """Count the block against the leader for each bank whose overdue transaction it skipped.
        Return a bank that has been skipped too often, or None.
        """
        heads = self.pool.oldest_by_bank()
        if (
            len(heads) > self.transactions_max
            or 2 * self._oldest_transactions_cost(heads) > self.work_max
        ):
            return None
        # The block at which a transaction is first seen to be overdue does not count.
        self._unfair_counts = counts = {
            bank: 0 if bank in served_banks else self._unfair_counts.get(bank, -1) + 1
            for bank, (_, arrival_number) in heads.items()
            if bank != UNKNOWN_BANK
            and all(resend.includes(bank, arrival_number) for resend in self._resends)
        }
        if not any(counts.values()):
            self._costly_banks.clear()
        count_max = UNFAIR_BLOCKS_MAX + len(self._costly_banks)
        return min((bank for bank in counts if counts[bank] >= count_max), default=None)
