"""Checks queues, netting and business days against a model that only reads outcomes (I10, I14).

- No payment overtakes an urgent or high payment of its debtor that is due.
- A bank's payment is rejected for a cut-off if and only if it is late.
- From level 7, this holds for interbank payments of every kind, and also for the close.
- A business day has one last netting, and its close rejects only payments that were due. From level
  7, the netting can take several blocks, and the close leaves payments that preceded its day.
- A payment that is funded and first in its queue does not wait indefinitely, and neither does one
  whose day has closed. A paused payment is never due.
- From level 8, a former settlement account still obeys the business day, and cannot queue.
"""

from collections import Counter
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field

from msgspec.structs import replace

from tallystick.contracts.protocol_levels import LEVELS
from tallystick.network.proofs.payment_events import own_legs
from tallystick.network.proofs.receipts import Cause, Outcome, Status
from tallystick.network.wire.reason_codes import BY_NUMBER
from tallystick.network.wire.transactions import (
    Attest,
    ChangeBank,
    ChangePolicy,
    ExtendDay,
    Instruction,
    Leg,
    ManageQueue,
    Payment,
    RaiseLevel,
    Resolve,
    SetCalendar,
    Subject,
    Transaction,
    Transfer,
)
from tallystick.network.wire.transactions.controls import PauseAction
from tallystick.network.wire.transactions.queues import BusinessDay, QueueAction
from tests.sim.checkers import require
from tests.sim.checkers.controls import ControlsChecker

MAY_QUEUE, FOR_CUSTOMER, ANY_RESTRICTION = 2, 4, -1
CUTOFF_REASONS = frozenset({"AFTER_CUSTOMER_CUTOFF", "AFTER_INTERBANK_CUTOFF"})

NEVER_MS = 2**63

WAIT_MS_MAX = 3_000
"""How long a payment that the ledger can end may stay queued. A pass pauses for at most 2 s."""
BLOCK_MS_MAX = 200
"""The most that one block adds to a wait. No pass runs while the network is stalled."""

Balances = Mapping[tuple[bytes, str], int]


@dataclass(slots=True)
class QueuedPayment:
    leg: Leg
    priority: int
    position: int
    """Orders the payments of one priority."""
    from_ms: int
    settle_by_ms: int
    height: int = 0
    name: bytes = b""
    """The payer and the payment's id, by which a pause names it."""
    earliest_ms: int = 0
    waited_ms: int = 0
    """For how long the ledger has been able to end the payment."""

    @property
    def rank(self) -> tuple[int, int]:
        """The payment with the lowest rank is at the front."""
        return -self.priority, self.position


