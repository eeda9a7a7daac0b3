"""The netting pass of protocol level 6: it ends what can no longer settle, and nets the rest.

The payments that settle are adjacent in the block's outcomes and move their funds as one step.
`tallystick.contracts.queues.schedule` decides when a pass runs.
"""

from collections import Counter
from collections.abc import Collection, Sequence
from typing import Final

from tallystick.contracts import pending
from tallystick.contracts.clearance import is_debit_stopped
from tallystick.contracts.queues import netting
from tallystick.contracts.queues.admission import key_fingerprint
from tallystick.contracts.queues.candidates import banks_to_read, share_out
from tallystick.contracts.queues.netting import STEPS_PER_PAYMENT, Obligation
from tallystick.contracts.queues.queue_pass import QueuePass
from tallystick.contracts.state import WorkingSet
from tallystick.network.proofs.queue_records import NettingRecord, QueueEntry
from tallystick.network.proofs.receipts import Cause
from tallystick.network.wire.errors import invariant
from tallystick.network.wire.reason_codes import RejectReason

_READING_SHARE: Final = 4
"""Reading the queues can take one in this many of a pass's steps."""
_PAYEE_STEPS: Final = 3
"""The steps per candidate that are set aside for checking its payee."""


class NettingPass(QueuePass):
    """A pass over one asset. The attributes describe what it has done so far.

    Steps count the work of choosing. Ending a payment is limited by `outcomes_max` instead, and its
    sender was charged for it when it was queued.
    """

    def __init__(
        self,
        working: WorkingSet,
        asset: str,
        record: NettingRecord,
        steps_max: int,
        outcomes_max: int,
    ) -> None:
        super().__init__(working, asset, outcomes_max)
        self._record, self._steps_max = record, steps_max
        depths: Counter[int] = Counter()
        for row in record.debtors:
            depths[row.bank] += row.payments
        self.reading = banks_to_read(depths, record.next_bank, steps_max // _READING_SHARE)
        self.steps = self.reading.steps
        self._checks_left = 0
        """How many more overdue or re-keyed payments of the current bank the pass can check."""
        self._stopped: set[bytes] = set()
        """The debtors that a restriction keeps from paying. A credit can cover a blocked amount."""
        self.has_backlog = False
        """Whether it has left such payments to a later pass."""
        self.settled = 0
        self.rounds = 1
        """The rounds that it takes until every payment has been a candidate."""
        self.is_final = self._reads_all = len(self.reading.banks) == len(depths)
        """Whether another pass over the same state is certain to do nothing."""

    def net(self, due_ms: int) -> None:
        """Settle a set of the payments that were due at `due_ms`."""
        banks, floor, queues = self.reading.banks, self._room // 2, []
        for served, bank in enumerate(banks):
            # Without these shares, a bank could use up every pass by changing its keys.
            self._checks_left = -((floor - self._room) // (len(banks) - served))
            queues += self._due(bank, due_ms)
        steps_left = max(0, self._steps_max - self.steps)
        candidates_max = min(self._room, steps_left // (STEPS_PER_PAYMENT + _PAYEE_STEPS))
        entries, rounds = share_out(
            queues, candidates_max, self._record.round, lambda entry: entry.priority > 0
        )
        self.rounds = rounds + (not self._reads_all)
        places = {name: at for at, name in enumerate(dict.fromkeys(e.debtor for e in entries))}
        funds = [*map(self._spendable_minor, places), 0]
        certain = self._certain_credits(entries, places)
        payments = [
            Obligation(
                places[e.debtor],
                places[e.creditor] if at in certain else len(places),
                e.amount_minor,
                e.priority > 0,
            )
            for at, e in enumerate(entries)
        ]
        choice = netting.choose(funds, payments, steps_left - _PAYEE_STEPS * len(entries))
        self.steps += choice.steps
        self.is_final &= choice.is_final and rounds == 1
        found = {at: self._pending(entries[at]) for at in choice.payments}
        # The certain credits come first, so that no other payment uses up their payees' limits.
        for at in sorted(found, key=lambda at: at not in certain):
            entry, digest = entries[at], found[at].record.digest
            if self._working.controls.admit([self._credit(entry)], digest):
                may_release = entry.creditor in places or entry.creditor in self._stopped
                self.is_final &= at in certain or not may_release
            else:
                invariant(at not in certain, "a payee refused a credit that netting counted on")
                self._reject(found.pop(at), Cause.FUNDED, RejectReason.DECLINED)
                self.is_final = False
        for at, each in found.items():
            pending.settle(self._working, each, Cause.FUNDED, (entries[at].amount_minor,))
        self.settled = len(found)
        self._room -= len(found)

    def _certain_credits(
        self, entries: Sequence[QueueEntry], debtors: Collection[bytes]
    ) -> set[int]:
        """Return the positions of the payments to debtors that are accepted whichever ones settle.

        Only these can fund other payments. Otherwise a bank could pay its own restricted account
        before every pass, and the refusal would unwind the set that was chosen for all banks.
        """
        among = [at for at, entry in enumerate(entries) if entry.creditor in debtors]
        controls = self._working.controls
        if not any(controls.can_refuse(name, self._asset) for name in debtors):
            return set(among)
        self.steps += _PAYEE_STEPS * len(among)
        refused = controls.refused_among([self._credit(entries[at]) for at in among])
        return set(among).difference([among[at] for at in refused])

    def reject_leftovers(self, closed_ms: int) -> None:
        """Reject the payments that were due before the close at `closed_ms`."""
        for bank in self.reading.banks:
            entries = self._working.queues.entries(bank, self._asset)
            for entry in [each for each in entries if each.from_ms < closed_ms][: self._room]:
                self._reject(
                    self._pending(entry), Cause.DAY_CLOSED, RejectReason.UNSETTLED_AT_CLOSE
                )

    def _due(self, bank: int, due_ms: int) -> list[list[QueueEntry]]:
        """Return the payments that can settle, for each of a bank's accounts that may pay."""
        working, queues = self._working, []
        entries, now_ms = working.queues.entries(bank, self._asset), working.time_ms
        for name in sorted({entry.debtor for entry in entries}):
            keys, due = key_fingerprint(self._account(name)), []
            for entry in [each for each in entries if each.debtor == name]:
                if entry.keys != keys or entry.settle_by_ms < now_ms:
                    if not self._checks_left:
                        self.has_backlog = True
                        if entry.settle_by_ms < now_ms:
                            continue
                        break  # later payments must not overtake this one
                    self._checks_left -= 1
                    if not self._recheck(entry):
                        continue
                if entry.from_ms <= due_ms:
                    due.append(entry)
            balance_minor = self._account(name).balance(self._asset)
            if due and is_debit_stopped(working, name, self._asset, balance_minor, False):
                self._stopped.add(name)
            elif due:
                queues.append(due)
        return queues
