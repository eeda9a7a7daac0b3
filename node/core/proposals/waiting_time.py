"""Detects a leader that lets payments wait although blocks keep becoming final.

A round is late for a bank if a transaction that was sent to the leader before it is still pending
after it. The leader then had work throughout, so an honest one has met three rules:

- Pace: it has finalized `ROUND_LOAD`, because a round is longer than that takes. The time that
  the transactions took to verify is excused.
- Share: it has given no other bank more than this one, except for one surprise per period.
- Order: it has taken this bank's transactions oldest first. It announces its backlog, so we have
  heard of all that are ahead, even of those that a malicious validator hides from us.

Only the load that meets the last two rules counts towards the first. A shortfall adds to the
leader's debt to the bank, and the leader is replaced once it owes `LATE_ROUNDS_MAX` rounds.
Slow links and machines stretch the rounds. Each then counts for more, and must also be fair by
itself, so that the wait does not grow with them.
"""

from collections import Counter, deque
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass, field
from itertools import chain, zip_longest
from operator import attrgetter
from typing import Final

from tallystick.contracts.execution_cost import work_of
from tallystick.network.wire.genesis import Parameters
from tallystick.network.wire.ids import NodeId
from tallystick.node.core.events import CheckedBody
from tallystick.node.core.mempool.pool import (
    OWN_WAITING_MAX,
    UNKNOWN_BANK,
    Mempool,
    PendingTransaction,
)
from tallystick.node.core.mempool.resending import SHORT_ID_BYTES, ResendCoverage, select_for_resend
from tallystick.node.core.mempool.tx_origins import NO_ENTRY_NODE
from tallystick.node.core.mempool.work_shares import BUDGET, PERIOD_LOAD, compute_load

LATE_ROUNDS_MAX: Final = 5
"""With rounds of a second, a leader is replaced six to eight seconds after a payment arrived."""

ROUND_LOAD: Final = 2 * BUDGET
"""What a late round must finalize: two blocks that are full by work, or three by count."""

ANNOUNCEMENT_ROUNDS: Final = 2
"""How long the leader has to announce what is ahead of a transaction that we have sent."""

PERIOD_BLOCKS_MAX: Final = 2 * PERIOD_LOAD // BUDGET
"""The most blocks of at least half a budget in a period."""

Queues = Mapping[int, Sequence[PendingTransaction]]


@dataclass(frozen=True, slots=True)
class RoundTiming:
    """The durations of a round that has ended."""

    length_percent: int = 100
    """Its actual length relative to the planned one. Rounds end on a tick, so it can exceed 100."""
    excused_percent: int = 0
    """The time allowed for verifying what became final, in the same unit."""
    stretch_percent: int = 100
    """Its planned length relative to the shortest round, up to 200."""


@dataclass(slots=True)
class _Usage:
    """What each bank used of a block. Small blocks are merged, up to half a budget."""

    loads: Counter[int] = field(default_factory=Counter)
    in_order: Counter[int] = field(default_factory=Counter)
    """The part of each load that overtook no transaction of its own bank."""
    surprises: Counter[int] = field(default_factory=Counter)
    """What a leader can neither foresee nor divide: undeclared work, and one transaction."""