@dataclass(slots=True)
class QueueChecker:
    controls: ControlsChecker
    """Knows the accounts and their restrictions, and counts the cases that occurred."""
    queued: dict[bytes, QueuedPayment] = field(default_factory=dict)
    """The queued payments, by digest."""
    days: dict[str, list[BusinessDay]] = field(default_factory=dict)
    settlement_accounts: dict[bytes, bytes] = field(default_factory=dict)
    """Maps a bank's root account to its settlement account."""
    former_accounts: set[bytes] = field(default_factory=set)
    """The settlement accounts that were replaced at level 8. No run outlasts their notice."""
    last_nettings: dict[tuple[str, int], int] = field(default_factory=dict)
    """Maps (asset, close) to the height of that day's last netting."""
    in_force_from: dict[str, int] = field(default_factory=dict)
    rejected_at: set[tuple[str, int]] = field(default_factory=set)
    """Each (asset, close) that has begun to reject payments at level 7."""
    shortened: dict[tuple[str, int], int] = field(default_factory=dict)
    """Maps (asset, date) to the height at which level 7 last added or shortened the day."""
    _height: int = 0
    _time_ms: int = 0
    _position: int = 0
    _closing: set[str] = field(default_factory=set)
    """The assets whose last netting had not ended before this block."""
    _carrying: set[str] = field(default_factory=set)
    """The assets that may be closing. No outcome shows when a payment moves to the next day."""

    @property
    def _is_binding(self) -> bool:
        return LEVELS[self.controls.level].binding_business_day

    def check_block(
        self, time_ms: int, outcomes: Sequence[tuple[Transaction, Outcome]], balances: Balances
    ) -> None:
        """Check a block's outcomes, given the balances after it."""
        elapsed_ms, self._time_ms = min(BLOCK_MS_MAX, time_ms - self._time_ms), time_ms
        netted: list[QueuedPayment] = []
        funded = {ended.digest for _, ended in outcomes if ended.cause == Cause.FUNDED}
        left_over = list(filter(self._is_left_over, self.queued.values()))
        self._closing = {entry.leg.asset for entry in left_over if not self._is_spared(entry)}
        self._carrying = {entry.leg.asset for entry in left_over}
        for transaction, outcome in outcomes:
            self._height = outcome.height
            if self._is_binding and isinstance(transaction, Transfer | Payment | Instruction):
                self._check_interbank(transaction, outcome)
            if outcome.cause != Cause.TRANSACTION:
                netted += self._check_dequeued(outcome, funded)
            elif isinstance(transaction, Instruction):
                self._check_new_instruction(transaction, outcome)
            elif outcome.status == Status.SETTLED:
                self._apply_settled(transaction)
        if _is_gridlock([payment.leg for payment in netted], balances):
            self.count_case("gridlock resolved")
        for entry in self.queued.values():
            entry.waited_ms = entry.waited_ms + elapsed_ms if self._can_end(entry, balances) else 0
            require(entry.waited_ms <= WAIT_MS_MAX, "I14", "a payment that can end stays queued")

    def count_case(self, case: str) -> None:
        self.controls.case_counts[f"Queue: {case}"] += 1

    def _is_banks_own(self, account: bytes) -> bool:
        return account not in self.controls.banks or account in self.settlement_accounts.values()

    def _may_queue(self, instruction: Instruction) -> bool:
        payer = instruction.account
        is_former = payer in self.former_accounts and not self._is_banks_own(payer)
        return bool(instruction.options & MAY_QUEUE) and not is_former

    def _interbank_legs(self, transaction: Transaction) -> list[Leg]:
        banks = self.controls.banks
        return [
            leg
            for leg in own_legs(transaction)
            if (self._is_banks_own(leg.debtor) or leg.debtor in self.former_accounts)
            and banks.get(leg.debtor, leg.debtor) != banks.get(leg.creditor, leg.creditor)
        ]

    def _check_interbank(
        self, transaction: Transfer | Payment | Instruction, outcome: Outcome
    ) -> None:
        """Check the first outcome of a payment that cannot be queued."""
        if outcome.cause != Cause.TRANSACTION:
            return
        if isinstance(transaction, Instruction) and self._may_queue(transaction):
            return
        legs, now_ms = self._interbank_legs(transaction), self._time_ms
        priority = max(1, 0 if isinstance(transaction, Transfer) else transaction.priority)
        is_behind = any(
            entry.priority >= priority
            for leg in legs
            for entry in self._find_due_payments(leg, now_ms).values()
        )
        assets = {leg.asset for leg in legs}
        is_late = any(map(self._is_after_interbank_cutoff, assets)) or any(
            map(self._is_closed, assets)
        )
        if outcome.status in (Status.SETTLED, Status.HELD):
            require(not is_behind, "I10", "a payment overtook an urgent or high one")
            require(not is_late, "I10", "a payment was accepted after its cut-off")
        elif _reason_code(outcome) == "NOT_PERMITTED":
            may_be_late = is_late or not self._carrying.isdisjoint(assets)
            require(may_be_late, "I10", "a payment was rejected before its cut-off")
            self.count_case("plain payment rejected after the cut-off")
            if not self._is_banks_own(transaction.account):
                self.controls.case_counts["Level 8: former settlement account stopped"] += 1
        elif is_behind:
            self.count_case("payment rejected behind the queue")

    def _is_after_interbank_cutoff(self, asset: str) -> bool:
        day = self._find_day(asset, self._time_ms)
        return day is not None and day.interbank_cutoff_ms <= self._time_ms

    def _is_closed(self, asset: str) -> bool:
        is_between_days = self._is_in_force(asset) and not self._find_day(asset, self._time_ms)
        return is_between_days or asset in self._closing

    def _is_in_force(self, asset: str) -> bool:
        days = self.days.get(asset)
        return bool(days and self.in_force_from[asset] <= self._time_ms < days[-1].close_ms)

    def _is_left_over(self, entry: QueuedPayment) -> bool:
        return entry.from_ms < self._last_close_ms(entry.leg.asset)

    def _is_spared(self, entry: QueuedPayment) -> bool:
        """Return whether a payment was queued before the day that closed last was set."""
        asset, close_ms = entry.leg.asset, self._last_close_ms(entry.leg.asset)
        dates = [day.date for day in self.days.get(asset, ()) if day.close_ms == close_ms]
        return any(entry.height <= self.shortened.get((asset, date), 0) for date in dates)

    def _check_new_instruction(self, transaction: Instruction, outcome: Outcome) -> None:
        code = _reason_code(outcome)
        applies = self._is_banks_own(transaction.account) and bool(
            transaction.options & (MAY_QUEUE | FOR_CUSTOMER)
        )
        is_late = applies and self._is_late(transaction)
        if self._is_binding and not self._may_queue(transaction):
            assets = {leg.asset for leg in self._interbank_legs(transaction)}
            is_late |= any(map(self._is_after_interbank_cutoff, assets))
        require(
            is_late or code not in CUTOFF_REASONS,
            "I10",
            "a payment was rejected before its cut-off",
        )
        if outcome.final and outcome.status != Status.SETTLED:
            return
        require(not is_late, "I10", "a payment was accepted after its cut-off")
        self._position += 1
        from_ms = max(self._time_ms, transaction.earliest_ms)
        entry = QueuedPayment(
            transaction.legs[0],
            transaction.priority,
            self._position,
            from_ms,
            transaction.settle_by_ms,
            outcome.height,
            transaction.account + transaction.id,
            transaction.earliest_ms,
        )
        if outcome.status == Status.QUEUED:
            require(applies, "I10", "a customer's payment was queued")
            self.queued[outcome.digest] = entry
            self.count_case(f"entered {code}")
        elif outcome.final and applies and transaction.options & MAY_QUEUE:
            require(from_ms <= self._time_ms, "I8", "a payment settled before its earliest time")
            self._check_priority_order(entry, self._time_ms, set())

    def _check_dequeued(self, outcome: Outcome, funded: set[bytes]) -> list[QueuedPayment]:
        """Check the end of a pending payment. Return it if it settled from its queue."""
        entry = self.queued.pop(outcome.digest, None)
        if entry is None:
            return []
        self.count_case(f"left {_reason_code(outcome)}")
        asset = entry.leg.asset
        close_ms = self._last_close_ms(asset)
        is_left_over = entry.from_ms < close_ms
        require(
            is_left_over or outcome.cause != Cause.DAY_CLOSED,
            "I10",
            "a close rejected a payment of a later day",
        )
        is_spared = self._is_spared(entry)
        require(
            not is_spared or outcome.cause != Cause.DAY_CLOSED,
            "I10",
            "a close rejected a payment that preceded its day",
        )
        if outcome.cause == Cause.DAY_CLOSED and self._is_binding:
            self.rejected_at.add((asset, close_ms))
        if outcome.status != Status.SETTLED:
            return []
        if is_left_over and self._is_binding:
            is_over = (asset, close_ms) in self.rejected_at
            require(
                is_spared or not is_over, "I10", "a payment settled after its day's last netting"
            )
            self.count_case("settled in the last netting")
        elif is_left_over:
            netting_height = self.last_nettings.setdefault((asset, close_ms), outcome.height)
            require(
                netting_height == outcome.height,
                "I10",
                "a payment settled after its day's last netting",
            )
            self.count_case("settled in the last netting")
        self._check_priority_order(entry, close_ms - 1 if is_left_over else self._time_ms, funded)
        return [entry]

    def _check_priority_order(
        self, settled: QueuedPayment, due_ms: int, netted_digests: set[bytes]
    ) -> None:
        for digest, entry in self._find_due_payments(settled.leg, due_ms).items():
            is_overtaken = (
                entry.priority and entry.rank < settled.rank and digest not in netted_digests
            )
            require(not is_overtaken, "I10", "a payment overtook an urgent or high one")

    def _find_due_payments(self, leg: Leg, due_ms: int) -> dict[bytes, QueuedPayment]:
        """Return the queued payments of a leg's debtor and asset that can settle."""
        return {
            digest: entry
            for digest, entry in self.queued.items()
            if (entry.leg.debtor, entry.leg.asset) == (leg.debtor, leg.asset)
            and entry.from_ms <= due_ms
            and self._time_ms <= entry.settle_by_ms
        }

    def _can_end(self, entry: QueuedPayment, balances: Balances) -> bool:
        leg, now_ms = entry.leg, self._time_ms
        if self._is_left_over(entry) and not self._is_spared(entry):
            return True
        days = self.days.get(leg.asset)
        if days and now_ms < days[-1].close_ms and self._find_day(leg.asset, now_ms) is None:
            return False
        if leg.amount_minor > balances.get((leg.debtor, leg.asset), 0):
            return False
        front = min(
            self._find_due_payments(leg, now_ms).values(),
            key=lambda payment: payment.rank,
            default=None,
        )
        has_blocks = self.controls.guards.blocks.get(leg.debtor)
        if has_blocks or self.controls.statuses.is_suspended(leg.debtor):
            return False
        return front is entry and not self.controls.is_restricted(leg.debtor, ANY_RESTRICTION)

    def _apply_settled(self, transaction: Transaction) -> None:
        if isinstance(transaction, ManageQueue):
            self._reorder(transaction)
        elif isinstance(transaction, Resolve) and transaction.payment in self.queued:
            del self.queued[transaction.payment]
            self.count_case("left by a Resolve")
        elif isinstance(transaction, Attest) and transaction.subject == Subject.PAUSE:
            self._apply_pause(transaction)
        elif isinstance(transaction, ChangeBank):
            debtors = {entry.leg.debtor for entry in self.queued.values()}
            if any(map(self.controls.statuses.is_suspended, debtors)):
                self.controls.case_counts["Bank: suspended with payments queued"] += 1
        elif isinstance(transaction, SetCalendar):
            opened_days = [
                day for day in self.days.get(transaction.asset, ()) if day.open_ms <= self._time_ms
            ]
            new_days = [
                day
                for day in transaction.days
                if day.close_ms > self._time_ms and day not in opened_days
            ]
            if new_days and not self._is_in_force(transaction.asset):
                self.in_force_from[transaction.asset] = new_days[0].open_ms
            self._set_days(transaction.asset, opened_days + new_days)
        elif isinstance(transaction, ExtendDay):
            self._extend_day(transaction)
        elif isinstance(transaction, ChangePolicy):
            for role in transaction.roles:
                if role.role == "settlement-account":
                    former = self.settlement_accounts.get(transaction.account)
                    if former and self.controls.guards.is_guarded:
                        self.former_accounts.add(former)
                    self.settlement_accounts[transaction.account] = role.holder
        elif isinstance(transaction, RaiseLevel) and self.queued:
            self.count_case("upgrade with queued payments")

    def _apply_pause(self, action: Attest) -> None:
        name = action.payload_root[-20:] + action.basis
        for digest, entry in list(self.queued.items()):
            if entry.name != name:
                continue
            if action.value == PauseAction.END:
                del self.queued[digest]
            elif action.value == PauseAction.PAUSE:
                entry.from_ms = NEVER_MS
            elif entry.from_ms == NEVER_MS:
                entry.from_ms = max(self._time_ms, entry.earliest_ms)

    def _reorder(self, transaction: ManageQueue) -> None:
        require(
            transaction.payment in self.queued, "I8", "a payment that is not queued was reordered"
        )
        entry = self.queued[transaction.payment]
        if transaction.action == QueueAction.SET_PRIORITY:
            if transaction.priority == entry.priority:
                return
            entry.priority = transaction.priority
        self._position += 1
        entry.position = self._position * (
            -1 if transaction.action == QueueAction.MOVE_TO_FRONT else 1
        )

    def _set_days(self, asset: str, days: list[BusinessDay]) -> None:
        previous = {day.date: day for day in self.days.get(asset, ())}
        for day in days if self._is_binding else ():
            old = previous.get(day.date)
            if old is None or day.open_ms > old.open_ms or day.close_ms < old.close_ms:
                self.shortened[asset, day.date] = self._height
        self.days[asset] = days

    def _extend_day(self, transaction: ExtendDay) -> None:
        days = list(self.days[transaction.asset])
        index = max(index for index, day in enumerate(days) if day.date == transaction.date)
        require(
            self._time_ms < days[index].close_ms <= transaction.close_ms,
            "I10",
            "a closed day was extended, or an open one shortened",
        )
        instants = (
            transaction.customer_cutoff_ms,
            transaction.interbank_cutoff_ms,
            transaction.close_ms,
        )
        days[index] = BusinessDay(transaction.date, days[index].open_ms, *instants)
        days[index + 1 :] = [
            replace(day, open_ms=max(day.open_ms, transaction.close_ms))
            for day in days[index + 1 :]
        ]
        self._set_days(transaction.asset, days)

    def _is_late(self, transaction: Instruction) -> bool:
        at_ms = max(self._time_ms, transaction.earliest_ms)
        days = filter(None, (self._find_day(leg.asset, at_ms) for leg in transaction.legs))
        if transaction.options & FOR_CUSTOMER:
            return any(day.customer_cutoff_ms <= at_ms for day in days)
        return any(day.interbank_cutoff_ms <= at_ms for day in days)

    def _find_day(self, asset: str, at_ms: int) -> BusinessDay | None:
        days = self.days.get(asset, ())
        return next((day for day in days if day.open_ms <= at_ms < day.close_ms), None)

    def _last_close_ms(self, asset: str) -> int:
        closes = (day.close_ms for day in self.days.get(asset, ()))
        return max((close_ms for close_ms in closes if close_ms <= self._time_ms), default=0)


def _reason_code(outcome: Outcome) -> str:
    return BY_NUMBER[outcome.reason].code if outcome.reason else "SETTLED"


def _is_gridlock(legs: list[Leg], balances_after: Balances) -> bool:
    """Return whether payments that settled together get stuck if they are paid one by one."""
    funds = Counter(
        {(leg.debtor, leg.asset): balances_after[leg.debtor, leg.asset] for leg in legs}
    )
    for leg in legs:
        funds[leg.debtor, leg.asset] += leg.amount_minor
        funds[leg.creditor, leg.asset] -= leg.amount_minor
    while payable := next(
        (
            candidate
            for candidate in legs
            if candidate.amount_minor <= funds[candidate.debtor, candidate.asset]
        ),
        None,
    ):
        legs.remove(payable)
        funds[payable.debtor, payable.asset] -= payable.amount_minor
        funds[payable.creditor, payable.asset] += payable.amount_minor
    return bool(legs)
