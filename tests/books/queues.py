"""A test network in which every outcome of a queued payment occurs.

USD has a calendar, and EUR has none. Monday has a netting pass, a revoked and an expired payment,
and an extended close that rejects a leftover. Tuesday is a holiday. Wednesday is in gridlock.

Monday runs at protocol level 6, the last at which banks can still transfer after the cut-off. The
network upgrades to the newest level on Tuesday.
"""

from dataclasses import dataclass, field
from functools import cache
from typing import Any, Final

from tallystick.contracts.protocol_levels import NEWEST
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
from tests.books.ledgers import ALDER, BIRCH, CEDAR, CENTRAL, START_MS, AccountHolder, FakeLedger
from tests.books.settlement import DAY_MS, SettlementScenario

HOUR_MS: Final = 3_600_000
MILLION: Final = 1_000_000_00


def january_time_ms(day: int, hour: float) -> int:
    """Return a time in UTC on a day of January 2026. The 5th is a Monday."""
    return START_MS + (day - 5) * DAY_MS + round((hour - 8) * HOUR_MS)


def make_business_day(day: int, close_hour: int = 18) -> BusinessDay:
    """Return a day of January 2026 that opens at 7, with cut-offs at 16 and 17."""
    return BusinessDay(
        2026_01_00 + day, *(january_time_ms(day, hour) for hour in (7, 16, 17, close_hour))
    )


@dataclass
class QueueScenario(SettlementScenario):
    """Alder, Birch and Cedar pay each other from their root accounts."""

    payments: dict[str, bytes] = field(default_factory=dict)
    """The signed bytes of each named payment."""

    def __post_init__(self) -> None:
        self.central, self.alder, self.birch, self.cedar = (
            self.fake_ledger.get_root_holder(bank) for bank in (CENTRAL, ALDER, BIRCH, CEDAR)
        )

    def wait(self, day: int, hour: float) -> None:
        """Make the next block have this time."""
        self.fake_ledger.now_ms = january_time_ms(day, hour) - 500

    def make_queued_payment(
        self, name: str, payer: AccountHolder, payee: AccountHolder, millions: int, **overrides: Any
    ) -> bytes:
        """Return a USD payment that may be queued."""
        defaults = {
            "options": int(InstructionOption.MAY_QUEUE),
            "settle_by_ms": january_time_ms(9, 17),
        }
        leg = payer, payee, "USD", millions * MILLION
        self.payments[name] = self.make_instruction(payer, leg, **defaults | overrides)
        return self.payments[name]

    def make_queue_change(self, name: str, action: QueueAction, priority: int = 0) -> bytes:
        """Return Alder's change to one of its queued payments."""
        raw = self.payments[name]
        payment = decode_canonical(raw)
        payment_fields = {
            "payer": payment.account,
            "payment_id": payment.id,
            "payment": self.digest(raw),
        }
        return self.make_transaction(
            ManageQueue, self.alder, **payment_fields, action=int(action), priority=priority
        )

    def calendar(self) -> CalendarRecord:
        stored = self.fake_ledger.ledger.state.record(calendar_key("USD"))
        return NO_CALENDAR if stored is None else CALENDAR_RECORD.decode(stored)

    def make_set_calendar(self, *days: BusinessDay) -> bytes:
        replaces = calendar_digest(self.calendar())
        return self.make_transaction(
            SetCalendar, self.central, asset="USD", days=days, replaces=replaces
        )

    def get_queue(self, bank: int) -> tuple[QueueEntry, ...]:
        stored = self.fake_ledger.ledger.state.record(queue_key(bank, "USD"))
        return () if stored is None else QUEUE_RECORD.decode(stored).entries


@cache
def shared_queue_scenario() -> QueueScenario:
    """Return the shared network. Callers must not add blocks to it."""
    return build_queue_scenario()


def build_queue_scenario(final_level: int = NEWEST) -> QueueScenario:
    scenario = QueueScenario(FakeLedger(level=6))
    network, banks = scenario.fake_ledger, (scenario.alder, scenario.birch, scenario.cedar)
    scenario.seal("calendar", scenario.make_set_calendar(*map(make_business_day, (5, 7, 8))))
    network.seal(
        *(network.make_issue(bank, 10 * MILLION, code) for bank in banks for code in ("USD", "EUR"))
    )
    _run_monday(scenario)
    scenario.wait(6, 12)
    network.seal()
    network.upgrade_to(final_level)
    _run_wednesday(scenario)
    return scenario


