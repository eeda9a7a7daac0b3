"""Postpones payments while the account is near the ledger's cap on holds or on queued payments.

Places are taken in the transaction that stores the signed payments, under a row lock that all
instances share. That row has the number of payments that are certain to fit, so most batches cost
one statement, and only the others count the `FreeCapacity` again. The row also lists the payments
in flight, so that a count visits no held one. Instant payments never wait on the ledger, and need
no place.
"""

import asyncio
import math
import time
from collections.abc import Callable, Collection, Iterable, Sequence
from dataclasses import dataclass, field
from typing import Final

import structlog
from sqlalchemy import Connection, bindparam, select, text, update

from tallystick.network.iso20022.messages import Message
from tallystick.network.wire.transactions import Priority
from tallystick.services.database.read_snapshot import Books, ReadSnapshot
from tallystick.services.database.tables.gateway import ALLOWANCES
from tallystick.services.iso.messages.message_ids import is_payment_message
from tallystick.services.iso.messages.payment_status import PENDING, Verdict
from tallystick.services.iso.messages.queue_terms import get_priority
from tallystick.services.iso.payment.amounts import get_currency
from tallystick.services.iso.payment.free_capacity import (
    FreeCapacity,
    HoldCounter,
    find_in_flight,
    read_free_capacity,
)
from tallystick.services.iso.payment.routed_payment import RoutedPayment
from tallystick.services.iso.store.message_numbers import list_row_numbers
from tallystick.services.sql.connections import require_primary

RECOUNT_MS: Final = 5_000
"""The lifetime of a count. The bank's staff can take places too."""
POLL_S: Final = 0.25
WAIT_MS_MAX: Final = 10_000
"""The age up to which a batch waits for payments in flight to free their places."""
SHORTAGE_S: Final = 15.0
"""How long a shortage is remembered. The worker retries a postponed payment sooner."""
POSTPONED: Final = Verdict(
    PENDING, None, "Too many of the bank's payments are pending. This one follows when they end."
)

_TAKE: Final = (
    update(ALLOWANCES)
    .where(ALLOWANCES.c.account == bindparam("payer"), ALLOWANCES.c.payments >= bindparam("count"))
    .where(ALLOWANCES.c.counted_ms.between(bindparam("earliest_ms"), bindparam("latest_ms")))
    .values(payments=ALLOWANCES.c.payments - bindparam("count"))
    .values(in_flight=ALLOWANCES.c.in_flight + bindparam("numbers"))
)
_LOCK: Final = text(
    "INSERT INTO iso_allowances (account, payments, counted_ms) VALUES (:payer, 0, 0) "
    "ON CONFLICT (account) DO UPDATE SET payments = 0"
)
_SET: Final = update(ALLOWANCES).where(ALLOWANCES.c.account == bindparam("payer"))

log = structlog.get_logger("iso")