@dataclass(slots=True)
class WaitingTimeMonitor:
    """Keeps the current leader's debt to each bank."""

    pool: Mempool
    parameters: Parameters
    _round: int = 0
    """A stretched round lasts at least two ticks, and takes two numbers."""
    _sent_rounds: dict[int, int] = field(default_factory=dict)
    """The first round before which each transaction was sent, by arrival number."""
    _heard_rounds: dict[bytes, int] = field(default_factory=dict)
    """The first round before which each transaction arrived or was announced, by short id."""
    _blocks: list[tuple[int, Sequence[CheckedBody], list[int], Sequence[int]]] = field(
        default_factory=list
    )
    """The round, transactions, banks and work of the blocks that are not measured yet."""
    _usages: deque[_Usage] = field(default_factory=lambda: deque(maxlen=2 * PERIOD_BLOCKS_MAX))
    _debts: Counter[int] = field(default_factory=Counter)

    def reset(self) -> None:
        """Forget all rounds, because the leader has changed or cannot be judged."""
        self._sent_rounds, self._heard_rounds, self._blocks, self._debts = {}, {}, [], Counter()
        self._usages.clear()

    def on_block_final(self, bodies: Sequence[CheckedBody], work: Sequence[int]) -> None:
        """Record a block before its transactions leave the mempool. `work` is the metered work of
        each, or empty. The block is measured only if a round turns out to be late.
        """
        if self._sent_rounds and bodies:
            self._blocks.append((self._round, bodies, self.pool.list_banks(bodies), work))

    def start_round(
        self,
        queues: Queues,
        coverage: ResendCoverage,
        announced_ids: Iterable[bytes] = (),
        timing: RoundTiming = RoundTiming(),  # immutable
    ) -> int | None:
        """End the current round, and start the next with a resend from `queues`. Return a bank
        that has waited too long, or None.
        """
        ended, is_stretched = self._round, timing.stretch_percent > 100
        self._round += 2 if is_stretched else 1
        sent_rounds: dict[int, int] = {}
        late_since: dict[int, int] = {}
        for bank, queue in queues.items():
            for pending in queue if bank != UNKNOWN_BANK else ():
                if (first := self._sent_rounds.get(pending.number)) is not None:
                    sent_rounds[pending.number] = first
                    late_since[bank] = min(first, late_since.get(bank, first))
                elif pending.entry == self.pool.node_id or coverage.includes(bank, pending.number):
                    sent_rounds[pending.number] = self._round  # ours were forwarded on arrival
        self._sent_rounds = sent_rounds
        if not sent_rounds:
            self.reset()
            return None
        # Without a pipeline, only half of the load is due.
        due = ROUND_LOAD * min(2, self.parameters.pipeline) // 2
        repaid = due * timing.stretch_percent // 100
        debts = Counter({bank: self._debts[bank] - repaid for bank in queues})
        if late_since:
            load = self._measure_blocks(late_since, ended)
            percents = self._compute_fair_percents(late_since, PERIOD_LOAD)
            if is_stretched:
                percents &= self._compute_fair_percents(late_since, max(BUDGET, load))
            load += due * timing.excused_percent // 100
            # The limit keeps a fast leader from making up for an unfair share with volume.
            load = min(2 * due * timing.length_percent // 100, load)
            for bank in late_since:
                shortfall = (due * timing.length_percent - load * percents[bank]) // 100
                debts[bank] = self._debts[bank] + shortfall * timing.stretch_percent // 100
            known_ids = chain(announced_ids, (key[:SHORT_ID_BYTES] for key in self.pool))
            heard = self._heard_rounds
            self._heard_rounds = {key: heard.get(key, ended + 1) for key in known_ids}
        del self._blocks[:-PERIOD_BLOCKS_MAX]
        self._debts = +debts
        return next((bank for bank in late_since if debts[bank] >= LATE_ROUNDS_MAX * due), None)

    def select_omitted(
        self, queues: Queues, leader: NodeId, faults: int
    ) -> list[PendingTransaction]:
        """Return transactions that no resend has had room for, and count them as sent. Otherwise
        a leader could delay each part of a large batch in turn.

        The leader has those that it forwarded. Of the others, only a malicious entry node's are new
        to it, and the limit per node keeps those to half of our quota there.
        """
        by_entry: dict[int, list[PendingTransaction]] = {}
        banks = [queue for bank, queue in queues.items() if bank != UNKNOWN_BANK]
        for pending in sorted(chain(*banks), key=attrgetter("number")):
            by_entry.setdefault(pending.entry, []).append(pending)
        forwarded, count_max = by_entry.pop(leader, []), OWN_WAITING_MAX // max(1, faults)
        omitted = {
            entry: [item for item in queue[:count_max] if item.number not in self._sent_rounds]
            for entry, queue in by_entry.items()
            if entry != NO_ENTRY_NODE
        }
        selected, _ = select_for_resend(omitted, 0)
        for pending in forwarded + selected:
            self._sent_rounds.setdefault(pending.number, self._round)
        return selected

    def _measure_blocks(self, late_since: Mapping[int, int], ended: int) -> int:
        """Turn the recorded blocks into usages, and return the load of the round that has ended."""
        limits = self.parameters.block_transactions_max, self.parameters.block_work_max
        round_load = 0
        for round_number, bodies, banks, metered in self._blocks:
            if not self._usages or 2 * self._usages[-1].loads.total() >= BUDGET:
                self._usages.append(_Usage())
            usage, undeclared, largest = self._usages[-1], Counter[int](), Counter[int]()
            for body, bank, work in zip_longest(bodies, banks, metered):
                declared = compute_load(work_of(body.transaction), *limits)
                load = compute_load(work, *limits) if work else declared
                usage.loads[bank] += load
                round_load += load if round_number == ended else 0
                heard = self._heard_rounds.get(body.body_id[:SHORT_ID_BYTES], ended + 1)
                if heard <= late_since.get(bank, heard) + ANNOUNCEMENT_ROUNDS:
                    usage.in_order[bank] += load
                    undeclared[bank] += load - declared
                    largest[bank] = max(largest[bank], declared)
            usage.surprises |= undeclared + largest
            del usage.surprises[UNKNOWN_BANK]
        self._blocks.clear()
        return round_load

    def _compute_fair_percents(self, banks: Iterable[int], last_load: int) -> Counter[int]:
        """Return how much of the last `last_load` was fair to each bank. The others may also
        have caught up with the bank's own surprise in the period before.
        """
        last, earlier, total = _Usage(), _Usage(), 0
        for usage in reversed(self._usages):
            if total < 2 * PERIOD_LOAD:
                period = last if total < last_load else earlier
                period.loads.update(usage.loads)
                period.in_order.update(usage.in_order)
                period.surprises |= usage.surprises
                total += usage.loads.total()
        percents = Counter[int]()
        for bank in banks:
            share = last.in_order[bank] + earlier.surprises[bank]
            fair_load = last.in_order[bank] + sum(
                min(load, share + last.surprises[other])
                for other, load in last.loads.items()
                if other != bank
            )
            percents[bank] = 100 * fair_load // max(1, last.loads.total())
        return percents
