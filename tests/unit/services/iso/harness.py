"""A gateway without a network: a real store, keys, directories and responses, with scripted payment
outcomes.

`start` creates all in-memory state, so a test can stop the gateway at any point and restart it.
"""

import asyncio
import uuid
from collections.abc import AsyncIterator, Callable, Mapping, Sequence
from contextlib import asynccontextmanager
from datetime import UTC, tzinfo
from pathlib import Path
from types import SimpleNamespace

from prometheus_client import CollectorRegistry

from tallystick.network.iso20022.header_writer import RespondingBank
from tallystick.network.iso20022.messages import Message, read
from tallystick.network.iso20022.values import StatusReport
from tallystick.services.iso.delivery.outbox import Outbox
from tallystick.services.iso.delivery.responses import GatewayResponses
from tallystick.services.iso.inquiries.responder import InquiryResults
from tallystick.services.iso.intake.file_intake import Intake
from tallystick.services.iso.intake.inbox import Inbox
from tallystick.services.iso.messages.payment_status import Verdict
from tallystick.services.iso.metrics import GatewayMetrics
from tallystick.services.iso.payment.ledger_status import LedgerStatus
from tallystick.services.iso.payment.payment_attempts import PaymentAttempts
from tallystick.services.iso.payment.payment_routes import PaymentWithRow, StatusesByMessage
from tallystick.services.iso.status.lookups import Lookup, MarkerUse, Unused
from tallystick.services.iso.status.markers import Marker, Refusal
from tallystick.services.iso.store import message_store
from tallystick.services.iso.worker import CLAIM_MS, GatewayWorker, WorkerDependencies
from tallystick.services.personal_data.tables import pair_with_key_database
from tallystick.services.personal_data.vault import open_vault
from tallystick.services.sql.connections import Database
from tests.books.migrated_schema import migrate_from_template
from tests.unit.network.iso20022.samples import DAY, UETR, sample_document

SETTLED = Verdict("ACSC")


class Killed(BaseException):
    """Raised to simulate the death of the gateway process."""


class FakePaymentProcessor:
    """A fake for `PaymentProcessor` that records payments and takes their outcomes from
    `verdict`.
    """

    def __init__(self) -> None:
        self.paid: list[bytes] = []
        self.verdict: Callable[[message_store.MessageRow, Message], Verdict] = lambda row, message: (
            SETTLED
        )

    async def pay(self, payments: Sequence[PaymentWithRow]) -> AsyncIterator[StatusesByMessage]:
        self.paid += [row.key for row, _ in payments if row.key not in self.paid]
        yield {row.number: self.verdict(row, message) for row, message in payments}


class NoHits:
    """A fake for `RefundGate`, for a bank whose screening finds nothing."""

    async def screen_rejected(self, payments, verdicts):
        return verdicts


class UnusedIds:
    """A fake for `DuplicateCheck` and `RefusalRecorder`, for a ledger with no used ids."""

    async def look_up(self, ids: Sequence[bytes]) -> dict[bytes, Lookup]:
        return dict.fromkeys(ids, Unused())

    async def reserve_unused_ids(self, markers: Sequence[Marker]) -> dict[bytes, Lookup]:
        return {marker.id: MarkerUse(marker.note) for marker in markers}

    async def reject_unused_ids(self, refusals: Mapping[bytes, Verdict]) -> dict[bytes, Lookup]:
        return {
            id_: MarkerUse(Refusal(id_, verdict.reason).note) for id_, verdict in refusals.items()
        }


