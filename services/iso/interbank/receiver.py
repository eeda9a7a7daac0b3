"""Receives messages from other banks' gateways, stores them and signs an acknowledgement for each.

A message is acknowledged only after it is stored durably. A repeated message gets the same
acknowledgement. A different message for the same payment is rejected, and the first one is kept.
`sender` is the other side, and `inbound_delivery` takes over when the payment settles.
"""

import asyncio
from collections.abc import Callable, Sequence
from typing import Final

from aiohttp import web
from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey
from msgspec import structs
from sqlalchemy import Connection

from tallystick.common.clock import unix_ms
from tallystick.network.iso20022.message_commitment import message_root
from tallystick.network.iso20022.messages import Message
from tallystick.network.wire.digest import ZERO
from tallystick.network.wire.errors import OperationalError, Refused, broken
from tallystick.network.wire.reason_codes import RejectReason
from tallystick.server.http.error_responses import problem
from tallystick.services.books.read_snapshot import Books
from tallystick.services.iso.interbank import bounds, store
from tallystick.services.iso.interbank.account_check import Directory, account_mismatches
from tallystick.services.iso.interbank.descriptor_store import DescriptorStore
from tallystick.services.iso.interbank.envelope import (
    ANSWER,
    ENVELOPE,
    RESEND_REQUEST,
    AcceptedMessage,
    AnnouncedPayment,
    Answer,
    Batch,
    Notice,
    RejectedMessage,
    open_envelope,
    sign_acknowledgement,
)
from tallystick.services.iso.interbank.gateway_descriptor import Card
from tallystick.services.iso.interbank.local_identity import LocalGateway
from tallystick.services.iso.interbank.message_validation import (
    refusal,
    validate_announced_payment,
    validate_notice,
)
from tallystick.services.iso.interbank.original_payments import originals_of
from tallystick.services.iso.interbank.sender import InterbankSender
from tallystick.services.iso.interbank.store import Key, New, Row, Side, State
from tallystick.services.personal_data.vault import Vault

CONCURRENT_ENVELOPES_MAX: Final = 4
"""Maximum number of envelopes processed concurrently. Others wait."""
CONCURRENT_READS_MAX: Final = 32
"""Maximum number of envelopes read concurrently. The sender is unknown until one is complete."""
READ_S: Final = 15.0
"""Timeout for reading one envelope."""
TOO_LARGE: Final = f"the envelope exceeds the limit of {bounds.ENVELOPE_BYTES_MAX} bytes"
FULL: Final = (
    "too many messages from the sending bank are still waiting for their payments; retry later"
)
ANOTHER: Final = "a different message was already accepted for this payment"

ValidatedMessage = tuple[AnnouncedPayment | Notice, Message]
"""A received message and its parsed form."""


