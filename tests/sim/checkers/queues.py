"""Checks queues, netting and business days against a model that only reads outcomes (I10, I14).

- No payment overtakes an urgent or high payment of its debtor that is due.
- A bank's payment is rejected for a cut-off if and only if it is late.
- From level 7, this holds for interbank payments of every kind, and also for the close.
- A business day has one last netting, and its close rejects only payments that were due. From level
  7, the netting can take several blocks, and the close leaves payments that preceded its day.
- A payment that is funded and first in its queue does not wait indefinitely, and neither does one
  whose day has closed.
"""

from collections import Counter
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field

from msgspec.structs import replace

from tallystick.network.proofs.payment_events import own_legs
from tallystick.network.proofs.receipts import Cause, Outcome, Status
from tallystick.network.wire.reason_codes import BY_NUMBER
from tallystick.network.wire.transactions import (
    ChangePolicy,
    ExtendDay,
    Instruction,
    Leg,
    ManageQueue,
    Payment,
    RaiseLevel,
    Resolve,
    SetCalendar,
    Transaction,
    Transfer,
)
from tallystick.network.wire.transactions.queues import BusinessDay, QueueAction
from tests.sim.checkers import hold
from tests.sim.checkers.controls import Controls

MAY_QUEUE, FOR_CUSTOMER, ANY_RESTRICTION = 2, 4, -1
LATE = frozenset({"AFTER_CUSTOMER_CUTOFF", "AFTER_INTERBANK_CUTOFF"})

WAIT_MS_MAX = 3_000
"""How long a payment that the ledger can end may stay queued. A pass pauses for at most 2 s."""
BLOCK_MS_MAX = 200
"""The most that one block adds to a wait. No pass runs while the network is stalled."""

Balances = Mapping[tuple[bytes, str], int]


@dataclass(slots=True)
class Queued:
    leg: Leg
    priority: int
    position: int
    """Orders the payments of one priority."""
    from_ms: int
    settle_by_ms: int
    height: int = 0
    waited_ms: int = 0
    """For how long the ledger has been able to end the payment."""

    @property
    def rank(self) -> tuple[int, int]:
        """The payment with the lowest rank is at the front."""
        return -self.priority, self.position


