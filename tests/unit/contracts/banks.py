"""A level 6 test ledger whose banks pay each other from their root accounts."""

from collections.abc import Sequence
from datetime import UTC, datetime
from typing import Any

from msgspec.structs import replace

from tallystick.contracts import execute_block
from tallystick.contracts.state import PassReport
from tallystick.network.proofs.business_calendar import (
    CALENDAR_RECORD,
    NO_CALENDAR,
    CalendarRecord,
    calendar_digest,
    calendar_key,
)
from tallystick.network.proofs.queue_records import QUEUE_RECORD, QueueEntry, queue_key
from tallystick.network.proofs.receipts import OUTCOME, Outcome, Status
from tallystick.network.wire.genesis import AssetEntry, ParticipantEntry, RuleEntry
from tallystick.network.wire.ids import AccountId, ParticipantId
from tallystick.network.wire.transactions import (
    Instruction,
    Leg,
    ManageQueue,
    Resolve,
    SetCalendar,
    Transaction,
)
from tallystick.network.wire.transactions.instructions import InstructionOption, ResolveAction
from tallystick.network.wire.transactions.queues import BusinessDay, QueueAction, date_number
from tests.unit.contracts.ledger import (
    CENTRAL_BANK,
    HOUR_MS,
    PARAMETERS,
    START_MS,
    Ledger,
    checked,
    genesis_of,
    h,
    key_of,
)

DAY_MS = 24 * HOUR_MS
ASSETS = ("EUR", "USD")
FIRST_BANK = 2
"""The participant number of bank 0. The central bank is participant 1."""


def business_day(number: int) -> BusinessDay:
    """Return day `number` after the start: open at 7, cut-offs at 16 and 17, close at 18."""
    midnight_ms = START_MS + number * DAY_MS
    date = date_number(datetime.fromtimestamp(midnight_ms // 1_000, UTC).date())
    return BusinessDay(date, *(midnight_ms + hour * HOUR_MS for hour in (7, 16, 17, 18)))


class _Ledger(Ledger):
    def until(self) -> int:
        """Return a late deadline, so that a test can jump to another time of day."""
        return self.time_ms + 3 * DAY_MS


class Banks:
    """Banks are numbered from 0, and bank n signs with the key named `bank n`."""

    def __init__(self, opening: Sequence[int], level: int = 6, **parameters: int) -> None:
        founders = ["cb", *(f"bank {each}" for each in range(len(opening)))]
        genesis = replace(
            genesis_of(parameters=replace(PARAMETERS, **parameters)),
            participants=tuple(
                ParticipantEntry(ParticipantId(at), name, (key_of(name),), 1, h("seed", at)[:16])
                for at, name in enumerate(founders, start=1)
            ),
            assets=tuple(AssetEntry(code, 2, CENTRAL_BANK, 10**15) for code in ASSETS),
            rules=tuple(
                RuleEntry(rule, 1, code, tier, 10**15)
                for rule in (1, 4)
                for code in ASSETS
                for tier in (2, 3)
            ),
        )
        self.ledger = _Ledger(genesis)
        self.ledger.raise_to(level)
        self.central = self.ledger.root(CENTRAL_BANK)
        self.roots = [
            self.ledger.root(ParticipantId(FIRST_BANK + each)) for each in range(len(opening))
        ]
        self.passes: Sequence[PassReport] = ()
        """The passes of the latest block."""
        self.play(*(self.funds(bank, each) for bank, each in enumerate(opening) if each))

    def play(
        self, *transactions: Transaction, after_ms: int = 1_000, at_ms: int | None = None
    ) -> list[Outcome]:
        """Execute a block. By default, it comes late enough for a pass."""
        ledger = self.ledger
        block = ledger.block(*transactions, at_ms=at_ms or ledger.time_ms + after_ms)
        result = execute_block(ledger, block)
        ledger.height, ledger.time_ms, self.passes = block.height, block.time_ms, result.passes
        ledger.keep(result)
        return [OUTCOME.decode_own(leaf) for leaf in result.outcomes]

    def settled_by(self, *transactions: Transaction, **when: int) -> list[bytes]:
        """Execute a block, and return the ids of the instructions that settled in it."""
        found = self.play(*transactions, **when)
        return [each.id for each in found if (each.kind, each.status) == (18, Status.SETTLED)]

    def says(self, kind: Any, bank: int, **fields: object) -> Any:
        return self.ledger.says(kind, self.roots[bank], f"bank {bank}", **fields)

    def funds(self, bank: int, amount_minor: int, asset: str = "USD") -> Transaction:
        return self.ledger.issues(self.roots[bank], amount_minor, asset)

    def pays(
        self, debtor: int, creditor: int, amount_minor: int, asset: str = "USD", **fields: int
    ) -> Instruction:
        """Build a payment that may be queued."""
        leg = Leg(self.roots[debtor], self.roots[creditor], asset, amount_minor)
        usual = {
            "options": InstructionOption.MAY_QUEUE.value,
            "settle_by_ms": self.ledger.time_ms + 5 * DAY_MS,
        }
        return self.says(Instruction, debtor, legs=(leg,), **(usual | fields))

    def cancels(self, payment: Instruction) -> Resolve:
        (leg,) = payment.legs
        money = {"asset": leg.asset, "amount_minor": leg.amount_minor}
        bank, action = self.roots.index(payment.account), ResolveAction.CANCEL.value
        return self.says(Resolve, bank, action=action, **naming(payment), **money)

    def manages(self, payment: Instruction, action: QueueAction, priority: int = 0) -> ManageQueue:
        bank = self.roots.index(payment.account)
        return self.says(
            ManageQueue, bank, action=int(action), priority=priority, **naming(payment)
        )

    def sets_calendar(self, *days: BusinessDay, asset: str = "USD") -> SetCalendar:
        fields = {"asset": asset, "days": days, "replaces": calendar_digest(self.calendar(asset))}
        return self.ledger.says(SetCalendar, self.central, "cb", **fields)

    def calendar(self, asset: str = "USD") -> CalendarRecord:
        value = self.ledger.record(calendar_key(asset))
        return NO_CALENDAR if value is None else CALENDAR_RECORD.decode(value)

    def queue(self, bank: int, asset: str = "USD") -> tuple[QueueEntry, ...]:
        value = self.ledger.record(queue_key(FIRST_BANK + bank, asset))
        return () if value is None else QUEUE_RECORD.decode(value).entries

    def balances(self) -> list[int]:
        return [self.ledger.balance(each) for each in self.roots]


def naming(payment: Instruction) -> dict[str, AccountId | bytes]:
    """Return the fields with which another transaction refers to a pending payment."""
    return {"payer": payment.account, "payment_id": payment.id, "payment": checked(payment).digest}
