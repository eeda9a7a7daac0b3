"""Generates business days on which banks are short of funds, so that most of their payments queue.

Banks have too much of the ordinary assets to queue often. This workload therefore pays in two
scarce assets, and applies the controls of levels 4 and 5 to them as well.
"""

from datetime import UTC, datetime
from random import Random
from typing import ClassVar

from tallystick.network.proofs.business_calendar import (
    CALENDAR_RECORD,
    NO_CALENDAR,
    CalendarRecord,
    calendar_digest,
    calendar_key,
)
from tallystick.network.proofs.control_records import bank_role_key
from tallystick.network.proofs.governance_records import ROLE, SETTLEMENT_ACCOUNT
from tallystick.network.proofs.receipts import Outcome, Status
from tallystick.network.wire.transactions import (
    ExtendDay,
    Instruction,
    Issue,
    ManageQueue,
    SetCalendar,
    Transaction,
)
from tallystick.network.wire.transactions.codec import decode
from tallystick.network.wire.transactions.instructions import ResolveAction
from tallystick.network.wire.transactions.queues import BusinessDay, QueueAction, date_to_number
from tests.sim import held_payments
from tests.sim.plan import BANKS
from tests.sim.queueing import QueueingWorkload
from tests.sim.settling import Move, SettlingWorkload
from tests.sim.workload import SCARCE_ASSETS
from tests.sim.world import World

_DAY_S = 86_400
_CALENDAR_PAUSE_MS = 700
"""The least time between two calendars of an asset, so that most are not stale."""


def in_scarce_asset(move: Move) -> Move:
    """Return a move that uses one of the scarce assets, usually the last."""

    def run(workload: "BusyDay") -> list[Transaction]:
        (workload.asset,) = workload.rng.choices(SCARCE_ASSETS, (1, 3))
        try:
            return list(move(workload))
        finally:
            workload.asset = SettlingWorkload.asset

    return run


