"""Receives messages from other banks' gateways, stores them and signs an acknowledgement for each.

A message is acknowledged only after it is stored durably. A repeated message gets the same
acknowledgement. A different message for the same payment is rejected, and the first one is kept.
`sender` is the other side, and `inbound_delivery` takes over when the payment settles.
"""

import asyncio
import time
from collections.abc import Callable, Collection, Mapping, Sequence
from typing import Final, NamedTuple

from aiohttp import web
from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey
from cryptography.hazmat.primitives.asymmetric.x25519 import X25519PrivateKey
from sqlalchemy import Connection

from tallystick.common import tracing
from tallystick.common.clock import unix_ms
from tallystick.common.errors import OperationalError, fail_invariant
from tallystick.network.iso20022.known_shapes import ShapeCache
from tallystick.network.iso20022.message_commitment import message_root
from tallystick.network.iso20022.messages import Message
from tallystick.network.iso20022.postal_addresses import find_address_fault
from tallystick.network.iso20022.values import Agent
from tallystick.network.wire.digest import ZERO
from tallystick.network.wire.errors import Refused
from tallystick.network.wire.ids import PaymentId
from tallystick.network.wire.reason_codes import RejectReason
from tallystick.server.http.error_responses import problem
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
)
from tallystick.services.iso.delivery.descriptor_store import DescriptorStore
from tallystick.services.iso.delivery.first_copy import describe_conflict, is_same_message
from tallystick.services.iso.delivery.history_check import (
    reject_repeated_transactions,
    reject_unsettled_notices,
)
from tallystick.services.iso.delivery.local_identity import AcceptanceTimes, LocalGateway
from tallystick.services.iso.delivery.received_offers import ReceivedOffers, to_plain_message
from tallystick.services.iso.delivery.sender import InterbankSender
from tallystick.services.iso.interbank import bounds, trace_header
from tallystick.services.iso.interbank.envelope import (
    ACCEPTANCE,
    ANSWER,
    ENVELOPE,
    OFFER,
    OFFER_POLL,
    RESEND_REQUEST,
    AcceptedMessage,
    AnnouncedPayment,
    Batch,
    Envelope,
    EnvelopeResponse,
    Notice,
    RejectedMessage,
    sign_acknowledgement,
    verify_and_decrypt_envelope,
)
from tallystick.services.iso.interbank.gateway_descriptor import GatewayDescriptor
from tallystick.services.iso.interbank.message_validation import (
    build_rejection,
    validate_announced_payment,
    validate_notice,
)
from tallystick.services.iso.messages.data_subjects import SubjectsByUetr
from tallystick.services.iso.messages.payment_log import log_payment
from tallystick.services.iso.screening.delivery_gate import InboundMessage
from tallystick.services.iso.screening.returned_parties import Originals, read_originals
from tallystick.services.iso.store import interbank_store
from tallystick.services.iso.store.customers import identify_customers
from tallystick.services.iso.store.interbank_store import Key, NewMessage, Row, Side, State
from tallystick.services.iso.store.offer_state import Offer
from tallystick.services.iso.store.offer_store import fetch_offers
from tallystick.services.iso.store.original_payments import read_original_subjects
from tallystick.services.personal_data.vault import Vault
from tallystick.services.sql.changes import Topic, announce

CONCURRENT_ENVELOPES_MAX: Final = 4
"""Maximum number of envelopes processed concurrently. Others wait."""
SMALL_ENVELOPE_BYTES: Final = 128 * 1024
"""Envelopes up to this size have their own slots, so that no large file delays an offer."""
CONCURRENT_READS_MAX: Final = 32
"""Maximum number of envelopes read concurrently. The sender is unknown until one is complete."""
READ_TIMEOUT_S: Final = 15.0
"""Timeout for reading one envelope."""
TOO_LARGE: Final = f"the envelope exceeds the limit of {bounds.ENVELOPE_BYTES_MAX} bytes"
BACKLOG_FULL: Final = (
    "too many messages from the sending bank are still waiting for their payments; retry later"
)
_PROTOCOL_NOTICES: Final = RESEND_REQUEST, OFFER_POLL, ACCEPTANCE

ValidatedMessage = tuple[AnnouncedPayment | Notice, Message]
"""A received message and its parsed form."""


class _CheckedPayments(NamedTuple):
    """The rejections that depend on the store, and the other payments' creditors and offers."""

    rejections: dict[bytes, RejectedMessage]
    customers: list[CustomerPayment]
    offers: list[Offer]
    returned: Originals


