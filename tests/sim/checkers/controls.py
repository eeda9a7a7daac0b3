"""Checks limits, restrictions and deals against a model that only reads outcomes (I7, I8, I10).

- No payment is accepted beyond a daily limit that rejects.
- No money leaves an account whose debits are stopped, or reaches one whose credits are.
- Both sides of a deal settle in one block, and at most once.
"""

from collections import Counter
from collections.abc import Sequence
from dataclasses import dataclass, field

from tallystick.contracts.protocol_levels import LEVELS
from tallystick.network.proofs.receipts import Cause, Outcome, Outcome2, Status
from tallystick.network.wire.reason_codes import BY_NUMBER
from tallystick.network.wire.transactions import (
    NO_ACCOUNT,
    ChangeBank,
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
    UnlinkCustomer,
)
from tallystick.network.wire.transactions.banks import BankAction
from tallystick.network.wire.transactions.controls import LimitSet
from tests.sim.checkers import require
from tests.sim.checkers.banks import BankChecker
from tests.sim.checkers.duties import DutyChecker
from tests.sim.checkers.guards import GuardChecker
from tests.sim.checkers.legs import list_movements

STOPS_DEBITS, STOPS_CREDITS = 2 | 8, 4 | 8
SENT_AMOUNT, DAY, REJECT = 1, 2, 3


