"""Detects a leader that keeps one bank's transactions out of its blocks, so that it can be
replaced.

A bank's oldest pending transaction is overdue once it has been sent to the current leader twice.
After that, a final block that omits it is unfair to the bank if the block contains none of the
bank's transactions, or contains one that arrived later. An honest leader never builds such a block:
it starts with the bank that has the oldest transaction, includes something from every bank, and
takes each bank's oldest transactions first.

The engine performs the view change. Under Raft, leaders are trusted not to censor, and nothing is
counted.
"""

from collections.abc import Sequence
from dataclasses import dataclass, field

from tallystick.consensus.engine_api import CensorshipDetected, Engine
from tallystick.contracts.execution_cost import work_of
from tallystick.network.wire.genesis import Parameters
from tallystick.network.wire.ids import BodyId
from tallystick.node.core.events import CheckedBody
from tallystick.node.core.mempool.pool import UNKNOWN_BANK, Mempool

UNFAIR_BLOCKS_MAX = 16
"""Number of unfair blocks after which the leader is replaced. It exceeds the number of proposals
that a leader can have in flight when it first sees a transaction, yet a censored bank waits only
milliseconds under load.
"""


@dataclass(slots=True)
class _BankState:
    oldest_id: BodyId
    since_arrival: int
    """The mempool's arrival count when the transaction became overdue. Transactions with higher
    numbers arrived much later.
    """
    unfair_count: int = 0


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
    _resend_marks: tuple[int, ...] = ()
    """The arrival numbers up to which all transactions were sent to this leader, for the last two
    resends. Later ones are not counted, so that a validator cannot unseat the leader by withholding
    a transaction from it alone.
    """
    _banks: dict[int, _BankState] = field(default_factory=dict)

    @classmethod
    def from_parameters(cls, pool: Mempool, parameters: Parameters) -> "CensorshipDetector":
        return cls(pool, parameters.block_transactions_max, parameters.block_work_max)

    def on_view_entered(self) -> None:
        """Reset the counts for a new leader."""
        self._resend_marks = ()
        self._banks.clear()

    def record_resend(self, up_to: int) -> None:
        """Record that all orderable transactions up to arrival number `up_to` were sent to the
        leader. Called about once per second.
        """
        self._resend_marks = (*self._resend_marks, up_to)[-2:]

    def latest_arrivals_by_bank(self, bodies: Sequence[CheckedBody]) -> dict[int, int] | None:
        """For each bank with transactions in a block, return the arrival sequence number of its
        most recently received one. This shows whether the leader skipped older transactions.

        Call this before the transactions leave the mempool. Return None if nothing is overdue, in
        which case a block costs only one comparison.
        """
        if len(self._resend_marks) < 2 or self.pool.oldest_arrival_number > min(self._resend_marks):
            return None
        latest_arrivals: dict[int, int] = {}
        for body in bodies:
            entry = self.pool.get(body.body_id)
            if entry is not None:
                bank = self.pool.bank(entry)
                latest_arrivals[bank] = max(latest_arrivals.get(bank, 0), entry.number)
        return latest_arrivals

    def _oldest_transactions_cost(self, heads: dict[int, tuple[BodyId, int]]) -> int:
        """Return the total execution cost of each bank's oldest transaction."""
        entries = [self.pool.get(body_id) for body_id, _ in heads.values()]
        return sum(work_of(entry.body.transaction) for entry in entries if entry is not None)

    def detect_censorship(
        self, latest_arrivals: dict[int, int], engine: Engine
    ) -> CensorshipDetected | None:
        """Return a censorship event for the engine if a bank has been skipped too often, or None.
        Call this after the block's transactions have left the mempool.
        """
        bank = self.count_unfair_block(latest_arrivals)
        return None if bank is None else CensorshipDetected(engine.status().view, bank)

    def count_unfair_block(self, latest_arrivals: dict[int, int]) -> int | None:
        """Count the block against the leader for each bank whose overdue transaction it skipped.
        Return a bank that has been skipped too often, or None.
        """
        heads = self.pool.oldest_by_bank()
        if (
            len(heads) > self.transactions_max
            or 2 * self._oldest_transactions_cost(heads) > self.work_max
        ):
            return None
        idle_banks = [bank for bank in self._banks if bank not in heads]
        for bank in idle_banks:
            del self._banks[bank]
        overdue_up_to = min(self._resend_marks)
        for bank, (body_id, arrival_number) in sorted(heads.items()):
            if bank == UNKNOWN_BANK or arrival_number > overdue_up_to:
                self._banks.pop(bank, None)
                continue
            bank_state = self._banks.get(bank)
            if bank_state is None or (bank_state.oldest_id != body_id and bank in latest_arrivals):
                self._banks[bank] = _BankState(body_id, self.pool.arrival_count)
                continue
            # The previous oldest transaction may have expired, which does not count as serving the
            # bank.
            bank_state.oldest_id = body_id
            if bank not in latest_arrivals or latest_arrivals[bank] > bank_state.since_arrival:
                bank_state.unfair_count += 1
            if bank_state.unfair_count >= UNFAIR_BLOCKS_MAX:
                return bank
        return None
