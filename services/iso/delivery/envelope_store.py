"""Checks other banks' messages against the store, stores them and signs their acknowledgements.

A message is acknowledged only after it is stored durably. A repeated message gets the same
acknowledgement. A different message for the same payment is rejected, and the first one is kept.

Each call takes a group of envelopes in which no message id occurs twice (`envelope_groups`).
"""

import asyncio
from collections.abc import Callable, Collection, Mapping, Sequence
from dataclasses import dataclass
from typing import Final, NamedTuple

from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey
from sqlalchemy import Connection

from tallystick.common import tracing
from tallystick.common.errors import fail_invariant
from tallystick.network.iso20022.message_commitment import message_root
from tallystick.network.iso20022.messages import Message
from tallystick.network.iso20022.values import Agent
from tallystick.network.wire.digest import ZERO
from tallystick.network.wire.ids import PaymentId
from tallystick.services.compliance.screening.requests import ScreeningRequest, add_requests
from tallystick.services.database.read_snapshot import Books, ReadSnapshot
from tallystick.services.database.store import payment_traces
from tallystick.services.database.store.customer_payments import (
    CustomerPayment,
    add_customer_payments,
)
from tallystick.services.iso.delivery.account_check import (
    Directory,
    find_account_mismatches,
    find_foreign_instructions,
    find_misrouted_withdrawals,
)
from tallystick.services.iso.delivery.first_copy import describe_conflict, is_same_message
from tallystick.services.iso.delivery.history_check import (
    reject_repeated_transactions,
    reject_unsettled_notices,
)
from tallystick.services.iso.delivery.local_identity import AcceptanceTimes, LocalGateway
from tallystick.services.iso.delivery.received_offers import ReceivedOffers
from tallystick.services.iso.interbank import trace_header
from tallystick.services.iso.interbank.envelope import (
    OFFER,
    AcceptedMessage,
    AnnouncedPayment,
    Batch,
    Notice,
    RejectedMessage,
    sign_acknowledgement,
)
from tallystick.services.iso.interbank.gateway_descriptor import GatewayDescriptor
from tallystick.services.iso.interbank.message_validation import (
    build_rejection,
)
from tallystick.services.iso.messages.data_subjects import SubjectsByUetr
from tallystick.services.iso.screening.delivery_gate import InboundMessage
from tallystick.services.iso.screening.returned_parties import Originals, read_originals
from tallystick.services.iso.store import interbank_store
from tallystick.services.iso.store.customers import identify_customers
from tallystick.services.iso.store.interbank_store import Key, NewMessage, Row, Side, State
from tallystick.services.iso.store.offer_state import Offer
from tallystick.services.iso.store.offer_store import fetch_offers
from tallystick.services.iso.store.original_payments import read_original_subjects
from tallystick.services.personal_data.erasure_barrier import require_not_erased
from tallystick.services.personal_data.vault import Vault
from tallystick.services.sql.changes import Topic, announce

BACKLOG_FULL: Final = (
    "too many messages from the sending bank are still waiting for their payments; retry later"
)

ValidatedMessage = tuple[AnnouncedPayment | Notice, Message]
"""A received message and its parsed form."""


class _CheckedPayments(NamedTuple):
    """The rejections that depend on the store, and the other payments' creditors and offers."""

    rejections: dict[bytes, RejectedMessage]
    customers: list[CustomerPayment]
    offers: list[Offer]
    returned: Originals


class OpenedEnvelope(NamedTuple):
    """An authenticated envelope, with those of its messages that are valid."""

    sender: GatewayDescriptor
    batch: Batch
    valid: Sequence[ValidatedMessage]
    accepted_ms: AcceptanceTimes
    trace_lines: Sequence[str]
    start_ns: int

    @property
    def payments(self) -> list[tuple[AnnouncedPayment, Message]]:
        return [(item, parsed) for item, parsed in self.valid if isinstance(item, AnnouncedPayment)]

    def list_ids(self) -> list[bytes]:
        """Return every id that the envelope says something about, even in an invalid payment."""
        ids: list[bytes] = [payment.payment for payment in self.batch.payments]
        ids += (notice.notice for notice in self.batch.notices)
        return ids + [id_ for id_, _ in self.accepted_ms]


