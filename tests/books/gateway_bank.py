"""Alder Bank paying its customers' messages from a settlement account, with pages and screening."""

from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass, replace
from pathlib import Path
from uuid import UUID

from sqlalchemy import insert, update

from tallystick.network.proofs.uetr_ids import derive_payment_id
from tallystick.network.wire.digest import ZERO
from tallystick.network.wire.transactions import Attest, NewRole, Subject
from tallystick.network.wire.transactions.controls import Assessment
from tallystick.network.wire.transactions.instructions import InstructionOption
from tallystick.services.compliance.screening.hits import ScreenedParty
from tallystick.services.compliance.screening.requests import (
    ScreeningRequest,
    add_requests,
    outgoing_request_key,
)
from tallystick.services.database.cursor import LedgerPosition
from tallystick.services.database.tables.gateway import GATEWAY
from tallystick.services.database.tables.interbank import PASSED
from tallystick.services.iso.interbank.envelope import AnnouncedPayment, MessageAcknowledgement
from tallystick.services.iso.reports.message_source import GatewayMessages
from tallystick.services.iso.store import interbank_store, message_store
from tallystick.services.iso.store.interbank_store import Key, Side, State
from tallystick.services.iso.store.stored_messages import encrypt_messages
from tests.books.hit_bank import DAY_MS, HitBank, open_hit_bank
from tests.books.ledgers import ALDER, BIRCH, AccountHolder
from tests.unit.network.iso20022.samples import UETR, parse_single_message, sample_document


@dataclass
class Order:
    """A customer's payment message, and the first ledger outcome of its payment."""

    debtor: str
    creditor: str
    amount_minor: int
    uetr: str
    reference: str
    place: LedgerPosition | None = None
    raw: bytes = b""

    @property
    def id(self) -> bytes:
        return derive_payment_id("pacs.008", self.uetr)

    @property
    def path(self) -> str:
        return f"/payments/{self.place}"

    @property
    def message(self):
        replacements = {
            UETR: self.uetr,
            "E-1": self.reference,
            "1250.75": f"{self.amount_minor // 100}.{self.amount_minor % 100:02}",
            '"EUR"': '"USD"',
            "Müller &amp; Söhne": self.debtor,
            "Boulangerie Petit": self.creditor,
        }
        text = sample_document()
        for old, new in replacements.items():
            text = text.replace(old, new)
        return parse_single_message(text)