class GatewayHarness:
    """A gateway on one store. `start` simulates a new process."""

    has_urgent_lane = False

    def __init__(self, folder: Path, database: Database, zone: tzinfo = UTC) -> None:
        self.folder, self.database = folder, database
        self.payments = FakePaymentProcessor()
        self.inquiries: list[Message] = []
        self.now_ms = 1_798_000_000_000
        self.zone = zone
        self.out = folder / "out"
        self.uses_folders = True
        self.keys_folder = folder
        self.shared_account: bytes | None = None

    async def start(self) -> None:
        settings = SimpleNamespace(
            people_keys="sqlite:///people-keys.sqlite", database="sqlite:///books.sqlite"
        )
        self.vault = open_vault(settings, self.keys_folder / "books.toml")
        await self.database.write_durably(migrate_from_template)
        await self.database.write_durably(pair_with_key_database, self.vault)
        clock = lambda: self.now_ms  # noqa: E731
        self.registry = CollectorRegistry()
        self.metrics = GatewayMetrics(self.registry, self.database, clock)
        writer = RespondingBank("BANKDEFF", None, None, None)
        self.outbox = Outbox(self.database, clock, self.folder if self.uses_folders else None)
        self.answers = GatewayResponses(
            self.database, self.vault, writer, self.outbox, self.metrics, clock
        )
        reserve_ms = CLAIM_MS if self.shared_account else 0
        self.intake = Intake(
            self.database,
            self.vault,
            clock,
            self.zone,
            reserve_ms=reserve_ms,
            shared_account=self.shared_account,
        )
        ledger = UnusedIds()
        statuses = LedgerStatus(None, ledger, self.database, None, self.vault, 0, None)
        attempts = PaymentAttempts(ledger, ledger, self.database, self.vault, statuses)
        parts = WorkerDependencies(
            self.database,
            self.vault,
            self.payments,
            attempts,
            NoHits(),
            self.answers,
            self,
            clock,
            self.shared_account,
            self.has_urgent_lane,
        )
        self.worker = GatewayWorker(parts, open_after_ms=30_000)
        self.inbox = Inbox(self.folder / "in", self.intake, self.answers, self.worker.accept)
        await self.intake.begin()
        await self.outbox.flush()

    async def answer(self, inquiries: Sequence[PaymentWithRow]) -> InquiryResults:
        """Record the messages and leave them unanswered, in place of `InquiryHandler`."""
        self.inquiries += [message for _, message in inquiries]
        return InquiryResults(silent=[row.number for row, _ in inquiries])

    async def take(self, *texts: str) -> object:
        """Submit one file that contains these messages."""
        return await self.intake.ingest_file(
            ["<All>", *texts, "</All>"][index].encode() for index in range(len(texts) + 2)
        )

    async def look(self) -> None:
        """Process the inbox. A file is picked up only when it is unchanged between two scans."""
        await self.inbox.process_ready_files()
        await self.inbox.process_ready_files()

    async def process_due(self) -> None:
        """Process messages until none is due."""
        while rows := await self.database.read(message_store.read_due_messages, self.now_ms, 500):
            await self.worker._process_batch(rows)

    def sum_metric(self, name: str, **labels: str) -> float:
        samples = (sample for family in self.registry.collect() for sample in family.samples)
        return sum(
            sample.value
            for sample in samples
            if sample.name == name and labels.items() <= sample.labels.items()
        )

    def read_statuses(self) -> dict[str, str]:
        """Map each UETR to its status in the response files."""
        statuses = {}
        for file in self.out.glob("*.xml"):
            (message,) = read([file.read_bytes()])
            assert isinstance(message.content, StatusReport)
            (payment,) = message.content.payments
            statuses[payment.original.ids.uetr] = payment.status
        return statuses


def payment_xml(uetr: str, amount: str = "12.50") -> str:
    return sample_document().replace(UETR, uetr).replace("1250.75", amount)


def unreadable_payment_xml(uetr: str, amount: str = "12.50") -> str:
    """Return a payment whose malformed date refuses its whole file."""
    return payment_xml(uetr, amount).replace(DAY, "soon")


def make_uetrs(count: int) -> list[str]:
    return [str(uuid.UUID(int=number, version=4)) for number in range(count)]


@asynccontextmanager
async def running_gateway(
    folder: Path, database: Database, zone: tzinfo = UTC
) -> AsyncIterator[GatewayHarness]:
    harness = GatewayHarness(folder, database, zone)
    await harness.start()
    try:
        yield harness
    finally:
        harness.vault.close()
        await asyncio.sleep(0)
