"""Gives a bank a history of payments, without the cost of two gateways and their screening.

Each payment is parsed, encrypted, signed and stored by the gateway's own functions, and settles on
the running ledger. An outgoing one has an assessment from the bank's attester. The history has no
returns, recalls or instant payments, and all of it is dated today.
"""

from collections.abc import Sequence
from datetime import UTC, datetime
from pathlib import Path
from random import Random
from secrets import randbits, token_bytes
from typing import NamedTuple

from sqlalchemy import Connection

from benches.bank_age.banks import Bank
from benches.bank_age.population import (
    AGED,
    FORMER_PEER,
    PARTIES_MIN,
    Size,
    build_order,
    build_person,
    render_payment,
)
from localnet.bulk_client import FINAL, NodeClient, TransactionFactory, load_root_signer
from localnet.consortium import Party
from localnet.errors import ScriptError
from localnet.gateway import BICS
from localnet.hub_messages import Order
from localnet.production import CENTRAL_BANK
from localnet.waiting import wait_until_async
from tallystick.common.clock import unix_ms
from tallystick.common.errors import fail_invariant
from tallystick.network.iso20022.header_writer import RespondingBank
from tallystick.network.iso20022.known_shapes import ShapeCache
from tallystick.network.iso20022.message_commitment import message_root
from tallystick.network.iso20022.messages import Message, read
from tallystick.network.proofs.governance_records import ATTESTER, SETTLEMENT_ACCOUNT
from tallystick.network.wire.digest import ZERO
from tallystick.network.wire.eip712 import Digester, Domain
from tallystick.network.wire.genesis import genesis_hash
from tallystick.network.wire.ids import AccountId, PaymentId
from tallystick.network.wire.transactions import Attest, Subject
from tallystick.network.wire.transactions.controls import Assessment
from tallystick.network.wire.transactions.instructions import InstructionOption, Leg
from tallystick.services.database.read_snapshot import Books
from tallystick.services.database.store import customer_payments
from tallystick.services.fraud.config import load_config as load_fraud
from tallystick.services.iso.delivery.status_documents import StatusDocuments
from tallystick.services.iso.interbank.envelope import (
    AnnouncedPayment,
    MessageAcknowledgement,
)
from tallystick.services.iso.messages.message_ids import derive_message_key, response_message_id
from tallystick.services.iso.messages.payment_status import SETTLED, Verdict
from tallystick.services.iso.payment.fingerprints import compute_fingerprints
from tallystick.services.iso.store import interbank_store, message_store, stored_messages
from tallystick.services.iso.store.compression_switch import can_compress
from tallystick.services.iso.store.customers import identify_customers
from tallystick.services.iso.store.interbank_store import Key, Side, State
from tallystick.services.personal_data.vault import PersonId
from tallystick.wallet.core.instruction_builder import build_instruction
from tallystick.wallet.core.tx_builder import Terms
from tallystick.wallet.keys.signers import LocalSigner

BATCH = 500
BUSY_CUSTOMER_SHARE = 0.01
"""The share of the payments that belong to customer 0, a large business."""
VALID_FOR_MS = 120_000
_WRITER = RespondingBank(BICS[AGED], None, None, None)


class _Payment(NamedTuple):
    message: Message
    announced: AnnouncedPayment
    root: bytes
    transactions: list[bytes]
    """The assessment of an outgoing payment, and then the payment."""


def load_signer(keystore: Path) -> LocalSigner:
    return LocalSigner.from_keystore(
        keystore, keystore.with_suffix(".password").read_text().strip()
    )


