"""A gateway without a network: a real store, keys, directories and responses, with scripted payment
outcomes.

`start` creates all in-memory state, so a test can stop the gateway at any point and restart it.
"""

import asyncio
import uuid
from collections.abc import AsyncIterator, Callable, Mapping, Sequence
from contextlib import asynccontextmanager
from datetime import UTC, date, tzinfo
from pathlib import Path
from types import SimpleNamespace

from prometheus_client import CollectorRegistry

from tallystick.network.iso20022.messages import Message, read
from tallystick.network.iso20022.status_writer import Writer
from tallystick.network.iso20022.values import StatusReport
from tallystick.services.books.database import Database
from tallystick.services.books.store.migration_runner import migrate
from tallystick.services.iso import store
from tallystick.services.iso.duplicate_check import EarlierTransaction
from tallystick.services.iso.inbox import Inbox
from tallystick.services.iso.inquiries import InquiryResults
from tallystick.services.iso.intake import Intake
from tallystick.services.iso.interbank.atomic_folder import AtomicFolder
from tallystick.services.iso.metrics import GatewayMetrics
from tallystick.services.iso.payment_attempts import PaymentAttempts
from tallystick.services.iso.payment_routes import Paid, Verdicts
from tallystick.services.iso.payment_status import Verdict
from tallystick.services.iso.responses import GatewayResponses
from tallystick.services.iso.worker import GatewayWorker, WorkerParts
from tallystick.services.personal_data.tables import bind
from tallystick.services.personal_data.vault import open_vault
from tests.unit.network.iso20022.samples import UETR, document

SETTLED = Verdict("ACSC")


class Killed(BaseException):
    """Raised to simulate the death of the gateway process."""


class Payments:
    """A fake for `PaymentProcessor` that records payments and takes their outcomes from
    `verdict`.
    """

    def __init__(self) -> None:
        self.paid: list[bytes] = []
        self.verdict: Callable[[store.Row, Message], Verdict] = lambda row, message: SETTLED

    async def pay(self, payments: Sequence[Paid]) -> AsyncIterator[Verdicts]:
        self.paid += [row.key for row, _ in payments if row.key not in self.paid]
        yield {row.number: self.verdict(row, message) for row, message in payments}


class UnusedIds:
    """A fake for `DuplicateCheck` and `Refusals`, for a ledger on which no id has been used."""

    async def among(self, ids: Sequence[bytes]) -> dict[bytes, EarlierTransaction]:
        return {}

    async def record_missed_dates(self, dates: Mapping[bytes, date]) -> dict[bytes, date]:
        return dict(dates)

    async def refuse(self, refusals: Mapping[bytes, Verdict]) -> dict[bytes, EarlierTransaction]:
        return {id_: EarlierTransaction(verdict) for id_, verdict in refusals.items()}


class Hub:
    """A gateway on one store. `start` simulates a new process."""

    def __init__(self, folder: Path, database: Database, zone: tzinfo = UTC) -> None:
        self.folder, self.database = folder, database
        self.payments = Payments()
        self.asked: list[Message] = []
        self.now_ms = 1_798_000_000_000
        self.zone = zone
        self.out = folder / "out"

    async def start(self) -> None:
        settings = SimpleNamespace(
            people_keys="sqlite:///people-keys.sqlite", database="sqlite:///books.sqlite"
        )
        self.vault = open_vault(settings, self.folder / "books.toml")
        await self.database.keep(migrate)
        await self.database.keep(bind, self.vault)
        clock = lambda: self.now_ms  # noqa: E731
        self.watch = GatewayMetrics(CollectorRegistry(), self.database, clock)
        by = Writer("BANKDEFF", None, None, None)
        self.answers = GatewayResponses(
            self.database, self.vault, by, AtomicFolder(self.out), self.watch, clock
        )
        self.intake = Intake(self.database, self.vault, clock, self.zone)
        attempts = PaymentAttempts(UnusedIds(), UnusedIds(), self.database, self.vault)
        parts = WorkerParts(
            self.database, self.vault, self.payments, attempts, self.answers, self, clock
        )
        self.working = GatewayWorker(parts, open_after_ms=30_000)
        self.inbox = Inbox(self.folder / "in", self.intake, self.answers, self.working.call)
        await self.intake.begin()
        await self.answers.begin()

    async def answer(self, asked: Sequence[Paid]) -> InquiryResults:
        """Record the messages and leave them unanswered, in place of `InquiryHandler`."""
        self.asked += [message for _, message in asked]
        return InquiryResults(silent=[row.number for row, _ in asked])

    async def take(self, *texts: str) -> object:
        """Submit one file that contains these messages."""
        return await self.intake.take(
            ["<All>", *texts, "</All>"][n].encode() for n in range(len(texts) + 2)
        )

    async def look(self) -> None:
        """Process the inbox. A file is picked up only when it is unchanged between two scans."""
        await self.inbox.look()
        await self.inbox.look()

    async def work(self) -> None:
        """Process messages until none is due."""
        while rows := await self.database.read(store.due, self.now_ms, 500):
            await self.working._work(rows)

    def statuses(self) -> dict[str, str]:
        """Map each UETR to its status in the response files."""
        found = {}
        for file in self.out.glob("*.xml"):
            (message,) = read([file.read_bytes()])
            assert isinstance(message.content, StatusReport)
            (payment,) = message.content.payments
            found[payment.original.ids.uetr] = payment.status
        return found


def payment(uetr: str, amount: str = "12.50") -> str:
    return document().replace(UETR, uetr).replace("1250.75", amount)


def uetrs(count: int) -> list[str]:
    return [str(uuid.UUID(int=number, version=4)) for number in range(count)]


@asynccontextmanager
async def hub(folder: Path, database: Database, zone: tzinfo = UTC) -> AsyncIterator[Hub]:
    made = Hub(folder, database, zone)
    await made.start()
    try:
        yield made
    finally:
        made.vault.close()
        await asyncio.sleep(0)