@dataclass(slots=True)
class ControlsChecker:
    banks: dict[bytes, bytes] = field(default_factory=dict)
    """Maps each customer account, all of which are in one tier, to its bank's root account."""
    customers: dict[bytes, bytes] = field(default_factory=dict)
    """Maps each linked account to its bank's root account and its pseudonym."""
    flags: dict[tuple[bytes, bool, bytes], int] = field(default_factory=dict)
    """The restrictions, by (account or customer, whether by the authority, reference)."""
    limit_sets: dict[tuple[bytes, bytes, str], tuple[LimitSet, Counter[bytes]]] = field(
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
    case_counts: Counter[str] = field(default_factory=Counter)
    """How often each kind of transaction had each outcome."""
    statuses: BankChecker = field(init=False)
    guards: GuardChecker = field(init=False)
    duties: DutyChecker = field(init=False)

    def __post_init__(self) -> None:
        self.statuses = BankChecker(self.banks)
        self.guards = GuardChecker(self.banks, self.case_counts)
        self.duties = DutyChecker(self.guards)

    def check_block(self, outcomes: Sequence[tuple[Transaction, Outcome]]) -> None:
        """Check a block's outcomes, including those without a transaction."""
        state_before, deal_sides = (
            (dict(self.flags), dict(self.customers)),
            Counter[tuple[bytes, int]](),
        )
        changes_before = self.statuses.changes
        unreleased = [ending for ending in outcomes if ending[1].cause != Cause.TRANSACTION]
        for transaction, outcome in outcomes:
            # A payment can end before later transactions, although its outcome follows them.
            unreleased = [ending for ending in unreleased if not self._release_totals(*ending)]
            is_settled, is_later_outcome = (
                outcome.status == Status.SETTLED,
                outcome.cause != Cause.TRANSACTION,
            )
            code = BY_NUMBER[outcome.reason].code if outcome.reason else "SETTLED"
            self.case_counts[
                f"{type(transaction).__name__} {'ends ' if is_later_outcome else ''}{code}"
            ] += 1
            if LEVELS[self.level].separates_duties:
                self.duties.check_outcome(transaction, outcome)
            self.guards.check_outcome(transaction, outcome)
            if self.level < 4 and not outcome.final:
                self.held_earlier.add(outcome.digest)
            if not is_later_outcome and (is_settled or not outcome.final):
                totals = self._count_and_check_limits(transaction)
                if LEVELS[self.level].releases_limits and not outcome.final:
                    self.releasable[outcome.digest] = totals
            if not outcome.final:
                self.pending[outcome.digest] = code
            elif is_later_outcome:
                self.pending.pop(outcome.digest, None)
            # A later outcome was decided at some point of the block, so its position says nothing.
            if is_settled and not (
                is_later_outcome and state_before != (self.flags, self.customers)
            ):
                self._check_unrestricted(transaction)
            if is_settled and not (is_later_outcome and changes_before != self.statuses.changes):
                self.statuses.check_transaction(transaction)
            if is_settled:
                self._apply_settled(transaction, outcome)
            if (
                is_settled
                and isinstance(transaction, Instruction)
                and len(list_movements(transaction)) < len(transaction.legs)
            ):
                deal_sides[transaction.request, transaction.settle_by_ms] += 1
        require(
            set(deal_sides.values()) <= {2}, "I7", "one side of a deal settled without the other"
        )
        require(self.deals.isdisjoint(deal_sides), "I8", "a deal settled twice")
        self.deals.update(deal_sides)
        self.case_counts.update(["Deal: both sides settled"] * len(deal_sides))

    def is_restricted(self, account_id: bytes, mask: int) -> bool:
        targets = account_id, self.customers.get(account_id)
        return any(flags & mask for key, flags in self.flags.items() if key[0] in targets)

    def _check_unrestricted(self, transaction: Transaction) -> None:
        for movement in () if isinstance(transaction, Seize) else list_movements(transaction):
            require(
                not self.is_restricted(movement.debtor, STOPS_DEBITS),
                "I10",
                "a frozen account paid",
            )
            require(
                not self.is_restricted(movement.creditor, STOPS_CREDITS),
                "I10",
                "a closed account was paid",
            )

    def _release_totals(self, transaction: Transaction, outcome: Outcome) -> bool:
        """Subtract what an ended payment did not move. Return whether it was counted."""
        totals = self.releasable.pop(outcome.digest, None)
        is_capture = isinstance(transaction, Instruction) and transaction.is_authorization
        for asset, by_account in totals or ():
            amount = sum(
                leg.amount_minor for leg in list_movements(transaction) if leg.asset == asset
            )
            if outcome.status != Status.SETTLED:
                by_account[transaction.account] -= amount
            elif is_capture and amount and isinstance(outcome, Outcome2):
                by_account[transaction.account] -= amount - outcome.moved_minor[0]
        return totals is not None

    def _count_and_check_limits(self, transaction: Transaction) -> list[tuple[str, Counter[bytes]]]:
        """Count an accepted payment, check its daily limits, and return the totals it is in."""
        payer = transaction.account
        if isinstance(transaction, Issue | Seize | Redeem) or payer not in self.banks:
            return []
        bank, customer = self.banks[payer], self.customers.get(payer)
        linked_accounts = [
            account_id for account_id, owner in self.customers.items() if owner == customer
        ] or [payer]
        scopes = {(b"", NO_ACCOUNT), (bank, NO_ACCOUNT), (bank, payer)}
        limit_sets = [entry for key, entry in self.limit_sets.items() if key[:2] in scopes]
        for limits, totals in limit_sets:
            amount = sum(
                movement.amount_minor
                for movement in list_movements(transaction)
                if movement.asset == limits.asset
            )
            totals[payer] += amount
            for row in limits.rows if amount else ():
                if (row.measure, row.period, row.action) == (SENT_AMOUNT, DAY, REJECT):
                    total = sum(
                        totals[account_id]
                        for account_id in (linked_accounts if row.per_customer else [payer])
                    )
                    require(total <= row.threshold, "I10", "a payment was accepted beyond a limit")
        return [(limits.asset, totals) for limits, totals in limit_sets]

    def _apply_settled(self, transaction: Transaction, outcome: Outcome) -> None:
        bank = self.banks.get(transaction.account, transaction.account)
        if isinstance(transaction, OpenAccount):
            self.banks[outcome.opened] = bank
        elif isinstance(transaction, ChangeBank):
            self.statuses.apply_change(transaction)
            self.case_counts[f"Bank: {BankAction(transaction.action).name}"] += 1
        elif bank in self.statuses.admitted and list_movements(transaction):
            self.case_counts["Bank: admitted bank paid"] += 1
        elif isinstance(transaction, RaiseLevel):
            self.level = transaction.level
            self.case_counts.update(
                {f"Upgrade to {transaction.level} with {code}" for code in self.pending.values()}
            )
            if any(entry.is_paused for entry in self.guards.pending.values()):
                self.case_counts[f"Upgrade to {transaction.level} with paused payments"] += 1
        elif isinstance(transaction, LinkCustomer):
            self.customers |= dict.fromkeys(transaction.holders, bank + transaction.customer)
        elif isinstance(transaction, UnlinkCustomer):
            del self.customers[transaction.holder]
        elif isinstance(transaction, Restrict):
            target = (
                self.customers[transaction.holder]
                if transaction.whole_customer
                else transaction.holder
            )
            key = target, transaction.by_authority, transaction.reference
            self.flags[key] = (self.flags.get(key, 0) | transaction.add) & ~transaction.lift
        elif isinstance(transaction, ChangePolicy):
            for limit_set in transaction.limit_sets:
                self.limit_sets[
                    bank if transaction.for_bank else b"", limit_set.holder, limit_set.asset
                ] = limit_set, Counter()