class EnvelopeReceiver:
    """Receives envelopes from other banks' gateways. `handle` serves `POST` at
    `peer_client.PATH`.
    """

    def __init__(
        self,
        own: LocalGateway,
        cards: DescriptorStore,
        books: Books,
        vault: Vault,
        directory: Directory,
        sender: InterbankSender,
        clock_ms: Callable[[], int] = unix_ms,
    ) -> None:
        self._own = own
        self._cards = cards
        self._books = books
        self._vault = vault
        self._directory = directory
        self._sender = sender
        self._clock_ms = clock_ms
        self._exponents = {each.code: each.exponent for each in books.genesis.assets}
        self._reading = asyncio.Semaphore(CONCURRENT_READS_MAX)
        self._turns = asyncio.Semaphore(CONCURRENT_ENVELOPES_MAX)

    async def handle(self, request: web.Request) -> web.Response:
        """Handle an HTTP request that carries encrypted messages from another bank's gateway, and
        respond with an acknowledgement or rejection for each.
        """
        try:
            if (request.content_length or 0) > bounds.ENVELOPE_BYTES_MAX:
                raise Refused(RejectReason.OVERSIZED, TOO_LARGE)
            async with self._reading, asyncio.timeout(READ_S):
                body = await _body(request)
            async with self._turns:
                answer = await self.take(body)
        except TimeoutError:
            return problem(
                RejectReason.NOT_READY, f"the envelope was not received within {READ_S:.0f} seconds"
            )
        except Refused as refused:
            return problem(refused.reason, refused.detail)
        except OperationalError as error:
            return problem(RejectReason.NOT_READY, str(error))
        return web.Response(body=answer, content_type="application/octet-stream")

    async def take(self, body: bytes) -> bytes:
        """Validate an envelope, store the accepted messages durably, and return the encoded
        response.

        Raises:
            Refused: The envelope is addressed to another bank, was not created by the gateway that
                it names, or carries an outdated descriptor.
        """
        envelope = await asyncio.to_thread(ENVELOPE.decode, body)
        own = self._own.card
        if envelope.to != own.bank:
            raise Refused(
                RejectReason.BAD_FIELD,
                f"the envelope is addressed to bank {envelope.to}, but this is the gateway of "
                f"bank {own.bank}",
            )
        await self._cards.store_received(envelope.card)
        batch = await asyncio.to_thread(open_envelope, envelope, self._own.opening)
        sound, wrong = await asyncio.to_thread(self._judged, batch)
        sender = envelope.card
        paying = [(each, its) for each, its in sound if isinstance(each, AnnouncedPayment)]
        wrong |= await self._books.ask(
            account_mismatches, sender.bank, own.bank, paying, self._directory
        )
        notices = [each for each, _ in sound if isinstance(each, Notice)]
        wrong |= await self._books.database.read(_unsettled_notices, sender.bank, notices)
        if await self._books.database.read(store.is_full, sender.bank):
            wrong = {_id(each): refusal(_id(each), "", FULL) for each, _ in sound} | wrong
        promised, twice = await self._keep(
            sender, own, [(each, its) for each, its in sound if _id(each) not in wrong]
        )
        wrong |= twice | await self._resend_messages(sender.bank, batch)
        newer = own if envelope.sealing_key != own.sealing_key else None
        return ANSWER.encode(Answer(1, tuple(promised), tuple(wrong.values()), newer))

    async def _resend_messages(self, bank: int, batch: Batch) -> dict[bytes, RejectedMessage]:
        """Send the lost messages that a bank asks for, and return the replies to its requests."""
        requests = [notice for notice in batch.notices if notice.name == RESEND_REQUEST]
        if not requests:
            return {}
        ids = [request.about for request in requests]
        replies = await self._sender.resend(bank, ids, self._clock_ms())
        return {
            request.notice: refusal(request.notice, reply.code, reply.sentence)
            for request, reply in zip(requests, replies, strict=True)
        }

    def _judged(self, batch: Batch) -> tuple[list[ValidatedMessage], dict[bytes, RejectedMessage]]:
        """Validate each message of a batch, and return the valid ones and the rejections."""
        sound: list[ValidatedMessage] = []
        wrong = {}
        now_ms = self._clock_ms()
        notices = [notice for notice in batch.notices if notice.name != RESEND_REQUEST]
        messages: tuple[AnnouncedPayment | Notice, ...] = (*batch.payments, *notices)
        for each in messages:
            if isinstance(each, AnnouncedPayment):
                message, fault = validate_announced_payment(each, self._exponents, now_ms)
            else:
                message, fault = validate_notice(each)
            if fault is not None:
                wrong[_id(each)] = fault
            elif message is not None:
                sound.append((each, message))
        return sound, wrong

    async def _keep(
        self, sender: Card, own: Card, sound: Sequence[ValidatedMessage]
    ) -> tuple[list[AcceptedMessage], dict[bytes, RejectedMessage]]:
        """Store messages durably, and return their acknowledgements and any rejections.

        A repeated message keeps its original acknowledgement. A different message with the same id
        is rejected.
        """
        if not sound:
            return [], {}
        now_ms, signing = self._clock_ms(), self._own.signing
        new = [_new(sender, own, each, message, now_ms, signing) for each, message in sound]
        originals = await originals_of(self._books.database, (each.content for each in new))
        rows = await asyncio.to_thread(store.rows_for, self._vault, new, originals)
        there = await self._books.database.keep(_keep, rows)
        earlier = [there[row.key] for row in rows if there[row.key].sealed != row.sealed]
        kept = await asyncio.to_thread(self._opened, earlier)
        promised: list[AcceptedMessage] = []
        wrong: dict[bytes, RejectedMessage] = {}
        for each in new:
            id_, row, message = each.key.id, there[each.key], kept.get(each.key, each.message)
            if message is None or not _is_same_message(message, each.message):
                wrong[id_] = refusal(id_, "AM05", ANOTHER)
                continue
            word = row.word
            # re-sign the acknowledgement with the current key
            if word.signing_key != own.signing_key:
                word = sign_acknowledgement(sender, own, id_, row.root, word.taken_ms, signing)
            promised.append(AcceptedMessage(id_, row.root, _salt(message), word))  # type: ignore[arg-type]
        return promised, wrong

    def _opened(self, rows: Sequence[Row]) -> dict[Key, AnnouncedPayment | Notice | None]:
        """Decrypt stored messages. A value is None if one of its data subjects has been erased."""
        return dict(zip((row.key for row in rows), store.unsealed(self._vault, rows), strict=True))