@dataclass(slots=True)
class WaitingCapacity:
    """Admits the payments of one account. Methods identify payments by their message's number."""

    books: Books
    bank: int
    account: bytes
    now_ms: Callable[[], int]
    _holds: HoldCounter = field(init=False)
    _full_until_s: float = -math.inf
    _refused_until_s: dict[str, float] = field(default_factory=dict)
    """Until when the hub must keep its new ordinary payments, by asset."""

    def __post_init__(self) -> None:
        self._holds = HoldCounter(self.account)

    def is_full(self) -> bool:
        """Return whether held or queued payments have recently left no place for a payment."""
        return time.monotonic() < self._full_until_s

    def should_refuse(self, messages: Sequence[Message]) -> bool:
        """Return whether all of a request's payments are ordinary ones that would be postponed."""
        return self.is_full() and all(
            get_priority(message) is Priority.NORMAL
            and time.monotonic() < self._refused_until_s.get(get_currency(message), -math.inf)
            for message in filter(is_payment_message, messages)
        )

    async def remove_postponed_payments(self, groups: Collection[list[RoutedPayment]]) -> set[int]:
        """During a shortage, take out the payments whose messages are not worth sending yet."""
        payments = [payment for group in groups for payment in group]
        if not (self.is_full() and payments):
            return set()
        headroom = await self.books.run_query(
            read_free_capacity, self.bank, self.account, self._holds
        )
        postponed = self._record_shortage(headroom, payments)
        for group in groups:
            group[:] = [payment for payment in group if payment.row.number not in postponed]
        return postponed

    def take_places(self, connection: Connection, payments: Sequence[RoutedPayment]) -> set[int]:
        """Return the payments that do not fit. The transaction must store the others as signed."""
        if not (numbers := {payment.row.number for payment in filter(_needs_place, payments)}):
            return set()
        now_ms, payer = self.now_ms(), {"payer": self.account}
        period = {"earliest_ms": now_ms - RECOUNT_MS, "latest_ms": now_ms + RECOUNT_MS}
        places = {"count": len(numbers), "numbers": _join_numbers(list_row_numbers(numbers))}
        if connection.execute(_TAKE, {**payer, **period, **places}).rowcount:
            return set()
        connection.execute(_LOCK, payer)
        headroom, in_flight = self._count_places(self.books.open_snapshot(connection))
        excess = _find_excess(headroom, payments)
        in_flight += list_row_numbers(numbers - excess)
        values = {"payments": headroom.allowance, "in_flight": _join_numbers(in_flight)}
        connection.execute(_SET, {**payer, **values, "counted_ms": now_ms})
        return excess

    async def wait_for_places(self, payments: Sequence[RoutedPayment], started_ms: int) -> bool:
        """Wait briefly for payments in flight to end, and return whether one of these now fits."""
        while True:
            await asyncio.sleep(POLL_S)
            with require_primary():
                headroom, _ = await self.books.run_query(self._count_places)
            is_in_time = self.now_ms() - started_ms < WAIT_MS_MAX
            if any(map(headroom.admit, payments)):
                return is_in_time
            headroom.in_flight = 0
            if len(self._record_shortage(headroom, payments)) == len(payments) or not is_in_time:
                return False

    def _count_places(self, snapshot: ReadSnapshot) -> tuple[FreeCapacity, list[int]]:
        """Return the free places, and the row numbers of the payments in flight. A new row
        has no list, nor has one that release 0.5.0 wrote.
        """
        query = select(ALLOWANCES.c.in_flight).filter_by(account=self.account)
        listed = snapshot.connection.scalar(query)
        numbers = None if listed is None else set(map(int, listed.split()))
        in_flight = find_in_flight(snapshot, self.account, numbers)
        headroom = read_free_capacity(snapshot, self.bank, self.account, self._holds)
        headroom.in_flight = len(in_flight)
        return headroom, in_flight

    def _record_shortage(
        self, headroom: FreeCapacity, payments: Sequence[RoutedPayment]
    ) -> set[int]:
        """Return the payments that do not fit, and remember if waiting payments are the cause."""
        is_full, excess = not headroom.allowance, _find_excess(headroom, payments)
        if not is_full:
            self._full_until_s = -math.inf
            self._refused_until_s.clear()
        elif excess:
            if not self.is_full():
                log.warning("too many payments are held or queued; new ones are postponed")
            self._full_until_s = time.monotonic() + SHORTAGE_S
            for payment in payments:
                # Payments for a later time are no reason to refuse those that would settle now.
                queue = payment.terms.queue
                if payment.row.number in excess and not (queue and queue.earliest_ms):
                    self._refused_until_s[payment.amount.currency] = self._full_until_s
        return excess


def _join_numbers(numbers: Iterable[int]) -> str:
    return "".join(f"{number} " for number in numbers)


def _needs_place(payment: RoutedPayment) -> bool:
    return not payment.needs_approval and payment.terms.may_hold


def _find_excess(headroom: FreeCapacity, payments: Sequence[RoutedPayment]) -> set[int]:
    candidates = filter(_needs_place, payments)
    return {payment.row.number for payment in candidates if not headroom.admit(payment)}
