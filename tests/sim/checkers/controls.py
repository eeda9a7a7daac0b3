"""Checks limits, restrictions and deals against a model that only reads outcomes (I7, I8, I10).

- No payment is accepted beyond a daily limit that rejects.
- No money leaves an account whose debits are stopped, or reaches one whose credits are.
- Both sides of a deal settle in one block, and at most once.
"""

from collections import Counter
from collections.abc import Sequence
from dataclasses import dataclass, field

from tallystick.network.proofs.receipts import Cause, Outcome, Outcome2, Status
from tallystick.network.wire.reason_codes import BY_NUMBER
from tallystick.network.wire.transactions import (
    NO_ACCOUNT,
    ChangePolicy,
    Instruction,
    Issue,
    LinkCustomer,
    OpenAccount,
    RaiseLevel,
    Redeem,
    Restrict,
    Seize,
    Transaction,
)
from tallystick.network.wire.transactions.controls import LimitSet
from tests.sim.checkers import hold
from tests.sim.checkers.legs import movements_of

STOPS_DEBITS, STOPS_CREDITS = 2 | 8, 4 | 8
SENT_AMOUNT, DAY, REJECT = 1, 2, 3


@dataclass(slots=True)
class Controls:
    banks: dict[bytes, bytes] = field(default_factory=dict)
    """Maps each customer account, all of which are in one tier, to its bank's root account."""
    customers: dict[bytes, bytes] = field(default_factory=dict)
    """Maps each linked account to its bank's root account and its pseudonym."""
    flags: dict[tuple[bytes, bool, bytes], int] = field(default_factory=dict)
    """The restrictions, by (account or customer, whether by the authority, reference)."""
    sets: dict[tuple[bytes, bytes, str], tuple[LimitSet, Counter[bytes]]] = field(
        default_factory=dict
    )
    """Maps (bank or empty, holder, asset) to a limit set and what each account sent under it."""
    deals: set[tuple[bytes, int]] = field(default_factory=set)
    """The name and deadline of each settled deal."""
    level: int = 1
    """The network's protocol level."""
    pending: dict[bytes, str] = field(default_factory=dict)
    """The reason of each pending payment's interim outcome, by digest."""
    releasable: dict[bytes, list[tuple[str, Counter[bytes]]]] = field(default_factory=dict)
    """The assets and totals that count each payment which became pending at level 7 or later."""
    held_earlier: set[bytes] = field(default_factory=set)
    """The digests of payments that were held before level 4, which no balance cap counts."""
    seen: Counter[str] = field(default_factory=Counter)
    """How often each kind of transaction had each outcome."""

    def played(self, outcomes: Sequence[tuple[Transaction, Outcome]]) -> None:
        """Check a block's outcomes, including those without a transaction."""
        before, sides = (dict(self.flags), dict(self.customers)), Counter[tuple[bytes, int]]()
        unreleased = [ending for ending in outcomes if ending[1].cause != Cause.TRANSACTION]
        for sent, outcome in outcomes:
            # A payment can end before later transactions, although its outcome follows them.
            unreleased = [ending for ending in unreleased if not self._release(*ending)]
            settled, later = outcome.status == Status.SETTLED, outcome.cause != Cause.TRANSACTION
            code = BY_NUMBER[outcome.reason].code if outcome.reason else "SETTLED"
            self.seen[f"{type(sent).__name__} {'ends ' * later}{code}"] += 1
            if self.level < 4 and not outcome.final:
                self.held_earlier.add(outcome.digest)
            if not later and (settled or not outcome.final):
                totals = self._within_limits(sent)
                if self.level >= 7 and not outcome.final:
                    self.releasable[outcome.digest] = totals
            if not outcome.final:
                self.pending[outcome.digest] = code
            elif later:
                self.pending.pop(outcome.digest, None)
            # A later outcome was decided at some point of the block, so its position says nothing.
            if settled and not (later and before != (self.flags, self.customers)):
                self._unrestricted(sent)
            if settled:
                self._apply(sent, outcome)
            if (
                settled
                and isinstance(sent, Instruction)
                and len(movements_of(sent)) < len(sent.legs)
            ):
                sides[sent.request, sent.settle_by_ms] += 1
        hold(set(sides.values()) <= {2}, "I7", "one side of a deal settled without the other")
        hold(self.deals.isdisjoint(sides), "I8", "a deal settled twice")
        self.deals.update(sides)
        self.seen.update(["Deal: both sides settled"] * len(sides))

    def is_restricted(self, name: bytes, mask: int) -> bool:
        targets = name, self.customers.get(name)
        return any(flags & mask for key, flags in self.flags.items() if key[0] in targets)

    def _unrestricted(self, sent: Transaction) -> None:
        for each in () if isinstance(sent, Seize) else movements_of(sent):
            hold(not self.is_restricted(each.debtor, STOPS_DEBITS), "I10", "a frozen account paid")
            hold(not self.is_restricted(each.creditor, STOPS_CREDITS), "I10", "a closed account was paid")  # fmt: skip

    def _release(self, sent: Transaction, outcome: Outcome) -> bool:
        """Subtract what an ended payment did not move. Return whether it was counted."""
        totals = self.releasable.pop(outcome.digest, None)
        is_capture = isinstance(sent, Instruction) and sent.is_authorization
        for asset, by_account in totals or ():
            amount = sum(leg.amount_minor for leg in movements_of(sent) if leg.asset == asset)
            if outcome.status != Status.SETTLED:
                by_account[sent.account] -= amount
            elif is_capture and amount and isinstance(outcome, Outcome2):
                by_account[sent.account] -= amount - outcome.moved_minor[0]
        return totals is not None

    def _within_limits(self, sent: Transaction) -> list[tuple[str, Counter[bytes]]]:
        """Count an accepted payment, check its daily limits, and return the totals it is in."""
        payer = sent.account
        if isinstance(sent, Issue | Seize | Redeem) or payer not in self.banks:
            return []
        bank, customer = self.banks[payer], self.customers.get(payer)
        group = [name for name, each in self.customers.items() if each == customer] or [payer]
        scopes = {(b"", NO_ACCOUNT), (bank, NO_ACCOUNT), (bank, payer)}
        limit_sets = [counted for key, counted in self.sets.items() if key[:2] in scopes]
        for limits, totals in limit_sets:
            amount = sum(e.amount_minor for e in movements_of(sent) if e.asset == limits.asset)
            totals[payer] += amount
            for row in limits.rows if amount else ():
                if (row.measure, row.period, row.action) == (SENT_AMOUNT, DAY, REJECT):
                    total = sum(totals[name] for name in (group if row.per_customer else [payer]))
                    hold(total <= row.threshold, "I10", "a payment was accepted beyond a limit")
        return [(limits.asset, totals) for limits, totals in limit_sets]

    def _apply(self, sent: Transaction, outcome: Outcome) -> None:
        bank = self.banks.get(sent.account, sent.account)
        if isinstance(sent, OpenAccount):
            self.banks[outcome.opened] = bank
        elif isinstance(sent, RaiseLevel):
            self.level = sent.level
            self.seen.update(
                {f"Upgrade to {sent.level} with {code}" for code in self.pending.values()}
            )
        elif isinstance(sent, LinkCustomer):
            self.customers |= dict.fromkeys(sent.holders, bank + sent.customer)
        elif isinstance(sent, Restrict):
            target = self.customers[sent.holder] if sent.whole_customer else sent.holder
            key = target, sent.by_authority, sent.reference
            self.flags[key] = (self.flags.get(key, 0) | sent.add) & ~sent.lift
        elif isinstance(sent, ChangePolicy):
            for each in sent.limit_sets:
                self.sets[bank if sent.for_bank else b"", each.holder, each.asset] = each, Counter()