class OfferPoll(NamedTuple):
    """A bank's request for the answers to its offers."""

    sender: GatewayDescriptor
    ids: Collection[bytes]


class Replies(NamedTuple):
    """The acknowledgements and rejections of messages."""

    accepted: list[AcceptedMessage]
    rejections: dict[bytes, RejectedMessage]

    def select(self, ids: Collection[bytes]) -> "Replies":
        """Return the replies to one envelope of a group."""
        rejections = {id_: reply for id_, reply in self.rejections.items() if id_ in ids}
        return Replies([reply for reply in self.accepted if reply.id in ids], rejections)


@dataclass(slots=True)
class EnvelopeStore:
    """The steps of `receiver` that use the bank's database."""

    local: LocalGateway
    books: Books
    vault: Vault
    directory: Directory
    offers: ReceivedOffers
    clock_ms: Callable[[], int]
    own_agent: Agent | None
    withdrawal_bic: str = ""

    async def add_envelopes(self, envelopes: Sequence[OpenedEnvelope]) -> list[Replies]:
        """Check envelopes in one snapshot, store them in one commit, and return their replies."""
        checked = await self.books.run_query(self._check_against_store, envelopes)
        senders, valid = {}, []
        for envelope in envelopes:
            for item, parsed in envelope.valid:
                if (id_ := get_message_id(item)) not in checked.rejections:
                    senders[id_] = envelope.sender
                    valid.append((item, parsed))
            if tracing.is_enabled():
                await self._start_traces(envelope, senders)
        accepted, conflicts = await self._store_messages(senders, self.local.card, valid, checked)
        replies = Replies(accepted, checked.rejections | conflicts)
        return [replies.select(set(envelope.list_ids())) for envelope in envelopes]

    async def reply_to_offers(self, polls: Sequence[OfferPoll]) -> list[Replies]:
        """Return the replies to each poll, from one read."""
        senders = {id_: poll.sender for poll in polls for id_ in poll.ids}
        replies = await self.books.database.read(self._read_offer_replies, senders)
        return [replies.select(poll.ids) for poll in polls]

    async def _start_traces(self, envelope: OpenedEnvelope, ids: Collection[bytes]) -> None:
        bank = envelope.sender.bank
        parents = trace_header.parse_trace_headers(bank, envelope.batch, envelope.trace_lines)
        parents = {id_: text for id_, text in parents.items() if id_ in ids}
        await payment_traces.start_traces(
            self.books.database, "receive message", parents, envelope.start_ns, bank
        )

    def _check_against_store(
        self, snapshot: ReadSnapshot, envelopes: Sequence[OpenedEnvelope]
    ) -> _CheckedPayments:
        senders = {id_: item.sender.bank for item in envelopes for id_ in item.list_ids()}
        rejections = self._find_rejections(snapshot, envelopes, senders)
        payments: list[tuple[AnnouncedPayment, Message]] = []
        deadlines_ms: dict[bytes, int] = {}
        accepted_ms: AcceptanceTimes = {}
        returned: Originals = {}
        for envelope in envelopes:
            passed = [pair for pair in envelope.payments if pair[0].payment not in rejections]
            payments += passed
            offered = (item for item in envelope.batch.payments if item.name == OFFER)
            deadlines_ms.update((item.payment, item.until_ms) for item in offered)
            accepted_ms |= envelope.accepted_ms
            announced = (item for item, _ in passed)
            originals = read_originals(snapshot, self.vault, envelope.sender.bank, announced)
            returned = {**returned, **originals}
        offers, refusals = self.offers.check(snapshot, senders, payments, deadlines_ms, accepted_ms)
        drafts = [
            (self._describe_payment(item, senders[item.payment]), message)
            for item, message in payments
            if item.payment not in refusals
        ]
        identified = identify_customers(snapshot, self.vault, self.own_agent, drafts)
        customers = [item for item, _ in identified]
        return _CheckedPayments(rejections | refusals, customers, offers, returned)

    def _find_rejections(
        self,
        snapshot: ReadSnapshot,
        envelopes: Sequence[OpenedEnvelope],
        senders: Mapping[bytes, int],
    ) -> dict[bytes, RejectedMessage]:
        connection, bank = snapshot.connection, self.offers.bank
        rejections: dict[bytes, RejectedMessage] = {}
        for envelope in envelopes:
            if interbank_store.is_backlog_full(connection, envelope.sender.bank):
                ids = (get_message_id(item) for item, _ in envelope.valid)
                rejections |= {id_: build_rejection(id_, "", BACKLOG_FULL) for id_ in ids}
        payments = [pair for envelope in envelopes for pair in envelope.payments]
        if foreign := [pair for pair in payments if senders[pair[0].payment] != bank]:
            rejections |= find_foreign_instructions(
                snapshot, senders, self.own_agent, foreign, self.directory
            )
        if self.withdrawal_bic:
            rejections |= find_misrouted_withdrawals(snapshot, bank, self.withdrawal_bic, payments)
        rejections |= find_account_mismatches(snapshot, senders, bank, payments, self.directory)
        for envelope in envelopes:
            sender, payments = envelope.sender.bank, envelope.payments
            notices = [item for item, _ in envelope.valid if isinstance(item, Notice)]
            rejections |= reject_repeated_transactions(connection, self.vault, sender, payments)
            rejections |= reject_unsettled_notices(snapshot, sender, bank, notices)
        return rejections

    def _describe_payment(self, item: AnnouncedPayment, sender: int) -> CustomerPayment:
        bank, now_ms = self.offers.bank, self.clock_ms()
        return CustomerPayment(
            item.payment, item.payer, bank, sender, item.asset, item.amount_minor, now_ms
        )

    async def _store_messages(
        self,
        senders: Mapping[bytes, GatewayDescriptor],
        own_descriptor: GatewayDescriptor,
        valid: Sequence[ValidatedMessage],
        checked: _CheckedPayments,
    ) -> tuple[list[AcceptedMessage], dict[bytes, RejectedMessage]]:
        """Store messages in one durable commit, and return their acknowledgements and rejections.

        A repeated message keeps its original acknowledgement. A different message with the same id
        is rejected.
        """
        if not valid:
            return [], {}
        database, signing_key = self.books.database, self.local.signing_key
        originals = await read_original_subjects(database, (item.content for _, item in valid))
        new_messages, rows, requests = await asyncio.to_thread(
            self._build_records, senders, own_descriptor, signing_key, valid, originals, checked
        )
        earlier_rows = await database.write_durably(self._insert_records, rows, checked, requests)
        if checked.offers:
            await self.offers.publish()
        earlier_messages, offers = {}, {}
        if earlier_rows:  # an offer may have arrived since the check
            offers = await database.read(fetch_offers, earlier_rows)
            decrypted = await asyncio.to_thread(
                interbank_store.decrypt_messages, self.vault, list(earlier_rows.values())
            )
            earlier_messages = dict(zip(earlier_rows, decrypted, strict=True))
        accepted: list[AcceptedMessage] = []
        rejections: dict[bytes, RejectedMessage] = {}
        for item, new_row in zip(new_messages, rows, strict=True):
            message_id, sender = item.key.id, senders[item.key.id]
            row = earlier_rows.get(item.key, new_row)
            message = earlier_messages.get(item.key, item.message)
            if message is None or not is_same_message(message, item.message):
                text = describe_conflict(row, message, item.message)
                rejections[message_id] = build_rejection(message_id, "AM05", text)
            elif not (offer := offers.get(item.key)) or offer.was_accepted:
                accepted.append(_acknowledge(sender, own_descriptor, signing_key, row, message))
        return accepted, rejections

    def _read_offer_replies(
        self, connection: Connection, senders: Mapping[bytes, GatewayDescriptor]
    ) -> Replies:
        keys = [Key(Side.RECEIVED, sender.bank, id_) for id_, sender in senders.items()]
        rows, times_ms, rejections = self.offers.read_answers(connection, keys)
        messages = zip(rows, interbank_store.decrypt_messages(self.vault, rows), strict=True)
        signer = self.local.card, self.local.signing_key
        accepted = [
            _acknowledge(senders[row.key.id], *signer, row, item, times_ms[row.key])
            for row, item in messages
            if item
        ]
        return Replies(accepted, rejections)

    def _build_records(
        self,
        senders: Mapping[bytes, GatewayDescriptor],
        own_descriptor: GatewayDescriptor,
        signing_key: Ed25519PrivateKey,
        valid: Sequence[ValidatedMessage],
        originals: SubjectsByUetr,
        checked: _CheckedPayments,
    ) -> tuple[list[NewMessage], list[Row], dict[Key, ScreeningRequest]]:
        """Return the acknowledged messages, their encrypted rows and their screening requests."""
        now_ms = self.clock_ms()
        messages = [
            _build_new_message(
                senders[get_message_id(item)], own_descriptor, item, parsed, now_ms, signing_key
            )
            for item, parsed in valid
        ]
        rows = interbank_store.encrypt_messages(self.vault, messages, originals)
        payments = [
            InboundMessage(row, item)
            for row, (item, _) in zip(rows, valid, strict=True)
            if isinstance(item, AnnouncedPayment)
        ]
        offered = {offer.key for offer in checked.offers}
        return messages, rows, self.offers.gate.build_requests(payments, checked.returned, offered)

    def _insert_records(
        self,
        connection: Connection,
        rows: Sequence[Row],
        checked: _CheckedPayments,
        requests: Mapping[Key, ScreeningRequest],
    ) -> dict[Key, Row]:
        """Insert the records of the new messages, and return the stored rows of the others.

        Those take on the later deadline, because their payments may be submitted again.
        """
        require_not_erased(connection, self.vault, (id_ for row in rows for id_ in row.people))
        earlier = interbank_store.insert_rows(connection, rows)
        announce(connection, Topic.PEER_MESSAGES)
        earlier_ids = {key.id for key in earlier}
        customers = [row for row in checked.customers if row.id not in earlier_ids]
        add_customer_payments(connection, customers)
        self.offers.add(connection, [item for item in checked.offers if item.key not in earlier])
        add_requests(connection, self.vault, [requests[key] for key in requests.keys() - earlier])
        interbank_store.extend_deadlines(connection, [row for row in rows if row.key in earlier])
        return earlier


