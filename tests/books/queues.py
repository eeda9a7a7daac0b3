"""A test network at protocol level 6, in which every outcome of a queued payment occurs.

USD has a calendar, and EUR has none. Monday has a netting pass, a revoked and an expired payment,
and an extended close that rejects a leftover. Tuesday is a holiday. Wednesday is in gridlock.
"""

from dataclasses import dataclass, field
from functools import cache
from typing import Any, Final

from tallystick.network.proofs.business_calendar import (
    CALENDAR_RECORD,
    NO_CALENDAR,
    CalendarRecord,
    calendar_digest,
    calendar_key,
)
from tallystick.network.proofs.queue_records import QUEUE_RECORD, QueueEntry, queue_key
from tallystick.network.wire.digest import ZERO
from tallystick.network.wire.transactions import Appoint, Attest, ManageQueue, Priority, Subject
from tallystick.network.wire.transactions.codec import decode_canonical
from tallystick.network.wire.transactions.instructions import InstructionOption, ResolveAction
from tallystick.network.wire.transactions.queues import (
    BusinessDay,
    ExtendDay,
    QueueAction,
    SetCalendar,
)
from tests.books.ledgers import ALDER, BIRCH, CEDAR, CENTRAL, START_MS, Holder
from tests.books.settlement import DAY_MS, SettlementTown

HOUR_MS: Final = 3_600_000
MILLION: Final = 1_000_000_00


def at(day: int, hour: float) -> int:
    """Return a time in UTC on a day of January 2026. The 5th is a Monday."""
    return START_MS + (day - 5) * DAY_MS + round((hour - 8) * HOUR_MS)


def business_day(day: int, close_hour: int = 18) -> BusinessDay:
    """Return a day of January 2026 that opens at 7, with cut-offs at 16 and 17."""
    return BusinessDay(2026_01_00 + day, *(at(day, hour) for hour in (7, 16, 17, close_hour)))


@dataclass
class QueueTown(SettlementTown):
    """Alder, Birch and Cedar pay each other from their root accounts."""

    payments: dict[str, bytes] = field(default_factory=dict)
    """The signed bytes of each named payment."""

    def __post_init__(self) -> None:
        self.central, self.alder, self.birch, self.cedar = (
            self.town.root(bank) for bank in (CENTRAL, ALDER, BIRCH, CEDAR)
        )
        for level in range(2, 7):
            self.town.raise_level(level)

    def wait(self, day: int, hour: float) -> None:
        """Make the next block have this time."""
        self.town.now_ms = at(day, hour) - 500

    def pays(self, name: str, payer: Holder, payee: Holder, millions: int, **more: Any) -> bytes:
        """Return a USD payment that may be queued."""
        usual = {"options": int(InstructionOption.MAY_QUEUE), "settle_by_ms": at(9, 17)}
        leg = payer, payee, "USD", millions * MILLION
        self.payments[name] = self.instruction(payer, leg, **usual | more)
        return self.payments[name]

    def moves(self, name: str, action: QueueAction, priority: int = 0) -> bytes:
        """Return Alder's change to one of its queued payments."""
        raw = self.payments[name]
        payment = decode_canonical(raw)
        named = {"payer": payment.account, "payment_id": payment.id, "payment": self.digest(raw)}
        return self.signed(ManageQueue, self.alder, **named, action=int(action), priority=priority)

    def calendar(self) -> CalendarRecord:
        stored = self.town.ledger.state.record(calendar_key("USD"))
        return NO_CALENDAR if stored is None else CALENDAR_RECORD.decode(stored)

    def sets(self, *days: BusinessDay) -> bytes:
        replaces = calendar_digest(self.calendar())
        return self.signed(SetCalendar, self.central, asset="USD", days=days, replaces=replaces)

    def queue(self, bank: int) -> tuple[QueueEntry, ...]:
        stored = self.town.ledger.state.record(queue_key(bank, "USD"))
        return () if stored is None else QUEUE_RECORD.decode(stored).entries