def _run_monday(scenario: QueueScenario) -> None:
    network, alder, birch, cedar = (
        scenario.fake_ledger,
        scenario.alder,
        scenario.birch,
        scenario.cedar,
    )
    scenario.wait(5, 9)
    scenario.seal(
        "ab bc",
        scenario.make_queued_payment("ab", alder, birch, 100),
        scenario.make_queued_payment("bc", birch, cedar, 96),
    )
    scenario.wait(5, 10)
    scenario.seal(
        "ca ab_netted bc_netted ca_netted", scenario.make_queued_payment("ca", cedar, alder, 93)
    )
    scenario.wait(5, 11)
    late = scenario.make_queued_payment(
        "late", alder, birch, 41, settle_by_ms=january_time_ms(5, 12)
    )
    scenario.seal(
        "late wrong left",
        late,
        *(scenario.make_queued_payment(name, alder, cedar, 57) for name in ("wrong", "left")),
    )
    cancel = scenario.make_resolve(
        alder, scenario.payments["wrong"], ResolveAction.CANCEL, 57 * MILLION
    )
    scenario.seal("cancel !revoked", cancel)
    scenario.wait(5, 13)
    scenario.seal("expired")
    _extend_business_day(scenario)
    scenario.wait(5, 18.5)
    scenario.seal("extended", network.make_transfer(birch, alder, 1 * MILLION))
    scenario.wait(5, 19)
    scenario.seal("!closed_out")
    scenario.wait(5, 21)
    scenario.seal(
        "evening evening_eur",
        *(network.make_transfer(birch, alder, 2 * MILLION, code) for code in ("USD", "EUR")),
    )


def _extend_business_day(scenario: QueueScenario) -> None:
    operator = scenario.fake_ledger.open(CENTRAL)
    cutoffs = {
        "customer_cutoff_ms": january_time_ms(5, 16),
        "interbank_cutoff_ms": january_time_ms(5, 18),
    }
    fields = {"asset": "USD", "date": 2026_01_05, "close_ms": january_time_ms(5, 19), **cutoffs}
    appointment_fields = {"deciders": (operator.account,), "two_above": (), "replaces": ZERO}
    scenario.seal(
        "appointed", scenario.make_transaction(Appoint, scenario.central, **appointment_fields)
    )
    extension = scenario.make_transaction(
        ExtendDay, operator, **fields, cosigner=scenario.central.account
    )
    endorsement_fields = {"subject": int(Subject.ENDORSEMENT), "value": 1, "basis": ZERO}
    scenario.seal(
        "endorsed",
        scenario.make_transaction(
            Attest, scenario.central, id=scenario.digest(extension), **endorsement_fields
        ),
    )
    scenario.seal("extension", extension)


def _run_wednesday(scenario: QueueScenario) -> None:
    network, alder, birch, cedar = (
        scenario.fake_ledger,
        scenario.alder,
        scenario.birch,
        scenario.cedar,
    )
    for hour, payer, payee, millions in (
        (8, cedar, alder, 6),
        (9.5, alder, birch, 9),
        (11, birch, alder, 2),
    ):
        scenario.wait(7, hour)
        scenario.seal("funded", scenario.make_queued_payment("funded", payer, payee, millions))
    scenario.wait(7, 12)
    network.seal(
        scenario.make_queued_payment("first", alder, birch, 30),
        scenario.make_queued_payment("second", alder, cedar, 25),
        scenario.make_queued_payment("third", alder, birch, 20),
        scenario.make_queued_payment("high", alder, cedar, 40, priority=int(Priority.HIGH)),
        scenario.make_queued_payment("timed", alder, birch, 3, earliest_ms=january_time_ms(7, 15)),
    )
    network.seal(
        scenario.make_queue_change("third", QueueAction.MOVE_TO_FRONT),
        scenario.make_queue_change("second", QueueAction.SET_PRIORITY, int(Priority.URGENT)),
        scenario.make_queue_change("first", QueueAction.MOVE_TO_END),
        scenario.make_queue_change("timed", QueueAction.SET_PRIORITY, int(Priority.NORMAL)),
    )
    scenario.wait(7, 13)
    network.seal(
        scenario.make_queued_payment("ba", birch, alder, 50),
        scenario.make_queued_payment("cb", cedar, birch, 90),
    )
    scenario.wait(7, 14)
    network.seal()