class EnvelopeReceiver:
    """Receives envelopes from other banks' gateways. `handle` serves `POST` at
    `peer_client.PATH`.
    """

    def __init__(
        self,
        local: LocalGateway,
        descriptors: DescriptorStore,
        books: Books,
        vault: Vault,
        directory: Directory,
        sender: InterbankSender,
        offers: ReceivedOffers,
        clock_ms: Callable[[], int] = unix_ms,
        own_agent: Agent | None = None,
    ) -> None:
        self._offers, self._gate = offers, offers.gate
        self._own = local
        self._descriptors = descriptors
        self._books = books
        self._vault = vault
        self._directory = directory
        self._sender = sender
        self._own_agent = own_agent
        self._clock_ms = clock_ms
        self._exponents = {asset.code: asset.exponent for asset in books.genesis.assets}
        self.requires_structured_addresses = False
        self._shapes_by_bank: dict[int, ShapeCache] = {}
        self._read_slots = asyncio.Semaphore(CONCURRENT_READS_MAX)
        self._processing_slots = [asyncio.Semaphore(CONCURRENT_ENVELOPES_MAX) for _ in range(2)]
        self._responses: dict[bytes, asyncio.Future[bytes]] = {}
        """The response to each envelope in progress, which is cancelled if that fails."""

    async def handle(self, request: web.Request) -> web.Response:
        """Handle an HTTP request that carries encrypted messages from another bank's gateway, and
        respond with an acknowledgement or rejection for each.
        """
        try:
            if (request.content_length or 0) > bounds.ENVELOPE_BYTES_MAX:
                raise Refused(RejectReason.OVERSIZED, TOO_LARGE)
            async with self._read_slots, asyncio.timeout(READ_TIMEOUT_S):
                body = await _read_body(request)
            trace_lines = request.headers.getall(trace_header.HEADER, [])
            response_body = await self._process_once(body, trace_lines)
        except TimeoutError:
            return problem(
                RejectReason.NOT_READY,
                f"the envelope was not received within {READ_TIMEOUT_S:.0f} seconds",
            )
        except Refused as rejection:
            return problem(rejection.reason, rejection.detail)
        except OperationalError as error:
            return problem(RejectReason.NOT_READY, str(error))
        return web.Response(body=response_body, content_type="application/octet-stream")

    async def _process_once(self, body: bytes, trace_lines: Sequence[str]) -> bytes:
        """Process an envelope. A copy that the sender hedges with shares the first one's result."""
        while (response := self._responses.get(body)) is not None:
            await asyncio.wait([response])
            if not response.cancelled():
                return response.result()
        response = self._responses[body] = asyncio.get_running_loop().create_future()
        try:
            async with self._processing_slots[len(body) > SMALL_ENVELOPE_BYTES]:
                response.set_result(await self.process_envelope(body, trace_lines))
            return response.result()
        finally:
            self._responses.pop(body).cancel()

    async def process_envelope(self, body: bytes, trace_lines: Sequence[str] = ()) -> bytes:
        """Validate an envelope, store the accepted messages durably, and return the encoded
        response.

        Raises:
            Refused: The envelope is addressed to another bank, was not created by the gateway that
                it names, or carries an outdated descriptor.
        """
        start_ns = time.time_ns()
        envelope = ENVELOPE.decode(body)
        own_descriptor = self._own.card
        if envelope.to != own_descriptor.bank:
            raise Refused(
                RejectReason.BAD_FIELD,
                f"the envelope is addressed to bank {envelope.to}, but this is the gateway of "
                f"bank {own_descriptor.bank}",
            )
        await self._descriptors.store_received(envelope.card)
        sender = envelope.card
        batch, valid, rejections = await asyncio.to_thread(
            self._validate_envelope, envelope, self._own.decryption_keys
        )
        deadlines_ms = {
            bytes(item.payment): item.until_ms for item in batch.payments if item.name == OFFER
        }
        if accepted_ms := self._own.verify_acceptances(sender.bank, batch):
            await self._books.database.write_durably(self._offers.restore, sender.bank, accepted_ms)
        checked = _CheckedPayments({}, [], [], {})
        if valid:
            checked = await self._books.run_query(
                self._check_against_store, sender.bank, accepted_ms, valid, deadlines_ms
            )
        rejections |= checked.rejections
        if tracing.is_enabled():
            parents = trace_header.parse_trace_headers(sender.bank, batch, trace_lines)
            parents = {id_: text for id_, text in parents.items() if id_ not in rejections}
            await payment_traces.start_traces(
                self._books.database, "receive message", parents, start_ns, sender.bank
            )
        accepted, conflicts = await self._store_messages(
            sender,
            own_descriptor,
            [(item, parsed) for item, parsed in valid if _get_message_id(item) not in rejections],
            checked,
        )
        rejections |= conflicts
        _log_results(sender.bank, batch, rejections)
        polled = {notice.notice for notice in batch.notices if notice.name == OFFER_POLL}
        if ids := (deadlines_ms.keys() - rejections) | polled:
            answered, replies = await self._books.database.read(self._reply_to_offers, sender, ids)
            accepted = [item for item in accepted if item.id not in ids] + answered
            rejections |= replies
        rejections |= await self._resend_messages(sender.bank, batch, accepted)
        newer = own_descriptor if envelope.sealing_key != own_descriptor.sealing_key else None
        return ANSWER.encode(EnvelopeResponse(1, (*accepted,), (*rejections.values(),), newer))

    async def _resend_messages(
        self, bank: int, batch: Batch, accepted: Sequence[AcceptedMessage]
    ) -> dict[bytes, RejectedMessage]:
        """Send the lost messages that a bank asks for, and return the replies to its requests."""
        recalls = {item.notice: item.about for item in batch.notices if item.name[:8] == "camt.056"}
        for item in accepted:
            if payment := recalls.get(item.id):
                await self._sender.resend_responses(bank, payment, item.acknowledgement.taken_ms)
        requests = [notice for notice in batch.notices if notice.name == RESEND_REQUEST]
        if not requests:
            return {}
        ids = [request.about for request in requests]
        replies = await self._sender.resend(bank, ids, self._clock_ms())
        return {
            request.notice: build_rejection(request.notice, reply.code, reply.message)
            for request, reply in zip(requests, replies, strict=True)
        }

    def _validate_envelope(
        self, envelope: Envelope, keys: Mapping[bytes, X25519PrivateKey]
    ) -> tuple[Batch, list[ValidatedMessage], dict[bytes, RejectedMessage]]:
        """Decrypt an envelope, and return its batch, the valid messages and the rejections."""
        batch = verify_and_decrypt_envelope(envelope, keys)
        shapes = self._shapes_by_bank.setdefault(envelope.card.bank, ShapeCache())
        valid: list[ValidatedMessage] = []
        rejections = {}
        now_ms = self._clock_ms()
        notices = [item for item in batch.notices if item.name not in _PROTOCOL_NOTICES]
        payments = [to_plain_message(payment, now_ms) for payment in batch.payments]
        messages: tuple[AnnouncedPayment | Notice, ...] = (*payments, *notices)
        for item in messages:
            if isinstance(item, AnnouncedPayment):
                result = validate_announced_payment(item, self._exponents, now_ms, shapes)
                if self.requires_structured_addresses and isinstance(result, Message):
                    fault = find_address_fault(result)
                    result = build_rejection(item.payment, "FF01", str(fault)) if fault else result
            else:
                result = validate_notice(item)
            if isinstance(result, Message):
                valid.append((item, result))
            else:
                rejections[_get_message_id(item)] = result
        return batch, valid, rejections

    def _check_against_store(
        self,
        snapshot: ReadSnapshot,
        sender: int,
        accepted_ms: AcceptanceTimes,
        valid: Sequence[ValidatedMessage],
        deadlines_ms: Mapping[bytes, int],
    ) -> _CheckedPayments:
        connection, now_ms, bank = snapshot.connection, self._clock_ms(), self._offers.bank
        payments = [(item, parsed) for item, parsed in valid if isinstance(item, AnnouncedPayment)]
        notices = [item for item, _ in valid if isinstance(item, Notice)]
        rejections: dict[bytes, RejectedMessage] = {}
        if interbank_store.is_backlog_full(connection, sender):
            ids = (_get_message_id(item) for item, _ in valid)
            rejections = {id_: build_rejection(id_, "", BACKLOG_FULL) for id_ in ids}
        if sender != bank:
            rejections |= find_foreign_instructions(
                snapshot, sender, self._own_agent, payments, self._directory
            )
        rejections |= find_account_mismatches(snapshot, sender, bank, payments, self._directory)
        rejections |= reject_repeated_transactions(connection, self._vault, sender, payments)
        rejections |= reject_unsettled_notices(snapshot, sender, bank, notices)
        payments = [payment for payment in payments if payment[0].payment not in rejections]
        offers, refusals = self._offers.check(snapshot, sender, payments, deadlines_ms, accepted_ms)
        rejections |= refusals
        drafts = [
            (
                CustomerPayment(
                    item.payment, item.payer, bank, sender, item.asset, item.amount_minor, now_ms
                ),
                message,
            )
            for item, message in payments
            if item.payment not in rejections
        ]
        identified = identify_customers(snapshot, self._vault, self._own_agent, drafts)
        announced = (item for item, _ in payments)
        returned = read_originals(snapshot, self._vault, sender, announced)
        return _CheckedPayments(rejections, [item for item, _ in identified], offers, returned)

    async def _store_messages(
        self,
        sender: GatewayDescriptor,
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
        database, signing_key = self._books.database, self._own.signing_key
        originals = await read_original_subjects(database, (item.content for _, item in valid))
        new_messages, rows, requests = await asyncio.to_thread(
            self._build_records, sender, own_descriptor, signing_key, valid, originals, checked
        )
        earlier_rows = await database.write_durably(self._insert_records, rows, checked, requests)
        if checked.offers:
            await self._offers.publish()
        earlier_messages, offers = {}, {}
        if earlier_rows:  # an offer may have arrived since the check
            offers = await database.read(fetch_offers, earlier_rows)
            decrypted = await asyncio.to_thread(
                interbank_store.decrypt_messages, self._vault, list(earlier_rows.values())
            )
            earlier_messages = dict(zip(earlier_rows, decrypted, strict=True))
        accepted: list[AcceptedMessage] = []
        rejections: dict[bytes, RejectedMessage] = {}
        for item, new_row in zip(new_messages, rows, strict=True):
            message_id = item.key.id
            row = earlier_rows.get(item.key, new_row)
            message = earlier_messages.get(item.key, item.message)
            if message is None or not is_same_message(message, item.message):
                text = describe_conflict(row, message, item.message)
                rejections[message_id] = build_rejection(message_id, "AM05", text)
            elif not (offer := offers.get(item.key)) or offer.was_accepted:
                accepted.append(_acknowledge(sender, own_descriptor, signing_key, row, message))
        return accepted, rejections

    def _reply_to_offers(
        self, connection: Connection, sender: GatewayDescriptor, ids: Collection[bytes]
    ) -> tuple[list[AcceptedMessage], dict[bytes, RejectedMessage]]:
        rows, times_ms, replies = self._offers.read_answers(connection, sender.bank, ids)
        messages = zip(rows, interbank_store.decrypt_messages(self._vault, rows), strict=True)
        signer = sender, self._own.card, self._own.signing_key
        return [
            _acknowledge(*signer, row, item, times_ms[row.key]) for row, item in messages if item
        ], replies

    def _build_records(
        self,
        sender: GatewayDescriptor,
        own_descriptor: GatewayDescriptor,
        signing_key: Ed25519PrivateKey,
        valid: Sequence[ValidatedMessage],
        originals: SubjectsByUetr,
        checked: _CheckedPayments,
    ) -> tuple[list[NewMessage], list[Row], dict[Key, ScreeningRequest]]:
        """Return the acknowledged messages, their encrypted rows and their screening requests."""
        now_ms = self._clock_ms()
        messages = [
            _build_new_message(sender, own_descriptor, item, parsed, now_ms, signing_key)
            for item, parsed in valid
        ]
        rows = interbank_store.encrypt_messages(self._vault, messages, originals)
        payments = [
            InboundMessage(row, item)
            for row, (item, _) in zip(rows, valid, strict=True)
            if isinstance(item, AnnouncedPayment)
        ]
        return messages, rows, self._gate.build_requests(payments, checked.returned)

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
        earlier = interbank_store.insert_rows(connection, rows)
        announce(connection, Topic.PEER_MESSAGES)
        earlier_ids = {key.id for key in earlier}
        customers = [row for row in checked.customers if row.id not in earlier_ids]
        add_customer_payments(connection, customers)
        self._offers.add(connection, [item for item in checked.offers if item.key not in earlier])
        add_requests(connection, self._vault, [requests[key] for key in requests.keys() - earlier])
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


def _log_results(bank: int, batch: Batch, rejections: dict[bytes, RejectedMessage]) -> None:
    for payment in batch.payments:
        if (rejection := rejections.get(payment.payment)) is None:
            event = "offer received" if payment.name == OFFER else "incoming message accepted"
            log_payment(event, payment.payment, bank=bank)
        else:
            event = "incoming message rejected" if rejection.code else "incoming message deferred"
            log_payment(event, payment.payment, bank=bank, reason=rejection.code)


def _build_new_message(
    sender: GatewayDescriptor,
    own_descriptor: GatewayDescriptor,
    message: AnnouncedPayment | Notice,
    parsed: Message,
    now_ms: int,
    signing_key: Ed25519PrivateKey,
) -> NewMessage:
    """Build the record and the signed acknowledgement for a newly received message."""
    message_id = _get_message_id(message)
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


def _get_message_id(message: AnnouncedPayment | Notice) -> bytes:
    return message.payment if isinstance(message, AnnouncedPayment) else message.notice


def _get_salt(message: AnnouncedPayment | Notice) -> bytes:
    return message.salt if isinstance(message, AnnouncedPayment) else ZERO


async def _read_body(request: web.Request) -> bytes:
    """Read the request body, raising `Refused` as soon as it exceeds the envelope size limit."""
    chunks, size = [], 0
    async for chunk in request.content.iter_chunked(256 * 1024):
        size += len(chunk)
        if size > bounds.ENVELOPE_BYTES_MAX:
            raise Refused(RejectReason.OVERSIZED, TOO_LARGE)
        chunks.append(chunk)
    return b"".join(chunks)