@cache
def queue_town() -> QueueTown:
    """Return the shared network. Callers must not add blocks to it."""
    return new_queue_town()


def new_queue_town() -> QueueTown:
    made = QueueTown()
    town, banks = made.town, (made.alder, made.birch, made.cedar)
    made.seal("calendar", made.sets(*map(business_day, (5, 7, 8))))
    town.seal(*(town.issues(each, 10 * MILLION, code) for each in banks for code in ("USD", "EUR")))
    _monday(made)
    _wednesday(made)
    return made


def _monday(made: QueueTown) -> None:
    town, alder, birch, cedar = made.town, made.alder, made.birch, made.cedar
    made.wait(5, 9)
    made.seal("ab bc", made.pays("ab", alder, birch, 100), made.pays("bc", birch, cedar, 96))
    made.wait(5, 10)
    made.seal("ca ab_netted bc_netted ca_netted", made.pays("ca", cedar, alder, 93))
    made.wait(5, 11)
    late = made.pays("late", alder, birch, 41, settle_by_ms=at(5, 12))
    made.seal("late wrong left", late, *(made.pays(n, alder, cedar, 57) for n in ("wrong", "left")))
    cancel = made.resolves(alder, made.payments["wrong"], ResolveAction.CANCEL, 57 * MILLION)
    made.seal("cancel !revoked", cancel)
    made.wait(5, 13)
    made.seal("expired")
    _extend(made)
    made.wait(5, 18.5)
    made.seal("extended", town.pays(birch, alder, 1 * MILLION))
    made.wait(5, 19)
    made.seal("!closed_out")
    made.wait(5, 21)
    made.seal(
        "evening evening_eur", *(town.pays(birch, alder, 2 * MILLION, c) for c in ("USD", "EUR"))
    )


def _extend(made: QueueTown) -> None:
    operator = made.town.open(CENTRAL)
    instants = {"customer_cutoff_ms": at(5, 16), "interbank_cutoff_ms": at(5, 18)}
    fields = {"asset": "USD", "date": 2026_01_05, "close_ms": at(5, 19), **instants}
    reviewers = {"deciders": (operator.account,), "two_above": (), "replaces": ZERO}
    made.seal("appointed", made.signed(Appoint, made.central, **reviewers))
    extension = made.signed(ExtendDay, operator, **fields, cosigner=made.central.account)
    endorsed = {"subject": int(Subject.ENDORSEMENT), "value": 1, "basis": ZERO}
    made.seal("endorsed", made.signed(Attest, made.central, id=made.digest(extension), **endorsed))
    made.seal("extension", extension)


def _wednesday(made: QueueTown) -> None:
    town, alder, birch, cedar = made.town, made.alder, made.birch, made.cedar
    made.wait(6, 12)
    town.seal()
    for hour, payer, payee, millions in (
        (8, cedar, alder, 6),
        (9.5, alder, birch, 9),
        (11, birch, alder, 2),
    ):
        made.wait(7, hour)
        made.seal("funded", made.pays("funded", payer, payee, millions))
    made.wait(7, 12)
    town.seal(
        made.pays("first", alder, birch, 30),
        made.pays("second", alder, cedar, 25),
        made.pays("third", alder, birch, 20),
        made.pays("high", alder, cedar, 40, priority=int(Priority.HIGH)),
        made.pays("timed", alder, birch, 3, earliest_ms=at(7, 15)),
    )
    town.seal(
        made.moves("third", QueueAction.MOVE_TO_FRONT),
        made.moves("second", QueueAction.SET_PRIORITY, int(Priority.URGENT)),
        made.moves("first", QueueAction.MOVE_TO_END),
        made.moves("timed", QueueAction.SET_PRIORITY, int(Priority.NORMAL)),
    )
    made.wait(7, 13)
    town.seal(made.pays("ba", birch, alder, 50), made.pays("cb", cedar, birch, 90))
    made.wait(7, 14)
    town.seal()