@dataclass(slots=True)
class Queues:
    controls: Controls
    """Knows the accounts and their restrictions, and counts the cases that occurred."""
    queued: dict[bytes, Queued] = field(default_factory=dict)
    """The queued payments, by digest."""
    days: dict[str, list[BusinessDay]] = field(default_factory=dict)
    settlement_accounts: dict[bytes, bytes] = field(default_factory=dict)
    """Maps a bank's root account to its settlement account."""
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
        return self.controls.level >= 7

    def played(
        self, time_ms: int, outcomes: Sequence[tuple[Transaction, Outcome]], balances: Balances
    ) -> None:
        """Check a block's outcomes, given the balances after it."""
        elapsed_ms, self._time_ms = min(BLOCK_MS_MAX, time_ms - self._time_ms), time_ms
        netted: list[Queued] = []
        funded = {each.digest for _, each in outcomes if each.cause == Cause.FUNDED}
        left_over = list(filter(self._is_left_over, self.queued.values()))
        self._closing = {entry.leg.asset for entry in left_over if not self._is_spared(entry)}
        self._carrying = {entry.leg.asset for entry in left_over}
        for sent, outcome in outcomes:
            self._height = outcome.height
            if self._is_binding and isinstance(sent, Transfer | Payment | Instruction):
                self._check_interbank(sent, outcome)
            if outcome.cause != Cause.TRANSACTION:
                netted += self._leaves(outcome, funded)
            elif isinstance(sent, Instruction):
                self._enters(sent, outcome)
            elif outcome.status == Status.SETTLED:
                self._apply(sent)
        if _is_gridlock([each.leg for each in netted], balances):
            self.count("gridlock resolved")
        for each in self.queued.values():
            each.waited_ms = each.waited_ms + elapsed_ms if self._can_end(each, balances) else 0
            hold(each.waited_ms <= WAIT_MS_MAX, "I14", "a payment that can end stays queued")

    def count(self, case: str) -> None:
        self.controls.seen[f"Queue: {case}"] += 1

    def _is_banks_own(self, account: bytes) -> bool:
        return account not in self.controls.banks or account in self.settlement_accounts.values()

    def _interbank_legs(self, sent: Transaction) -> list[Leg]:
        banks = self.controls.banks
        return [
            leg
            for leg in own_legs(sent)
            if self._is_banks_own(leg.debtor)
            and banks.get(leg.debtor, leg.debtor) != banks.get(leg.creditor, leg.creditor)
        ]

    def _check_interbank(self, sent: Transfer | Payment | Instruction, outcome: Outcome) -> None:
        """Check the first outcome of a payment that cannot be queued."""
        if outcome.cause != Cause.TRANSACTION:
            return
        if isinstance(sent, Instruction) and sent.options & MAY_QUEUE:
            return
        legs, now_ms = self._interbank_legs(sent), self._time_ms
        priority = max(1, 0 if isinstance(sent, Transfer) else sent.priority)
        is_behind = any(
            entry.priority >= priority for leg in legs for entry in self._due(leg, now_ms).values()
        )
        assets = {leg.asset for leg in legs}
        is_late = any(map(self._is_after_interbank_cutoff, assets)) or any(
            map(self._is_closed, assets)
        )
        if outcome.status in (Status.SETTLED, Status.HELD):
            hold(not is_behind, "I10", "a payment overtook an urgent or high one")
            hold(not is_late, "I10", "a payment was accepted after its cut-off")
        elif _code(outcome) == "NOT_PERMITTED":
            may_be_late = is_late or not self._carrying.isdisjoint(assets)
            hold(may_be_late, "I10", "a payment was rejected before its cut-off")
            self.count("plain payment rejected after the cut-off")
        elif is_behind:
            self.count("payment rejected behind the queue")

    def _is_after_interbank_cutoff(self, asset: str) -> bool:
        day = self._day_at(asset, self._time_ms)
        return day is not None and day.interbank_cutoff_ms <= self._time_ms

    def _is_closed(self, asset: str) -> bool:
        is_between_days = self._is_in_force(asset) and not self._day_at(asset, self._time_ms)
        return is_between_days or asset in self._closing

    def _is_in_force(self, asset: str) -> bool:
        days = self.days.get(asset)
        return bool(days and self.in_force_from[asset] <= self._time_ms < days[-1].close_ms)

    def _is_left_over(self, entry: Queued) -> bool:
        return entry.from_ms < self._last_close_ms(entry.leg.asset)

    def _is_spared(self, entry: Queued) -> bool:
        """Return whether a payment was queued before the day that closed last was set."""
        asset, close_ms = entry.leg.asset, self._last_close_ms(entry.leg.asset)
        dates = [day.date for day in self.days.get(asset, ()) if day.close_ms == close_ms]
        return any(entry.height <= self.shortened.get((asset, date), 0) for date in dates)

    def _enters(self, sent: Instruction, outcome: Outcome) -> None:
        code = _code(outcome)
        applies = self._is_banks_own(sent.account) and bool(
            sent.options & (MAY_QUEUE | FOR_CUSTOMER)
        )
        is_late = applies and self._is_late(sent)
        if self._is_binding and not sent.options & MAY_QUEUE:
            assets = {leg.asset for leg in self._interbank_legs(sent)}
            is_late |= any(map(self._is_after_interbank_cutoff, assets))
        hold(is_late or code not in LATE, "I10", "a payment was rejected before its cut-off")
        if outcome.final and outcome.status != Status.SETTLED:
            return
        hold(not is_late, "I10", "a payment was accepted after its cut-off")
        self._position += 1
        from_ms = max(self._time_ms, sent.earliest_ms)
        entry = Queued(
            sent.legs[0], sent.priority, self._position, from_ms, sent.settle_by_ms, outcome.height
        )
        if outcome.status == Status.QUEUED:
            hold(applies, "I10", "a customer's payment was queued")
            self.queued[outcome.digest] = entry
            self.count(f"entered {code}")
        elif outcome.final and applies and sent.options & MAY_QUEUE:
            hold(from_ms <= self._time_ms, "I8", "a payment settled before its earliest time")
            self._keeps_order(entry, self._time_ms, set())

    def _leaves(self, outcome: Outcome, funded: set[bytes]) -> list[Queued]:
        """Check the end of a pending payment. Return it if it settled from its queue."""
        entry = self.queued.pop(outcome.digest, None)
        if entry is None:
            return []
        self.count(f"left {_code(outcome)}")
        asset = entry.leg.asset
        close_ms = self._last_close_ms(asset)
        is_left_over = entry.from_ms < close_ms
        hold(is_left_over or outcome.cause != Cause.DAY_CLOSED, "I10", "a close rejected a payment of a later day")  # fmt: skip
        is_spared = self._is_spared(entry)
        hold(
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
            hold(is_spared or not is_over, "I10", "a payment settled after its day's last netting")
            self.count("settled in the last netting")
        elif is_left_over:
            first = self.last_nettings.setdefault((asset, close_ms), outcome.height)
            hold(first == outcome.height, "I10", "a payment settled after its day's last netting")
            self.count("settled in the last netting")
        self._keeps_order(entry, close_ms - 1 if is_left_over else self._time_ms, funded)
        return [entry]

    def _keeps_order(self, settled: Queued, due_ms: int, together: set[bytes]) -> None:
        for digest, each in self._due(settled.leg, due_ms).items():
            overtaken = each.priority and each.rank < settled.rank and digest not in together
            hold(not overtaken, "I10", "a payment overtook an urgent or high one")

    def _due(self, leg: Leg, due_ms: int) -> dict[bytes, Queued]:
        """Return the queued payments of a leg's debtor and asset that can settle."""
        return {
            digest: each
            for digest, each in self.queued.items()
            if (each.leg.debtor, each.leg.asset) == (leg.debtor, leg.asset)
            and each.from_ms <= due_ms
            and self._time_ms <= each.settle_by_ms
        }

    def _can_end(self, entry: Queued, balances: Balances) -> bool:
        leg, now_ms = entry.leg, self._time_ms
        if self._is_left_over(entry) and not self._is_spared(entry):
            return True
        days = self.days.get(leg.asset)
        if days and now_ms < days[-1].close_ms and self._day_at(leg.asset, now_ms) is None:
            return False
        if leg.amount_minor > balances.get((leg.debtor, leg.asset), 0):
            return False
        front = min(self._due(leg, now_ms).values(), key=lambda each: each.rank, default=None)
        return front is entry and not self.controls.is_restricted(leg.debtor, ANY_RESTRICTION)

    def _apply(self, sent: Transaction) -> None:
        if isinstance(sent, ManageQueue):
            self._reorder(sent)
        elif isinstance(sent, Resolve) and sent.payment in self.queued:
            del self.queued[sent.payment]
            self.count("left by a Resolve")
        elif isinstance(sent, SetCalendar):
            kept = [day for day in self.days.get(sent.asset, ()) if day.open_ms <= self._time_ms]
            new = [day for day in sent.days if day.close_ms > self._time_ms and day not in kept]
            if new and not self._is_in_force(sent.asset):
                self.in_force_from[sent.asset] = new[0].open_ms
            self._set_days(sent.asset, kept + new)
        elif isinstance(sent, ExtendDay):
            self._extend(sent)
        elif isinstance(sent, ChangePolicy):
            for each in sent.roles:
                if each.role == "settlement-account":
                    self.settlement_accounts[sent.account] = each.holder
        elif isinstance(sent, RaiseLevel) and self.queued:
            self.count("upgrade with queued payments")

    def _reorder(self, sent: ManageQueue) -> None:
        hold(sent.payment in self.queued, "I8", "a payment that is not queued was reordered")
        entry = self.queued[sent.payment]
        if sent.action == QueueAction.SET_PRIORITY:
            if sent.priority == entry.priority:
                return
            entry.priority = sent.priority
        self._position += 1
        entry.position = self._position * (-1 if sent.action == QueueAction.MOVE_TO_FRONT else 1)

    def _set_days(self, asset: str, days: list[BusinessDay]) -> None:
        previous = {day.date: day for day in self.days.get(asset, ())}
        for day in days if self._is_binding else ():
            old = previous.get(day.date)
            if old is None or day.open_ms > old.open_ms or day.close_ms < old.close_ms:
                self.shortened[asset, day.date] = self._height
        self.days[asset] = days

    def _extend(self, sent: ExtendDay) -> None:
        days = list(self.days[sent.asset])
        at = max(at for at, day in enumerate(days) if day.date == sent.date)
        hold(self._time_ms < days[at].close_ms <= sent.close_ms, "I10", "a closed day was extended, or an open one shortened")  # fmt: skip
        instants = sent.customer_cutoff_ms, sent.interbank_cutoff_ms, sent.close_ms
        days[at] = BusinessDay(sent.date, days[at].open_ms, *instants)
        days[at + 1 :] = [replace(day, open_ms=max(day.open_ms, sent.close_ms)) for day in days[at + 1 :]]  # fmt: skip
        self._set_days(sent.asset, days)

    def _is_late(self, sent: Instruction) -> bool:
        at_ms = max(self._time_ms, sent.earliest_ms)
        days = filter(None, (self._day_at(leg.asset, at_ms) for leg in sent.legs))
        if sent.options & FOR_CUSTOMER:
            return any(day.customer_cutoff_ms <= at_ms for day in days)
        return any(day.interbank_cutoff_ms <= at_ms for day in days)

    def _day_at(self, asset: str, at_ms: int) -> BusinessDay | None:
        days = self.days.get(asset, ())
        return next((day for day in days if day.open_ms <= at_ms < day.close_ms), None)

    def _last_close_ms(self, asset: str) -> int:
        closes = (day.close_ms for day in self.days.get(asset, ()))
        return max((each for each in closes if each <= self._time_ms), default=0)


def _code(outcome: Outcome) -> str:
    return BY_NUMBER[outcome.reason].code if outcome.reason else "SETTLED"


def _is_gridlock(legs: list[Leg], after: Balances) -> bool:
    """Return whether payments that settled together get stuck if they are paid one by one."""
    funds = Counter({(leg.debtor, leg.asset): after[leg.debtor, leg.asset] for leg in legs})
    for leg in legs:
        funds[leg.debtor, leg.asset] += leg.amount_minor
        funds[leg.creditor, leg.asset] -= leg.amount_minor
    while paid := next((e for e in legs if e.amount_minor <= funds[e.debtor, e.asset]), None):
        legs.remove(paid)
        funds[paid.debtor, paid.asset] -= paid.amount_minor
        funds[paid.creditor, paid.asset] += paid.amount_minor
    return bool(legs)