def _keep(connection: Connection, rows: Sequence[Row]) -> dict[Key, Row]:
    """Insert the received messages that are not stored yet, and return the stored row of every
    message.

    Existing rows take on the later deadline, because their payments may be submitted again.
    """
    store.keep(connection, rows)
    there = store.found(connection, [row.key for row in rows])
    store.extend(connection, [row for row in rows if there[row.key].sealed != row.sealed])
    return there


def _unsettled_notices(
    connection: Connection, sender: int, notices: Sequence[Notice]
) -> dict[bytes, RejectedMessage]:
    """Reject notices about payments that have not settled between the two banks.

    A recall refers to a payment from the sender, and its response (camt.029) to a payment to it.
    """
    about = [
        Key(Side.GIVEN if each.name.startswith("camt.029") else Side.GOT, sender, each.about)
        for each in notices
    ]
    there = store.found(connection, about)
    wrong = {}
    for each, key in zip(notices, about, strict=True):
        row = there.get(key)
        if row is None or row.root == ZERO:
            wrong[bytes(each.notice)] = refusal(
                each.notice, "NOOR", "no such payment was exchanged between the two banks"
            )
        elif row.state is not State.ENDED:
            wrong[bytes(each.notice)] = refusal(
                each.notice, "", "the original payment has not settled yet"
            )
    return wrong


def _new(
    sender: Card,
    own: Card,
    message: AnnouncedPayment | Notice,
    read: Message,
    now_ms: int,
    signing: Ed25519PrivateKey,
) -> New:
    """Build the record and the signed acknowledgement for a newly received message."""
    id_, root, until_ms = _id(message), ZERO, now_ms
    if isinstance(message, AnnouncedPayment):
        root, until_ms = message_root(message.salt, read.content_hash), message.until_ms
    if read.content is None:
        broken("an invalid message passed validation", name=read.name)
    word = sign_acknowledgement(sender, own, id_, root, now_ms, signing)
    key = Key(Side.GOT, sender.bank, id_)
    return New(key, root, read.content, message, word, until_ms, State.WAITS)


def _is_same_message(one: AnnouncedPayment | Notice, other: AnnouncedPayment | Notice) -> bool:
    """Return whether two messages are equal, ignoring a payment's salt, deadline and header."""
    if isinstance(one, AnnouncedPayment) and isinstance(other, AnnouncedPayment):
        other = structs.replace(other, salt=one.salt, until_ms=one.until_ms, head=one.head)
    return one == other


def _id(message: AnnouncedPayment | Notice) -> bytes:
    return message.payment if isinstance(message, AnnouncedPayment) else message.notice


def _salt(message: AnnouncedPayment | Notice) -> bytes:
    return message.salt if isinstance(message, AnnouncedPayment) else ZERO


async def _body(request: web.Request) -> bytes:
    """Read the request body, raising `Refused` as soon as it exceeds the envelope size limit."""
    parts, size = [], 0
    async for part in request.content.iter_chunked(256 * 1024):
        size += len(part)
        if size > bounds.ENVELOPE_BYTES_MAX:
            raise Refused(RejectReason.OVERSIZED, TOO_LARGE)
        parts.append(part)
    return b"".join(parts)