class GatewayBank:
    """Stores messages as the gateway does, and orders their payments on the test ledger."""

    def __init__(self, bank: HitBank) -> None:
        self.bank, self.harness, self.ledger = bank, bank.harness, bank.fake_ledger
        self.settlement = self.ledger.open(ALDER, tier=3)
        self.birch = self.ledger.get_root_holder(BIRCH)
        self._count = 0
        role = NewRole("settlement-account", self.settlement.account, 0, ZERO)
        bank.scenario.seal("role", bank.scenario.make_policy_change(ALDER, roles=(role,)))
        self.harness.books.messages = GatewayMessages()
        owner = {"bank": ALDER, "account": self.settlement.account, "holder": b"", "renewed_ms": 0}
        self.execute(insert(GATEWAY).values(number=1, **owner))

    def execute(self, statement) -> None:
        self._write(lambda connection: connection.execute(statement).rowcount)

    def fund(self, holder: AccountHolder, amount_minor: int, asset: str = "USD") -> None:
        self.ledger.now_ms += 2_000  # the next netting pass is then due
        self.seal(self.ledger.make_issue(holder, amount_minor, asset))

    def seal(self, *transactions: bytes) -> LedgerPosition:
        """Order and index a block, and return the position of its last transaction."""
        outcome = self.ledger.seal(*transactions)[len(transactions) - 1]
        self.harness.index_new_blocks()
        self.harness.clock.ms = self.ledger.now_ms
        return LedgerPosition(outcome.height, outcome.index)

    def accept(self, debtor: str, creditor: str, amount_minor: int) -> Order:
        """Store a message from the bank's hub, without paying it."""
        order = self._create_order(debtor, creditor, amount_minor)
        (row,) = encrypt_messages(self.harness.vault, [order.message], {})
        rows = [replace(row, key=order.id)]
        self._write(message_store.add_messages, self._count, rows, self.ledger.now_ms)
        return order

    def send(self, debtor: str, creditor: str, amount_minor: int, may_queue: bool = True) -> Order:
        """Pay a message from the bank's hub to Birch, with a clear screening result."""
        order, scenario = self.accept(debtor, creditor, amount_minor), self.bank.scenario
        until_ms = self.ledger.now_ms + DAY_MS
        self._store_exchanged(order, Side.SENT, self.settlement, self.birch, State.ENDED)
        party = ScreenedParty(creditor, "creditor")
        key = outgoing_request_key(self.settlement.account, order.id)
        people = (self.harness.vault.get_or_create_person(*party.marks),)
        request = ScreeningRequest(
            key, ALDER, self.settlement.account, None, until_ms, people, (party,)
        )
        self._write(add_requests, self.harness.vault, [request])
        order.raw = scenario.make_instruction(
            self.settlement,
            (self.settlement, self.birch, "USD", amount_minor),
            id=order.id,
            request=order.id,
            options=int(InstructionOption.MAY_QUEUE) if may_queue else 0,
            settle_by_ms=until_ms,
        )
        result = {"subject": int(Subject.ASSESSMENT), "value": Assessment(None, False).value}
        attestation = scenario.make_transaction(
            Attest, scenario.attester, id=scenario.digest(order.raw), basis=ZERO, **result
        )
        order.place = self.seal(attestation, order.raw)
        return order

    def receive(
        self, debtor: str, creditor: str, amount_minor: int, state: State = State.ENDED
    ) -> Order:
        """Have Birch pay a message, which is then in this state."""
        order = self._create_order(debtor, creditor, amount_minor)
        key = self._store_exchanged(order, Side.RECEIVED, self.birch, self.settlement, state)
        order.place = self.seal(
            self.ledger.make_transfer(
                self.birch, self.settlement, amount_minor, "USD", order.id, payload_root=order.id
            )
        )
        if state is State.ENDED:
            delivered_ms = self.ledger.now_ms + 1_000
            self.execute(update(PASSED).filter_by(key=key.raw).values(delivered_ms=delivered_ms))
        return order

    def send_back(self, order: Order, amount_minor: int, payer: AccountHolder) -> LedgerPosition:
        """Pay the settlement account under the id of the order's return."""
        id_ = derive_payment_id("pacs.004", order.uetr)
        return self.seal(
            self.ledger.make_transfer(payer, self.settlement, amount_minor, "USD", id_)
        )

    def _create_order(self, debtor: str, creditor: str, amount_minor: int) -> Order:
        self._count += 1
        uetr = UUID(int=self._count * 0x9E3779B97F4A7C15F39CC0605CEDC835 % 2**128, version=4)
        return Order(debtor, creditor, amount_minor, str(uetr), f"INV-{20_400 + self._count}")

    def _store_exchanged(
        self, order: Order, side: Side, payer: AccountHolder, payee: AccountHolder, state: State
    ) -> Key:
        message, key = order.message, Key(side, BIRCH, order.id)
        terms = payer.account, payee.account, "USD", order.amount_minor, 1, bytes(32)
        announced = AnnouncedPayment(order.id, *terms, message.name, message.canonical, None)
        acknowledgement = MessageAcknowledgement(self.ledger.now_ms, bytes(32), bytes(64))
        new_message = interbank_store.NewMessage(
            key, order.id, message.content, announced, acknowledgement, None, state
        )
        rows = interbank_store.encrypt_messages(self.harness.vault, [new_message], {})
        self._write(interbank_store.insert_rows, rows)
        return key

    def _write(self, work, *arguments) -> None:
        self.harness.run(self.harness.database.write(work, *arguments))


@contextmanager
def open_gateway_bank(folder: Path, url: str = "") -> Iterator[GatewayBank]:
    with open_hit_bank(folder, url) as bank:
        yield GatewayBank(bank)