def _acknowledge(
    sender: GatewayDescriptor,
    own_descriptor: GatewayDescriptor,
    signing_key: Ed25519PrivateKey,
    row: Row,
    message: AnnouncedPayment | Notice,
    accepted_ms: int = 0,
) -> AcceptedMessage:
    """Return a stored message's acknowledgement, signed with the current key. That of an offer
    states when the hub accepted it.
    """
    acknowledgement = row.acknowledgement
    if accepted_ms or acknowledgement.signing_key != own_descriptor.signing_key:
        time_ms = accepted_ms or acknowledgement.taken_ms
        acknowledgement = sign_acknowledgement(
            sender, own_descriptor, row.key.id, row.root, time_ms, signing_key
        )
    return AcceptedMessage(PaymentId(row.key.id), row.root, _get_salt(message), acknowledgement)


def _build_new_message(
    sender: GatewayDescriptor,
    own_descriptor: GatewayDescriptor,
    message: AnnouncedPayment | Notice,
    parsed: Message,
    now_ms: int,
    signing_key: Ed25519PrivateKey,
) -> NewMessage:
    """Build the record and the signed acknowledgement for a newly received message."""
    message_id = get_message_id(message)
    root = ZERO
    until_ms = now_ms
    if isinstance(message, AnnouncedPayment):
        root = message_root(message.salt, parsed.content_hash)
        until_ms = message.until_ms
    if parsed.content is None:
        fail_invariant("an invalid message passed validation", name=parsed.name)
    acknowledgement = sign_acknowledgement(
        sender, own_descriptor, message_id, root, now_ms, signing_key
    )
    key = Key(Side.RECEIVED, sender.bank, message_id)
    return NewMessage(key, root, parsed.content, message, acknowledgement, until_ms, State.PENDING)


def get_message_id(message: AnnouncedPayment | Notice) -> bytes:
    """Return the id under which a message is acknowledged or rejected."""
    return message.payment if isinstance(message, AnnouncedPayment) else message.notice


def _get_salt(message: AnnouncedPayment | Notice) -> bytes:
    return message.salt if isinstance(message, AnnouncedPayment) else ZERO
