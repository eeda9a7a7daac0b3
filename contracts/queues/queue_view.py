"""Selects the queues that a level 7 pass reads, if it cannot read them all.

The pass reads the queue of the debtor whose turn it is, and follows its payments to every debtor
that they can reach. Unrelated queues, however long, therefore never split a gridlock. If even those
are too many, the debtor's later turns read its queue with each pair of sections of the others, so
that any three queues are read together once.
"""

from collections import Counter, deque
from collections.abc import Callable, Iterable, Sequence
from itertools import combinations, islice
from math import comb

from tallystick.contracts.queues.pass_budget import ACCOUNT_STEPS, FULL_QUEUE_STEPS, READ_STEPS
from tallystick.network.proofs.queue_records import QueuedDebtor2, QueueEntry


class QueueView:
    """The queues of one pass."""

    def __init__(
        self,
        debtors: Sequence[QueuedDebtor2],
        read_queue: Callable[[int], Sequence[QueueEntry]],
        steps_max: int,
    ) -> None:
        self._read_queue = read_queue
        self._steps_max = steps_max
        self._banks_by_account = {row.account: row.bank for row in debtors}
        self._costs: Counter[int] = Counter()
        for row in debtors:
            self._costs[row.bank] += ACCOUNT_STEPS + READ_STEPS * row.payments
        self._payee_banks: dict[int, list[int]] = {}
        self.banks: set[int] = set()
        self.steps = 0
        self.is_complete = self._costs.total() <= steps_max
        """Whether it has the queues of all banks."""
        self.windows = 0
        """The pairs of sections that the first debtor needs, or 0 if this view is enough."""

    def select_banks(self, debtors: Sequence[QueuedDebtor2]) -> None:
        """Select the banks to read for the waiting debtors. The first debtor has precedence."""
        first_debtor = debtors[0]
        if self.is_complete:
            self.banks = set(self._costs)
            self.steps = self._costs.total()
            return
        sections = self._split_into_sections(first_debtor.bank)
        window_count = max(1, comb(len(sections), 2))
        if first_debtor.window:
            pair_index = (first_debtor.window - 1) % window_count
            pairs = islice(combinations(sections, 2), pair_index, None)
            selected_sections = next(pairs, sections)  # fewer than two sections form no pair
            banks = [
                first_debtor.bank,
                *(bank for section in selected_sections for bank in section),
            ]
            self.banks = {bank for bank in banks if self._try_read_queue(bank)}
        else:
            self._add_reachable_banks(debtors)
        self.windows = 0 if self.covers_cycles(first_debtor.bank) else window_count

    def covers_cycles(self, bank: int) -> bool:
        """Return whether the view has every queue of the bank's pairs and cycles of three."""
        if self.is_complete:
            return True
        return self._covers_payees(bank) and all(map(self._covers_payees, self._payee_banks[bank]))

    def _covers_payees(self, bank: int) -> bool:
        return bank in self.banks and self.banks.issuperset(self._payee_banks[bank])

    def _add_reachable_banks(self, debtors: Iterable[QueuedDebtor2]) -> None:
        """Add the banks that each debtor's payments reach, breadth first, while steps are left."""
        for debtor in debtors:
            reached_banks = {debtor.bank}
            unread_banks = deque([debtor.bank])
            while unread_banks and self._try_read_queue(unread_banks[0]):
                payee_banks = self._payee_banks[unread_banks.popleft()]
                new_banks = [
                    bank
                    for bank in payee_banks
                    if not (bank in reached_banks or bank in self.banks)
                ]
                reached_banks.update(new_banks)
                unread_banks += new_banks
            # Only the first debtor gets a turn with a part of what it reaches.
            if not unread_banks or not self.banks:
                self.banks |= reached_banks.difference(unread_banks)
            if unread_banks:
                return

    def _try_read_queue(self, bank: int) -> bool:
        """Read a bank's queue if the steps allow it, and return whether it has been read."""
        if bank not in self._payee_banks:
            if self.steps + self._costs[bank] > self._steps_max:
                return False
            self.steps += self._costs[bank]
            payees = {
                entry.creditor for entry in self._read_queue(bank)
            } & self._banks_by_account.keys()
            self._payee_banks[bank] = sorted({self._banks_by_account[payee] for payee in payees})
        return True

    def _split_into_sections(self, first_bank: int) -> list[list[int]]:
        """Split the banks after `first_bank`, so that it can be read with any two sections.

        A cycle with an earlier bank is found in that bank's turn.
        """
        steps_max = (self._steps_max - FULL_QUEUE_STEPS) // 2
        sections: list[list[int]] = []
        steps = steps_max  # so that the first bank starts a section
        for bank in sorted(bank for bank in self._costs if bank > first_bank):
            if steps + self._costs[bank] > steps_max:
                sections.append([])
                steps = 0
            sections[-1].append(bank)
            steps += self._costs[bank]
        return sections
