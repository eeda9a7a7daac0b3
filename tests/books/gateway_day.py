"""A day of Alder Bank's ISO 20022 gateway: its payments and markers on a test ledger, and the
messages that it stored for them.
"""

from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass, replace
from pathlib import Path

from sqlalchemy import insert

from tallystick.network.iso20022.messages import Message
from tallystick.network.proofs.uetr_ids import derive_payment_id
from tallystick.services.database.tables.gateway import GATEWAY
from tallystick.services.iso.interbank.envelope import AnnouncedPayment, MessageAcknowledgement
from tallystick.services.iso.reports.message_source import GatewayMessages
from tallystick.services.iso.status.markers import Refusal
from tallystick.services.iso.store import interbank_store, message_store
from tallystick.services.iso.store.stored_messages import encrypt_messages
from tests.books.ledgers import ALDER, BIRCH
from tests.books.page_client import PagesHarness
from tests.books.queues import MILLION, QueueScenario
from tests.unit.network.iso20022.samples import UETR, parse_single_message, sample_document

COMMITMENT = b"\x01" * 32
FILE_NOTE = b"pain.001".ljust(32, b"\x07")


@dataclass(frozen=True)
class GatewayPayment:
    """A payment message, and the ledger id of one attempt to pay it."""

    uetr: str
    end_to_end_id: str
    amount: str
    name: str = "pacs.008.001.08"
    attempt: int = 1

    @property
    def id(self) -> bytes:
        return derive_payment_id(self.name, self.uetr, self.attempt)

    @property
    def amount_minor(self) -> int:
        return int(self.amount.replace(".", ""))

    @property
    def message(self) -> Message:
        text = (
            sample_document(self.name).replace(UETR, self.uetr).replace("E-1", self.end_to_end_id)
        )
        text = text.replace("1250.75", self.amount).replace('"EUR"', '"USD"')
        return parse_single_message(
            text.replace("Invoice 2026-117", f"Invoice &lt;{self.end_to_end_id}&gt;")
        )


SETTLED = GatewayPayment(f"a1{UETR[2:-1]}2", "SALE-1", "1250.75")
BANK_TRANSFER = GatewayPayment(f"b2{UETR[2:-1]}3", "LOAN-2", "123.45", "pacs.009.001.08")
QUEUED = GatewayPayment(f"c3{UETR[2:-1]}4", "SALE-3", "50000000.00")
REJECTED = GatewayPayment(f"d4{UETR[2:-1]}5", "SALE-4", "777.77")
FIRST_ATTEMPT = GatewayPayment(f"e5{UETR[2:-1]}6", "SALE-5", "88.88")
SECOND_ATTEMPT = replace(FIRST_ATTEMPT, attempt=2)
RECEIVED = GatewayPayment(f"f6{UETR[2:-1]}7", "BIRCH-6", "66.66")
SENT = SETTLED, BANK_TRANSFER, QUEUED, REJECTED, FIRST_ATTEMPT, SECOND_ATTEMPT


def build_gateway_ledger() -> QueueScenario:
    """Return a ledger with one real rejection of 654,321.00, followed by the gateway's day."""
    ledger = QueueScenario()
    network, alder, birch = ledger.fake_ledger, ledger.alder, ledger.birch

    def make_transfer(payment: GatewayPayment, payer=alder, payee=birch) -> bytes:
        amount_minor = payment.amount_minor
        return network.make_transfer(
            payer, payee, amount_minor, "USD", payment.id, payload_root=COMMITMENT
        )

    def make_marker(id_: bytes | None, note: bytes) -> bytes:
        return network.make_transfer(alder, alder, 1, "CHF", id_, payload_root=note)

    def make_rejection_marker(id_: bytes | None, code: str) -> bytes:
        return make_marker(id_, Refusal(id_, code).note)

    network.seal(network.make_issue(alder, MILLION // 10), network.make_issue(birch, MILLION))
    network.seal(
        network.make_transfer(alder, birch, 654_321_00), network.make_transfer(alder, alder, 5_00)
    )
    network.seal(
        make_transfer(SETTLED), make_transfer(BANK_TRANSFER), make_transfer(RECEIVED, birch, alder)
    )
    network.seal(
        make_rejection_marker(REJECTED.id, "RC04"), make_rejection_marker(FIRST_ATTEMPT.id, "TM01")
    )
    network.seal(make_transfer(SECOND_ATTEMPT))
    queued = ledger.make_queued_payment(
        "queued", alder, birch, 50, id=QUEUED.id, request=COMMITMENT
    )
    ledger.seal("queued", queued)
    ledger.seal("!file_marker", make_marker(None, FILE_NOTE))
    network.seal(
        make_rejection_marker(SETTLED.id, "DS02"), make_rejection_marker(None, "DS02")
    )  # neither rejects a payment
    network.seal(*(make_marker(None, FILE_NOTE) for _ in range(55)))
    return ledger


MARKER_COUNT = 60
"""The number of markers in `build_gateway_ledger`."""


@contextmanager
def serve_gateway_books(
    folder: Path, ledger: QueueScenario, url: str = ""
) -> Iterator[PagesHarness]:
    """Serve the ledger from the database in which Alder's gateway stores its messages."""
    with PagesHarness(folder, ledger.fake_ledger, "UTC", url=url) as harness:
        harness.books.messages = GatewayMessages()
        rows = encrypt_messages(harness.vault, [payment.message for payment in SENT], {})
        sent_rows = [replace(row, key=payment.id) for row, payment in zip(rows, SENT, strict=True)]
        received_rows = interbank_store.encrypt_messages(
            harness.vault, [_build_received_message(ledger)], {}
        )
        insert_owner = insert(GATEWAY).values(
            number=1, bank=ALDER, account=ledger.alder.account, holder=b"", renewed_ms=0
        )
        harness.run(
            harness.database.write(lambda connection: connection.execute(insert_owner).rowcount)
        )
        harness.run(harness.database.write(message_store.add_messages, 1, sent_rows, 1))
        harness.run(harness.database.write(interbank_store.insert_rows, received_rows))
        yield harness


def _build_received_message(ledger: QueueScenario) -> interbank_store.NewMessage:
    message, accounts = RECEIVED.message, (ledger.birch.account, ledger.alder.account)
    terms = "USD", RECEIVED.amount_minor, 1, bytes(32)
    announced = AnnouncedPayment(
        RECEIVED.id, *accounts, *terms, message.name, message.canonical, None
    )
    key = interbank_store.Key(interbank_store.Side.RECEIVED, BIRCH, RECEIVED.id)
    acknowledgement = MessageAcknowledgement(1, bytes(32), bytes(64))
    state = interbank_store.State.ENDED
    return interbank_store.NewMessage(
        key, COMMITMENT, message.content, announced, acknowledgement, None, state
    )