class HistoryWriter:
    """Writes payments while the bank's gateway and fraud service are stopped."""

    def __init__(self, bank: Bank, books: Books) -> None:
        self._bank, self._books, self._vault = bank, books, books.keys
        self._other = bank.party.consortium.parties[FORMER_PEER]
        self._factory, self._terms = TransactionFactory(books.genesis), Terms.of(books.genesis)
        self._digester = Digester(Domain(self._factory.chain, genesis_hash(books.genesis)))
        self._account = AccountId(bytes.fromhex(bank.account))
        self._other_account = self._factory.root(FORMER_PEER)
        self._attester = AccountId(bytes.fromhex(load_fraud(bank.layout.fraud_config).account))
        self._signers = {
            self._account: load_signer(bank.layout.keystore(SETTLEMENT_ACCOUNT)),
            self._attester: load_signer(bank.layout.keystore(ATTESTER)),
            self._other_account: load_root_signer(self._other, FORMER_PEER),
        }
        self._shapes = ShapeCache()

    async def write(self, size: Size) -> None:
        """Add `size.payments` payments, half in each direction."""
        rng = Random(1)
        self._vault.should_compress = await self._books.run_query(can_compress)
        for index, start in enumerate(range(0, size.payments, BATCH)):
            is_outgoing, count = index % 2 == 0, min(BATCH, size.payments - start)
            orders = [_choose_order(rng, size, is_outgoing) for _ in range(count)]
            payments = [self._sign(order, is_outgoing) for order in orders]
            await self._store(payments, is_outgoing)
            for transactions in zip(*(payment.transactions for payment in payments), strict=True):
                await _settle(self._bank.party if is_outgoing else self._other, transactions)

    def _sign(self, order: Order, is_outgoing: bool) -> _Payment:
        (message,) = read([render_payment(order)], shapes=self._shapes)
        accounts = self._account, self._other_account
        payer, payee = accounts if is_outgoing else accounts[::-1]
        id_, salt = PaymentId(derive_message_key(message)), token_bytes(32)
        root, leg = (
            message_root(salt, message.content_hash),
            (payer, payee, "EUR", order.amount_minor),
        )
        draft = build_instruction(
            self._terms,
            [Leg(*leg)],
            account=payer,
            id=id_,
            now_ms=unix_ms(),
            valid_for_ms=VALID_FOR_MS,
            request=root,
            payload_root=compute_fingerprints(self._vault, message)[0],
            options=InstructionOption.FOR_CUSTOMER,
        )
        transactions = [self._factory.sign(draft, self._signers[payer])]
        if is_outgoing:
            sender = self._factory.build_envelope(self._attester, self._digester.digest(draft))[:4]
            result = Subject.ASSESSMENT.value, Assessment(0, False, False).value, token_bytes(32)
            assessment = Attest(*sender, draft.valid_until_ms, ZERO, *result)
            transactions.insert(0, self._factory.sign(assessment, self._signers[self._attester]))
        document = message.name, message.canonical
        announced = AnnouncedPayment(id_, *leg, draft.valid_until_ms, salt, *document, None)
        return _Payment(message, announced, root, transactions)

    async def _store(self, payments: Sequence[_Payment], is_outgoing: bool) -> None:
        """Store the interbank messages and the customers. Acknowledgements are random bytes."""
        vault, now_ms = self._vault, unix_ms()
        other_bank = self._bank.party.bank_ids[FORMER_PEER]
        subjects = await self._store_own_messages(payments) if is_outgoing else {}
        copies, unidentified = [], []
        for message, announced, root, _ in payments:
            key = Key(Side.SENT if is_outgoing else Side.RECEIVED, other_bank, announced.payment)
            if (content := message.content) is None:
                fail_invariant("an invented message is invalid")
            acknowledgement = MessageAcknowledgement(now_ms, token_bytes(32), token_bytes(64))
            until_ms, state = (None, State.ENDED) if is_outgoing else (now_ms, State.PENDING)
            evidence = key, root, content, announced, acknowledgement
            copies.append(
                interbank_store.NewMessage(*evidence, until_ms, state, subjects.get(key.id, ()))
            )
            banks = self._bank.number, None if is_outgoing else other_bank
            amount = announced.asset, announced.amount_minor
            row = customer_payments.CustomerPayment(
                key.id, announced.payer, *banks, *amount, now_ms
            )
            unidentified.append((row, message))
        rows = interbank_store.encrypt_messages(vault, copies, {})
        identified = await self._books.run_query(
            identify_customers, vault, _WRITER.agent, unidentified
        )

        def store(connection: Connection) -> None:
            interbank_store.insert_rows(connection, rows)
            interbank_store.mark_delivered(connection, [row.key for row in rows], is_screened=True)
            customer_payments.add_customer_payments(
                connection, [item.payment for item in identified]
            )

        await self._books.database.write(store)

    async def _store_own_messages(
        self, payments: Sequence[_Payment]
    ) -> dict[bytes, tuple[PersonId, ...]]:
        """Store the hub's messages with their ACSC, and return their data subjects by id."""
        vault, now_ms, now = self._vault, unix_ms(), datetime.now(UTC)
        rows = stored_messages.encrypt_messages(vault, [item.message for item in payments], {})
        documents = StatusDocuments(_WRITER, False, True)

        def store(connection: Connection) -> None:
            message_store.add_messages(connection, randbits(62), rows, now_ms, now_ms)
            numbers = message_store.find_numbers(connection, [row.key for row in rows])
            signed, responses = {}, []
            for row, payment in zip(rows, payments, strict=True):
                id_, number = response_message_id(row.key, SETTLED), numbers[row.key]
                status = documents.build_response(
                    row.key, payment.message, Verdict(SETTLED), now, id_
                )
                (sealed,) = vault.encrypt_many(
                    [(row.people, status, stored_messages.ANSWER_PURPOSE)]
                )
                responses.append(message_store.Answer(id_, number, SETTLED, sealed, now_ms))
                signed[number] = payment.transactions[-1]
            message_store.store_signed(connection, signed)
            message_store.add_final_responses(connection, responses)

        await self._books.database.write(store)
        return {row.key: row.people for row in rows}


def _choose_order(rng: Random, size: Size, is_outgoing: bool) -> Order:
    other = build_person(FORMER_PEER, rng.randrange(max(size.counterparties, PARTIES_MIN)))
    is_busy = rng.random() < BUSY_CUSTOMER_SHARE
    number = 0 if is_busy else rng.randrange(max(size.customers, PARTIES_MIN))
    return build_order(rng, build_person(AGED, number), other, is_outgoing)


async def _settle(party: Party, transactions: Sequence[bytes]) -> None:
    async with NodeClient.for_node(party, CENTRAL_BANK, party.name) as client:

        async def submit() -> bool:
            rows = (await client.submit(transactions, timeout_ms=30_000)).rows
            if reasons := {row.reason for row in rows if row.reason}:
                raise ScriptError(f"the ledger refused past payments, with the reasons {reasons}")
            return bool(rows) and all(row.state == FINAL for row in rows)

        await wait_until_async(submit, "past payments are not final")
