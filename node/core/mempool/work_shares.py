"""Shares blocks between banks by work (start-time fair queueing), from when taking turns is no
longer fair until the leader has no backlog.

A transaction's work is known only after it has run, so it is estimated from its bank's last block.
A bank can therefore take one block by surprise. It then waits until the other banks have caught up,
or until the period ends.
"""

from collections import Counter
from collections.abc import Collection, Iterable, Iterator, Mapping
from dataclasses import dataclass, field
from heapq import merge
from operator import itemgetter
from typing import Final

from tallystick.contracts.execution_cost import work_of
from tallystick.network.wire.bounds import BLOCK_WORK_MAX
from tallystick.node.core.events import CheckedBody

BUDGET: Final = 1_000_000
"""The load of a block's whole budget. Loads are integers in this scale."""

PERIOD_LOAD: Final = 8 * BUDGET
"""The load after which all banks start level again. That is at most twelve full blocks, and
followers take sixteen without a bank for censorship.
"""


def compute_load(work: int, transactions_max: int, work_max: int) -> int:
    """Return a transaction's part of a budget. A block that is full by count is at least two thirds
    of one, about as much as plain payments use by default.
    """
    load = BUDGET * work // min(work_max, BLOCK_WORK_MAX)
    return min(BUDGET, max(load, 2 * BUDGET // (3 * transactions_max) + 1))


@dataclass(slots=True)
class WorkShares:
    """What each bank has used of this leader's recent blocks."""

    junk_key: int
    transactions_max: int
    work_max: int
    _leads: Counter[int] = field(default_factory=Counter)
    """How much more load each bank has had than the least served one that is waiting."""
    _cost_percents: dict[int, int] = field(default_factory=dict)
    """Each bank's metered work as a percentage of its declared cost."""
    _served_at: Counter[int] = field(default_factory=Counter)
    """The value of `_total_load` after each bank's last transaction."""
    _total_load: int = 0
    _period_start: int = 0

    def record_block(
        self, executed: Iterable[tuple[int, CheckedBody, int]], waiting_banks: Collection[int]
    ) -> None:
        """Record the bank and the work of each transaction in a new block."""
        metered, declared = Counter[int](), Counter[int]()
        for bank, body, work in executed:
            load = compute_load(work, self.transactions_max, self.work_max)
            self._leads[bank] += load
            self._served_at[bank] = self._total_load = self._total_load + load
            metered[bank] += work
            declared[bank] += work_of(body.transaction)
        self._cost_percents |= {bank: 100 * metered[bank] // declared[bank] for bank in metered}
        least = min((self._leads[key] for key in waiting_banks if key != self.junk_key), default=0)
        self._leads -= Counter(dict.fromkeys(self._leads, least))
        if self._total_load >= self._period_start + PERIOD_LOAD:
            self._leads, self._period_start = Counter(), self._total_load

    def select(self, queues: Mapping[int, Iterator[CheckedBody]]) -> list[CheckedBody]:
        """Fill a block in an order that is fair wherever the budget ends it. Of level banks, the
        least recently served goes first.
        """
        banks = sorted(queues, key=lambda bank: self._served_at[bank])
        ranked = [self._rank_queue(bank, queues[bank]) for bank in banks]
        selected: dict[bytes, CheckedBody] = {}
        total_cost = 0
        for _, cost, body in merge(*ranked, key=itemgetter(0)):
            if body.digest in selected:
                continue
            total_cost += cost
            if len(selected) == self.transactions_max or (selected and total_cost > self.work_max):
                break
            selected[body.digest] = body
        return list(selected.values())

    def _rank_queue(
        self, bank: int, queue: Iterator[CheckedBody]
    ) -> Iterator[tuple[int, int, CheckedBody]]:
        """Yield the rank, declared cost and body of up to two budgets' worth of transactions. The
        rank is the bank's lead before the transaction. Junk comes last, except once per period.
        """
        rank, percent, work = self._leads[bank], self._cost_percents.get(bank, 100), 0
        for body in queue:
            if bank == self.junk_key:
                rank = PERIOD_LOAD if work or self._served_at[bank] > self._period_start else 1
            cost = work_of(body.transaction)
            yield rank, cost, body
            estimate = cost * percent // 100
            work += estimate
            if work >= 2 * self.work_max:
                return
            rank += compute_load(estimate, self.transactions_max, self.work_max)