class BusyDay(QueueingWorkload):
    """Adds scarce funds, settlement accounts, longer calendars and their extension."""

    def __init__(self, world: World, holds: held_payments.HeldPaymentWorkload, rng: Random) -> None:
        super().__init__(world, holds, rng)
        self.queued: dict[bytes, Instruction] = {}
        self._calendar_ms: dict[str, int] = {}
        """When each asset's calendar was last sent."""

    @classmethod
    def first_level(cls, seed: int) -> int:
        return (6, 5, 6, 6, 4, 6, 5, 6, 3)[seed % 9]

    def on_outcome(self, height: int, transaction: Transaction, outcome: Outcome) -> None:
        super().on_outcome(height, transaction, outcome)
        if isinstance(transaction, Instruction) and outcome.status == Status.QUEUED:
            self.queued[outcome.digest] = transaction
        elif outcome.cause:
            self.queued.pop(outcome.digest, None)

    def _sample_bank_accounts(self, count: int) -> list[bytes]:
        """Return the root or settlement accounts of different banks."""
        return [self._pick_bank_account(bank) for bank in self.rng.sample(range(BANKS), count)]

    def _pick_bank_account(self, bank: int) -> bytes:
        role = self.read_record(ROLE, bank_role_key(bank, SETTLEMENT_ACCOUNT))
        return self._root_account(bank) if role is None or self.rng.random() < 0.4 else role.holder

    def _read_calendar(self) -> CalendarRecord:
        return self.read_record(CALENDAR_RECORD, calendar_key(self.asset)) or NO_CALENDAR

    def _pick_queued_payment(self) -> Instruction | None:
        """Return a queued payment, preferring recent ones, which are likely to stay queued."""
        return self.rng.choice(list(self.queued.values())[-8:]) if self.queued else None

    # -- moves --

    def open_customer(self) -> list[Transaction]:
        return [decode(self.clients.open_account())] if len(self._customers()) < 4 else []

    def name_settlement_account(self) -> list[Transaction]:
        """Name a customer's account, which is subject to limit rows and key replacements."""
        if not self._customers():
            return []
        holder = self.rng.choice(self._customers())
        return [self.assign_bank_role(self._bank_root_for(holder), SETTLEMENT_ACCOUNT, holder)]

    def replace_keys(self) -> list[Transaction]:
        return [decode(self.clients.replace_keys())]

    def fund_empty_account(self) -> list[Transaction]:
        """Fund an account that cannot pay its side of a deal."""
        for payer in self.clients.payers:
            account = self.account(payer.account)
            if account is not None and not (account.balance("USD") and account.balance("EUR")):
                fields = {"creditor": payer.account, "amount_minor": 20_000}
                return [
                    self.sign(Issue, self._root_account(0), asset=code, **fields)
                    for code in ("USD", "EUR")
                ]
        return []

    def add_liquidity(self) -> list[Transaction]:
        (payee,) = self._sample_bank_accounts(1)
        fields = {"asset": self.asset, "amount_minor": self.rng.randint(1, 1_500)}
        return [self.sign(Issue, self._root_account(0), creditor=payee, **fields)]

    def pay_later(self) -> list[Transaction]:
        """Return a timed payment, which may become due after a cut-off or on a later day."""
        payer, payee = self._sample_bank_accounts(2)
        earliest_ms = self.now_ms + self.rng.randrange(2_500)
        times = {"earliest_ms": earliest_ms, "settle_by_ms": earliest_ms + self.pending_ms}
        return [self._build_queued_payment(payer, payee, self.rng.randint(1, 300), **times)]

    def pay_back(self) -> list[Transaction]:
        """Return a payment that offsets a queued one."""
        target = self._pick_queued_payment()
        if target is None:
            return []
        (leg,), priority = target.legs, self.rng.randrange(3)
        reverse_legs = (self.leg(leg.creditor, leg.debtor, leg.amount_minor, leg.asset),)
        fields = {"options": target.options, "settle_by_ms": self.now_ms + 60_000}
        return [
            self.sign(Instruction, leg.creditor, legs=reverse_legs, priority=priority, **fields)
        ]

    def reorder_queued_payment(self) -> list[Transaction]:
        target, action = self._pick_queued_payment(), self.rng.choice(list(QueueAction))
        if target is None:
            return []
        priority = self.rng.randrange(3) if action is QueueAction.SET_PRIORITY else 0
        payment_fields = {
            "payer": target.account,
            "payment_id": target.id,
            "payment": self.digest(target),
        }
        sender = self.rng.choice((target.account, self._bank_root_for(target.account)))
        return [
            self.sign(ManageQueue, sender, action=int(action), priority=priority, **payment_fields)
        ]

    def revoke_queued_payment(self) -> list[Transaction]:
        target = self._pick_queued_payment()
        if target is None:
            return []
        if self.rng.random() < 0.5:
            return [self.resolve(target.account, target, ResolveAction.CANCEL)]
        return [self.resolve(self._bank_root_for(target.account), target, ResolveAction.DENY)]

    def set_calendar(self) -> list[Transaction]:
        """Replace the coming days with up to three short ones, or occasionally with none."""
        current, rng = self._read_calendar(), self.rng
        is_recent = self.now_ms < self._calendar_ms.get(self.asset, 0) + _CALENDAR_PAUSE_MS
        if is_recent or (current.until_ms > self.now_ms and rng.random() < 0.8):
            return []
        self._calendar_ms[self.asset] = self.now_ms
        started_days = [day for day in current.days if day.open_ms <= self.now_ms + 300]
        open_ms = max([self.now_ms, *(day.close_ms for day in started_days)])
        timestamps = (open_ms // 1_000 + days * _DAY_S for days in range(-6, 7))
        dates = [
            date_to_number(datetime.fromtimestamp(timestamp, UTC).date())
            for timestamp in timestamps
        ]
        unused = [
            candidate for candidate in dates if all(candidate > day.date for day in started_days)
        ]
        days = []
        for date in unused[: rng.choice((0, 1, 2, 2, 3, 3, 3, 3))]:
            close_ms = open_ms + rng.choice((1_800, 2_200, 3_000))
            days.append(BusinessDay(date, open_ms, close_ms - 1_100, close_ms - 500, close_ms))
            open_ms = close_ms + rng.choice((0, 300))
        fields = {"asset": self.asset, "days": tuple(days), "replaces": calendar_digest(current)}
        return [self.sign(SetCalendar, self._root_account(self.world.genesis.governor), **fields)]

    def extend_day(self) -> list[Transaction]:
        """Return an extension by the governor, after the issuer's endorsement."""
        day, issuer = self._read_calendar().day_at(self.now_ms + 400), self._root_account(0)
        if day is None:
            return []
        field_names = "customer_cutoff_ms", "interbank_cutoff_ms", "close_ms"
        extended_times = {name: getattr(day, name) + 400 for name in field_names}
        governor = self._root_account(self.world.genesis.governor)
        extension = self.sign(
            ExtendDay, governor, asset=self.asset, date=day.date, cosigner=issuer, **extended_times
        )
        return [self.endorse(issuer, extension), extension]

    moves: ClassVar[tuple[tuple[int, Move, int], ...]] = (
        *SettlingWorkload.moves,
        (3, open_customer, 10),
        (3, fund_empty_account, 8),
        (3, replace_keys, 2),
        (3, in_scarce_asset(add_liquidity), 5),
        (4, name_settlement_account, 2),
        (4, in_scarce_asset(SettlingWorkload.change_limits), 1),
        (4, in_scarce_asset(SettlingWorkload.restrict_temporarily), 1),
        (5, SettlingWorkload.make_deal, 4),
        (5, in_scarce_asset(SettlingWorkload.authorize_payment), 1),
        (5, in_scarce_asset(QueueingWorkload.pay_or_queue), 2),
        (6, in_scarce_asset(QueueingWorkload.pay_or_queue), 12),
        (6, in_scarce_asset(pay_later), 4),
        (6, in_scarce_asset(QueueingWorkload.gridlock), 7),
        (6, in_scarce_asset(QueueingWorkload.flood), 1),
        (6, pay_back, 7),
        (6, reorder_queued_payment, 7),
        (6, revoke_queued_payment, 3),
        (6, in_scarce_asset(set_calendar), 12),
        (6, in_scarce_asset(extend_day), 3),
    )
