"""A day of Alder Bank's ISO 20022 gateway: its payments and markers on a test ledger, and the
messages that it stored for them.
"""

from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass, replace
from pathlib import Path

from sqlalchemy import insert

from tallystick.network.iso20022.messages import Message
from tallystick.network.proofs.uetr_ids import payment_id
from tallystick.services.iso import store
from tallystick.services.iso.interbank import store as interbank_store
from tallystick.services.iso.interbank.envelope import AnnouncedPayment, MessageAcknowledgement
from tallystick.services.iso.message_source import GatewayMessages
from tallystick.services.iso.payment_status import refusal_note, refused
from tallystick.services.iso.stored_messages import rows_for
from tallystick.services.iso.tables import GATEWAY
from tests.books.ledgers import ALDER, BIRCH
from tests.books.queues import MILLION, QueueTown
from tests.books.visitor import PagesStage
from tests.unit.network.iso20022.samples import UETR, document, one

COMMITMENT = b"\x01" * 32
FILE_NOTE = b"pain.001".ljust(32, b"\x07")


@dataclass(frozen=True)
class Instructed:
    """A payment message, and the ledger id of one attempt to pay it."""

    uetr: str
    end_to_end_id: str
    amount: str
    name: str = "pacs.008.001.08"
    attempt: int = 1

    @property
    def id(self) -> bytes:
        return payment_id(self.name, self.uetr, self.attempt)

    @property
    def amount_minor(self) -> int:
        return int(self.amount.replace(".", ""))

    @property
    def message(self) -> Message:
        text = document(self.name).replace(UETR, self.uetr).replace("E-1", self.end_to_end_id)
        text = text.replace("1250.75", self.amount).replace('"EUR"', '"USD"')
        return one(text.replace("Invoice 2026-117", f"Invoice &lt;{self.end_to_end_id}&gt;"))


SETTLED = Instructed(f"a1{UETR[2:-1]}2", "SALE-1", "1250.75")
BANK_TRANSFER = Instructed(f"b2{UETR[2:-1]}3", "LOAN-2", "123.45", "pacs.009.001.08")
QUEUED = Instructed(f"c3{UETR[2:-1]}4", "SALE-3", "50000000.00")
REJECTED = Instructed(f"d4{UETR[2:-1]}5", "SALE-4", "777.77")
FIRST_ATTEMPT = Instructed(f"e5{UETR[2:-1]}6", "SALE-5", "88.88")
SECOND_ATTEMPT = replace(FIRST_ATTEMPT, attempt=2)
RECEIVED = Instructed(f"f6{UETR[2:-1]}7", "BIRCH-6", "66.66")
SENT = SETTLED, BANK_TRANSFER, QUEUED, REJECTED, FIRST_ATTEMPT, SECOND_ATTEMPT


def build_gateway_ledger() -> QueueTown:
    """Return a ledger with one real rejection of 654,321.00, followed by the gateway's day."""
    ledger = QueueTown()
    town, alder, birch = ledger.town, ledger.alder, ledger.birch

    def transfer(payment: Instructed, payer=alder, payee=birch) -> bytes:
        amount_minor = payment.amount_minor
        return town.pays(payer, payee, amount_minor, "USD", payment.id, payload_root=COMMITMENT)

    def marker(id_: bytes | None, note: bytes) -> bytes:
        return town.pays(alder, alder, 1, "CHF", id_, payload_root=note)

    def rejection(id_: bytes | None, code: str) -> bytes:
        return marker(id_, refusal_note(refused(code, "")))

    town.seal(town.issues(alder, MILLION // 10), town.issues(birch, MILLION))
    town.seal(town.pays(alder, birch, 654_321_00), town.pays(alder, alder, 5_00))
    town.seal(transfer(SETTLED), transfer(BANK_TRANSFER), transfer(RECEIVED, birch, alder))
    town.seal(rejection(REJECTED.id, "RC04"), rejection(FIRST_ATTEMPT.id, "TM01"))
    town.seal(transfer(SECOND_ATTEMPT))
    queued = ledger.pays("queued", alder, birch, 50, id=QUEUED.id, request=COMMITMENT)
    ledger.seal("queued", queued)
    ledger.seal("!file_marker", marker(None, FILE_NOTE))
    town.seal(rejection(SETTLED.id, "DS02"), rejection(None, "DS02"))  # neither rejects a payment
    town.seal(*(marker(None, FILE_NOTE) for _ in range(55)))
    return ledger


MARKERS = 60
"""The number of markers in `build_gateway_ledger`."""


@contextmanager
def gateway_stage(folder: Path, ledger: QueueTown, url: str = "") -> Iterator[PagesStage]:
    """Serve the ledger from the database in which Alder's gateway stores its messages."""
    with PagesStage(folder, ledger.town, "UTC", url=url) as stage:
        stage.books.messages = GatewayMessages()
        rows = rows_for(stage.vault, [payment.message for payment in SENT], {})
        sent = [replace(row, key=payment.id) for row, payment in zip(rows, SENT, strict=True)]
        received = interbank_store.rows_for(stage.vault, [_received_message(ledger)], {})
        owner = insert(GATEWAY).values(
            number=1, bank=ALDER, account=ledger.alder.account, holder=b"", renewed_ms=0
        )
        stage.run(stage.database.write(lambda connection: connection.execute(owner).rowcount))
        stage.run(stage.database.write(store.add, 1, sent, 1))
        stage.run(stage.database.write(interbank_store.keep, received))
        yield stage


def _received_message(ledger: QueueTown) -> interbank_store.New:
    message, accounts = RECEIVED.message, (ledger.birch.account, ledger.alder.account)
    terms = "USD", RECEIVED.amount_minor, 1, bytes(32)
    announced = AnnouncedPayment(
        RECEIVED.id, *accounts, *terms, message.name, message.canonical, None
    )
    key = interbank_store.Key(interbank_store.Side.GOT, BIRCH, RECEIVED.id)
    acknowledgement = MessageAcknowledgement(1, bytes(32), bytes(64))
    state = interbank_store.State.ENDED
    return interbank_store.New(
        key, COMMITMENT, message.content, announced, acknowledgement, None, state
    )
