"""A test ledger whose banks pay each other from their root accounts."""

from collections.abc import Sequence
from datetime import UTC, datetime
from typing import Any

from msgspec.structs import replace

from tallystick.contracts.protocol_levels import NEWEST
from tallystick.contracts.queue_book import PassReport
from tallystick.contracts.state_machine import execute_block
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
from tallystick.network.wire.transactions.queues import BusinessDay, QueueAction, date_to_number
from tests.unit.contracts.ledger import (
    CENTRAL_BANK,
    HOUR_MS,
    PARAMETERS,
    START_MS,
    FakeLedger,
    fake_hash,
    fake_public_key,
    make_checked,
    make_genesis,
)

DAY_MS = 24 * HOUR_MS
ASSETS = ("EUR", "USD")
FIRST_BANK = 2
"""The participant number of bank 0. The central bank is participant 1."""


def business_day(number: int) -> BusinessDay:
    """Return day `number` after the start: open at 7, cut-offs at 16 and 17, close at 18."""
    midnight_ms = START_MS + number * DAY_MS
    date = date_to_number(datetime.fromtimestamp(midnight_ms // 1_000, UTC).date())
    return BusinessDay(date, *(midnight_ms + hour * HOUR_MS for hour in (7, 16, 17, 18)))


class _Ledger(FakeLedger):
    def until(self) -> int:
        """Return a late deadline, so that a test can jump to another time of day."""
        return self.time_ms + 3 * DAY_MS


class BanksLedger:
    """Banks are numbered from 0, and bank n signs with the key named `bank n`."""

    def __init__(self, opening: Sequence[int], level: int = NEWEST, **parameters: int) -> None:
        participant_names = ["cb", *(f"bank {index}" for index in range(len(opening)))]
        genesis = replace(
            make_genesis(parameters=replace(PARAMETERS, **parameters)),
            participants=tuple(
                ParticipantEntry(
                    ParticipantId(number),
                    name,
                    (fake_public_key(name),),
                    1,
                    fake_hash("seed", number)[:16],
                )
                for number, name in enumerate(participant_names, start=1)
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
        self.ledger.upgrade_to(level)
        self.central = self.ledger.root(CENTRAL_BANK)
        self.roots = [
            self.ledger.root(ParticipantId(FIRST_BANK + index)) for index in range(len(opening))
        ]
        self.passes: Sequence[PassReport] = ()
        """The passes of the latest block."""
        self.execute(
            *(
                self.build_funding(bank, amount_minor)
                for bank, amount_minor in enumerate(opening)
                if amount_minor
            )
        )

    def execute(
        self, *transactions: Transaction, after_ms: int = 1_000, at_ms: int | None = None
    ) -> list[Outcome]:
        """Execute a block. By default, it comes late enough for a pass."""
        ledger = self.ledger
        block = ledger.block(*transactions, at_ms=at_ms or ledger.time_ms + after_ms)
        result = execute_block(ledger, block)
        ledger.height, ledger.time_ms, self.passes = block.height, block.time_ms, result.passes
        ledger.keep(result)
        return [OUTCOME.decode_trusted(leaf) for leaf in result.outcomes]

    def execute_for_settled_ids(self, *transactions: Transaction, **timing: int) -> list[bytes]:
        """Execute a block, and return the ids of the instructions that settled in it."""
        outcomes = self.execute(*transactions, **timing)
        return [
            outcome.id
            for outcome in outcomes
            if (outcome.kind, outcome.status) == (18, Status.SETTLED)
        ]

    def says(self, kind: Any, bank: int, **fields: object) -> Any:
        return self.ledger.says(kind, self.roots[bank], f"bank {bank}", **fields)

    def build_funding(self, bank: int, amount_minor: int, asset: str = "USD") -> Transaction:
        return self.ledger.build_issue(self.roots[bank], amount_minor, asset)

    def pays(
        self, debtor: int, creditor: int, amount_minor: int, asset: str = "USD", **fields: int
    ) -> Instruction:
        """Build a payment that may be queued."""
        leg = Leg(self.roots[debtor], self.roots[creditor], asset, amount_minor)
        defaults = {
            "options": InstructionOption.MAY_QUEUE.value,
            "settle_by_ms": self.ledger.time_ms + 5 * DAY_MS,
        }
        return self.says(Instruction, debtor, legs=(leg,), **(defaults | fields))

    def build_cancellation(self, payment: Instruction) -> Resolve:
        (leg,) = payment.legs
        money = {"asset": leg.asset, "amount_minor": leg.amount_minor}
        bank, action = self.roots.index(payment.account), ResolveAction.CANCEL.value
        return self.says(Resolve, bank, action=action, **pending_reference_fields(payment), **money)

    def build_queue_action(
        self, payment: Instruction, action: QueueAction, priority: int = 0
    ) -> ManageQueue:
        bank = self.roots.index(payment.account)
        return self.says(
            ManageQueue,
            bank,
            action=int(action),
            priority=priority,
            **pending_reference_fields(payment),
        )

    def build_set_calendar(self, *days: BusinessDay, asset: str = "USD") -> SetCalendar:
        fields = {"asset": asset, "days": days, "replaces": calendar_digest(self.calendar(asset))}
        return self.ledger.says(SetCalendar, self.central, "cb", **fields)

    def calendar(self, asset: str = "USD") -> CalendarRecord:
        value = self.ledger.record(calendar_key(asset))
        return NO_CALENDAR if value is None else CALENDAR_RECORD.decode(value)

    def queue(self, bank: int, asset: str = "USD") -> tuple[QueueEntry, ...]:
        value = self.ledger.record(queue_key(FIRST_BANK + bank, asset))
        return () if value is None else QUEUE_RECORD.decode(value).entries

    def read_balances(self) -> list[int]:
        return [self.ledger.balance(root) for root in self.roots]


def pending_reference_fields(payment: Instruction) -> dict[str, AccountId | bytes]:
    """Return the fields with which another transaction refers to a pending payment."""
    return {
        "payer": payment.account,
        "payment_id": payment.id,
        "payment": make_checked(payment).digest,
    }
