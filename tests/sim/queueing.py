"""Generates the workload of protocol level 6: queued payments, gridlocks and business days.

It adds to the workload of levels 4 and 5, so restrictions and new keys meet queued payments.
"""

from datetime import UTC, datetime
from typing import Any, ClassVar

from tallystick.network.proofs.business_calendar import (
    CALENDAR_RECORD,
    NO_CALENDAR,
    calendar_digest,
    calendar_key,
)
from tallystick.network.wire.transactions import Instruction, ManageQueue, SetCalendar, Transaction
from tallystick.network.wire.transactions.instructions import InstructionOption
from tallystick.network.wire.transactions.queues import BusinessDay, QueueAction, date_to_number
from tests.sim import held_payments
from tests.sim.plan import BANKS
from tests.sim.settling import Move, SettlingWorkload

_DAY_S = 86_400


class QueueingWorkload(SettlingWorkload):
    last_level: ClassVar[int] = 6

    def _sample_bank_accounts(self, count: int) -> list[bytes]:
        return [self._root_account(bank) for bank in self.rng.sample(range(BANKS), count)]

    def _build_queued_payment(
        self, payer: bytes, payee: bytes, amount: int, **overrides: Any
    ) -> Instruction:
        options = InstructionOption.MAY_QUEUE | self.rng.choice((0, InstructionOption.FOR_CUSTOMER))
        fields = {"options": int(options), "priority": self.rng.choice((0, 0, 0, 1, 2))}
        return self.split(payer, (payee, amount), **(fields | overrides))

    def _unfunded_amount(self, payer: bytes) -> int:
        """Return a little more than the account has, if the per-payment cap allows it."""
        account = self.account(payer)
        return min(
            held_payments.CAP_MINOR, 1 + (0 if account is None else account.balance(self.asset))
        )

    def pay_or_queue(self) -> list[Transaction]:
        payer, payee = self._sample_bank_accounts(2)
        amount = self.rng.choice((self._random_amount(), self._unfunded_amount(payer)))
        return [self._build_queued_payment(payer, payee, amount)]

    def gridlock(self) -> list[Transaction]:
        """Return a ring of payments that become due together."""
        ring = self._sample_bank_accounts(self.rng.choice((2, 3)))
        amount, earliest_ms = max(map(self._unfunded_amount, ring)), self.now_ms + 400
        pairs = zip(ring, ring[1:] + ring[:1], strict=True)
        return [
            self._build_queued_payment(*pair, amount, earliest_ms=earliest_ms) for pair in pairs
        ]

    def flood(self) -> list[Transaction]:
        """Return more payments of one bank than a small block can end, all due at one time."""
        payer, payee = self._sample_bank_accounts(2)
        times = {"earliest_ms": self.now_ms + 1_500, "settle_by_ms": self.now_ms + 60_000}
        amounts = (1, self._unfunded_amount(payer))
        return [
            self._build_queued_payment(payer, payee, self.rng.choice(amounts), **times)
            for _ in range(12)
        ]

    def reorder_queued_payment(self) -> list[Transaction]:
        target, action = self._pick_instruction(), self.rng.choice(list(QueueAction))
        if target is None:
            return []
        priority = self.rng.randrange(3) if action is QueueAction.SET_PRIORITY else 0
        target_fields = {
            "payer": target.account,
            "payment_id": target.id,
            "payment": self.digest(target),
        }
        return [
            self.sign(
                ManageQueue, target.account, action=int(action), priority=priority, **target_fields
            )
        ]

    def set_calendar(self) -> list[Transaction]:
        """Add a business day of under three seconds, dated after the previous one."""
        current = self.read_record(CALENDAR_RECORD, calendar_key(self.asset)) or NO_CALENDAR
        open_ms = max(self.now_ms, current.until_ms + 200)
        timestamps = (open_ms // 1_000 + days * _DAY_S for days in range(-6, 7))
        dates = (
            date_to_number(datetime.fromtimestamp(timestamp, UTC).date())
            for timestamp in timestamps
        )
        date = next(
            (candidate for candidate in dates if all(candidate > day.date for day in current.days)),
            None,
        )
        if date is None or current.until_ms > self.now_ms:
            return []
        day = BusinessDay(date, open_ms, open_ms + 2_200, open_ms + 2_500, open_ms + 2_700)
        fields = {"asset": self.asset, "days": (day,), "replaces": calendar_digest(current)}
        return [self.sign(SetCalendar, self._root_account(self.world.genesis.governor), **fields)]

    moves: ClassVar[tuple[tuple[int, Move, int], ...]] = (
        *SettlingWorkload.moves,
        (5, pay_or_queue, 10),
        (6, gridlock, 6),
        (6, flood, 1),
        (6, reorder_queued_payment, 6),
        (6, set_calendar, 4),
    )
