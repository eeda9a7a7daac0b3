"""The forms in which interfaces report a payment, and the expected value of each for a history."""

from dataclasses import dataclass
from decimal import Decimal
from itertools import accumulate
from typing import NamedTuple

from tallystick.network.wire.ids import AccountId, PaymentId
from tests.lifecycle.histories import History, Step


class Outcome(NamedTuple):
    """The state of a payment."""

    status: str
    reason: str | None
    amount: int


class PaymentFlags(NamedTuple):
    """Whether a payee was paid, and whether the payer's funds are reserved."""

    paid: bool
    reserved: bool


class Verdict(NamedTuple):
    """What a verifier concludes from a receipt."""

    status: str
    reason: str | None
    paid: list[int]
    """The amount that each leg paid. Empty unless it settled and has a payee."""


class Entry(NamedTuple):
    """A line in an account's history."""

    status: str
    reason: str | None
    amount: int
    moved: int
    balance: int


class Statement(NamedTuple):
    """An account since it was opened."""

    opening: int
    net: int
    """Credits minus debits, according to the statement's totals."""
    closing: int
    entries: list[Entry]


class Report(NamedTuple):
    """An account as a bank books it: reserved funds are booked only when they are paid."""

    bookings: list[int]
    booked: int
    available: int


@dataclass(frozen=True)
class Account:
    """An account that takes part in one payment only, and the steps that it must show."""

    id: AccountId
    bank: str
    steps: tuple[Step, ...]

    @property
    def entries(self) -> list[Entry]:
        balances = accumulate(step.moved for step in self.steps)
        return [
            Entry(step.status, step.reason, step.amount, step.moved, balance + step.netted)
            for step, balance in zip(self.steps, balances, strict=True)
        ]

    @property
    def balance(self) -> int:
        return sum(step.moved for step in self.steps)

    @property
    def bookings(self) -> list[int]:
        return [step.booked for step in self.steps if step.booked]

    @property
    def credits(self) -> list[int]:
        return [amount for amount in self.bookings if amount > 0]

    @property
    def statement(self) -> Statement:
        return Statement(0, self.balance, self.balance, self.entries)

    @property
    def report(self) -> Report:
        return Report(self.bookings, sum(self.bookings), self.balance)


@dataclass
class Payment:
    """One history as it was played through one sender."""

    history: History
    payer: Account
    payees: tuple[Account, ...]
    id: PaymentId
    sender: Account
    """The account that signs: the payer or, for a seizure, an officer's."""
    digest: bytes = b""
    response: Outcome | None = None
    """What the sender returned when the payment was ordered."""

    @property
    def accounts(self) -> tuple[Account, ...]:
        return self.payer, *self.payees

    @property
    def first_outcome(self) -> Outcome:
        return _combine_legs(self._own_steps[: len(self.history.order.amounts)])

    @property
    def outcome(self) -> Outcome:
        return _combine_legs(self._own_steps[-len(self.history.order.amounts) :])

    @property
    def answers(self) -> PaymentFlags:
        """Derived from the payer's and the payees' balances, and not from any status."""
        is_paid = any(step.booked > 0 for steps in self.history.payees for step in steps)
        return PaymentFlags(
            is_paid, sum(step.moved - step.booked for step in self.history.payer) < 0
        )

    @property
    def verdict(self) -> Verdict:
        """What the receipt proves."""
        is_paid = self.outcome.status == "settled" and self.payees
        steps = self._own_steps[-len(self.history.order.amounts) :] if is_paid else []
        return Verdict(*self.outcome[:2], [step.amount for step in steps])

    @property
    def _own_steps(self) -> list[Step]:
        return [step for step in self.history.payer if step.booked <= 0]


def _combine_legs(legs: list[Step]) -> Outcome:
    return Outcome(legs[0].status, legs[0].reason, sum(leg.amount for leg in legs))


def parse_minor(amount: str | Decimal) -> int:
    """Return the minor units of an amount as an interface writes it."""
    return int(Decimal(str(amount).replace(",", "").replace("\u2212", "-")) * 100)


def format_decimal(amount_minor: int) -> str:
    return f"{amount_minor // 100}.{amount_minor % 100:02}"
