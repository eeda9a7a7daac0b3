"""Sends each payment's ISO 20022 message to the payee's bank, and returns a hash commitment to the
message that the ledger payment must include.

    outbound = OutboundPayment(payment, payer, payee, "EUR", 1250_75, until_ms, message)
    roots = await sender.hand_over(bank, [outbound])

A payment is submitted only with such a commitment (its root), which shows that the other bank has
stored the message. Retrying is always safe, even after a crash, because the other bank returns the
same commitment for the same message. `receiver` is the other side.
"""

import asyncio
from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from secrets import token_bytes
from typing import Final, TypeVar

from msgspec import structs

from tallystick.network.iso20022.canonical_form import content_hash
from tallystick.network.iso20022.message_commitment import SALT_BYTES, message_root
from tallystick.network.iso20022.messages import Message
from tallystick.network.iso20022.values import Content
from tallystick.network.wire.digest import ZERO
from tallystick.network.wire.errors import OperationalError, Refused, broken
from tallystick.network.wire.reason_codes import RejectReason
from tallystick.services.books.database import Database
from tallystick.services.iso.interbank import bounds, store
from tallystick.services.iso.interbank.app_header import head_of
from tallystick.services.iso.interbank.descriptor_store import DescriptorStore
from tallystick.services.iso.interbank.envelope import (
    ANSWER,
    RESEND_REQUEST,
    AcceptedMessage,
    AnnouncedPayment,
    Answer,
    Batch,
    Notice,
    is_valid_acknowledgement,
    seal,
)
from tallystick.services.iso.interbank.gateway_descriptor import Card
from tallystick.services.iso.interbank.local_identity import LocalGateway
from tallystick.services.iso.interbank.original_payments import originals_of
from tallystick.services.iso.interbank.peer_client import GatewayClient, GatewayUnavailable
from tallystick.services.iso.interbank.store import Key, New, Side, State
from tallystick.services.iso.interbank.travel_rule import missing_in
from tallystick.services.personal_data.vault import Vault

T = TypeVar("T", AnnouncedPayment, Notice)


@dataclass(frozen=True, slots=True)
class OutboundPayment:
    """An outgoing payment and its message (pacs.008, pacs.009 or pacs.004), before it is
    submitted.
    """

    payment: bytes
    """The payment's 32-byte id on the ledger."""
    payer: bytes
    """The ledger account to debit."""
    payee: bytes
    """The ledger account to credit."""
    asset: str
    amount_minor: int
    until_ms: int
    """The latest time at which the payment can settle: its `valid_until_ms`, or the end of its
    time in review or in the queue.
    """
    message: Message


@dataclass(frozen=True, slots=True)
class OutboundNotice:
    """An outgoing message, such as a recall, that refers to a settled payment."""

    notice: bytes
    """The 32-byte id that this gateway assigned to the notice."""
    about: bytes
    """The payment's id on the ledger."""
    message: Message


@dataclass(frozen=True, slots=True)
class DeliveryFailure:
    """Why a message was not delivered to the other bank. Its payment must not be submitted."""

    code: str
    """The ISO 20022 reason code if the failure is final, or empty if it can be retried."""
    sentence: str

    @property
    def is_final(self) -> bool:
        """Whether the other bank will never accept this message."""
        return self.code != ""


AGAIN: Final = ""
"""The reason code of a temporary failure."""
_NOT_STORED: Final = DeliveryFailure("NOOR", "the payer's gateway does not have the message")
_RESENT: Final = DeliveryFailure(AGAIN, "the message was sent again")


class InterbankSender:
    """Sends messages to other banks' gateways. Use one per process, and call `close` when done."""

    def __init__(
        self, own: LocalGateway, cards: DescriptorStore, database: Database, vault: Vault
    ) -> None:
        self._own = own
        self._cards = cards
        self._database = database
        self._vault = vault
        self.calls = GatewayClient()

    async def hand_over(
        self, bank: int, payments: Sequence[OutboundPayment]
    ) -> list[bytes | DeliveryFailure]:
        """Send any number of payment messages to another bank. For each, return the hash commitment
        to include in the ledger payment, or why delivery failed.

        The commitment goes into the transaction's `payload_root` (`request` in a Payment).
        """
        given = {each.payment: _precheck(each) or _passed(each) for each in payments}
        ready = [each for each in given.values() if isinstance(each, AnnouncedPayment)]
        ends: dict[bytes, bytes | DeliveryFailure] = {
            id_: each for id_, each in given.items() if isinstance(each, DeliveryFailure)
        }
        said = {each.payment: _content(each.message) for each in payments}
        for some in _batches(ready):
            ends |= await self._hand(bank, Batch(1, some, ()), said)
        return [ends[each.payment] for each in payments]

    async def tell(
        self, bank: int, notices: Sequence[OutboundNotice]
    ) -> list[DeliveryFailure | None]:
        """Send notices about settled payments to a bank, and return None or a failure for each."""
        large = {each.notice: _TOO_LARGE for each in notices if _is_large(each.message)}
        made = [
            Notice(each.notice, each.about, each.message.name, each.message.canonical, head_of(each.message.header))  # type: ignore[arg-type]
            for each in notices
            if each.notice not in large
        ]  # fmt: skip
        said = {each.notice: _content(each.message) for each in notices}
        ends: dict[bytes, bytes | DeliveryFailure] = {**large}
        for some in _batches(made):
            ends |= await self._hand(bank, Batch(1, (), some), said)
        found = [ends[each.notice] for each in notices]
        return [each if isinstance(each, DeliveryFailure) else None for each in found]

    async def request_resend(self, bank: int, payments: Sequence[bytes]) -> list[DeliveryFailure]:
        """Ask a bank's gateway to send the messages of these payments again.

        A request is never acknowledged. The reply is final if the message cannot be expected.
        """
        requests = [Notice(id_, id_, RESEND_REQUEST, b"-", None) for id_ in payments]  # type: ignore[arg-type]
        replies: dict[bytes, bytes | DeliveryFailure] = {}
        for batch in _batches(requests):
            replies |= await self._hand(bank, Batch(1, (), batch), {})
        return [_resend_result(replies[id_]) for id_ in payments]

    async def resend(
        self, bank: int, payments: Sequence[bytes], now_ms: int
    ) -> list[DeliveryFailure]:
        """Send the messages that a bank once acknowledged for these payments to it again, and
        return the replies to its requests.

        Each keeps its salt, so it has the commitment that the payment carries on the ledger.
        """
        keys = [Key(Side.GIVEN, bank, id_) for id_ in payments]
        rows = list((await self._database.read(store.found, keys)).values())
        stored = list(filter(None, await asyncio.to_thread(store.payments_in, self._vault, rows)))
        contents: dict[bytes, Content] = {
            payment.payment: _content(message) for payment, message in stored
        }
        until_ms = now_ms + 2 * bounds.CLOCK_MS
        announced = [structs.replace(payment, until_ms=until_ms) for payment, _ in stored]
        results: dict[bytes, bytes | DeliveryFailure] = {}
        for batch in _batches(announced):
            results |= await self._hand(bank, Batch(1, batch, ()), contents)
        return [_resend_result(results.get(id_, _NOT_STORED)) for id_ in payments]

    async def close(self) -> None:
        """Close the connections."""
        await self.calls.close()

    async def _hand(
        self, bank: int, batch: Batch, said: dict[bytes, Content]
    ) -> dict[bytes, bytes | DeliveryFailure]:
        """Send one batch of messages to another bank and store its acknowledgements. For each
        message, return its hash commitment or why delivery failed.
        """
        ids = [*_sent(batch)]
        try:
            card, own = await self._cards.approved_descriptor(bank), self._own.card
            sealed = await asyncio.to_thread(seal, batch, own, self._own.signing, card)
            answer = ANSWER.decode(await self.calls.hand(card, sealed))
            if answer.card is not None and answer.card.bank == bank:
                await self._cards.store_received(answer.card)
                card = answer.card
            ends = await asyncio.to_thread(_checked, batch, answer, own, card)
            await self._keep(bank, batch, answer, said)
        except (Refused, GatewayUnavailable, OperationalError) as error:
            why = error.detail if isinstance(error, Refused) else str(error)
            return dict.fromkeys(ids, DeliveryFailure(AGAIN, why))
        return ends

    async def _keep(
        self, bank: int, batch: Batch, answer: Answer, said: dict[bytes, Content]
    ) -> None:
        """Store the messages with the other bank's acknowledgements, as evidence."""
        sent = _sent(batch)
        new = []
        for each in answer.taken:
            if each.id not in said:  # a request for a lost message is not evidence
                continue
            message = sent[each.id]
            if isinstance(message, AnnouncedPayment):
                message = structs.replace(message, salt=each.salt)
            key = Key(Side.GIVEN, bank, each.id)
            new.append(New(key, each.root, said[each.id], message, each.word, None, State.ENDED))
        if new:
            originals = await originals_of(self._database, (each.content for each in new))
            rows = await asyncio.to_thread(store.rows_for, self._vault, new, originals)
            await self._database.keep(store.renew, rows)


_TOO_LARGE: Final = DeliveryFailure(
    "FF01",
    f"the message exceeds the limit of {bounds.DOCUMENT_BYTES_MAX} bytes for interbank messages",
)


def _resend_result(result: bytes | DeliveryFailure) -> DeliveryFailure:
    return result if isinstance(result, DeliveryFailure) else _RESENT


def _is_large(message: Message) -> bool:
    return len(message.canonical) > bounds.DOCUMENT_BYTES_MAX


def _precheck(payment: OutboundPayment) -> DeliveryFailure | None:
    """Return a failure if the message is too large or lacks data that the travel rule requires."""
    if _is_large(payment.message):
        return _TOO_LARGE
    missing = missing_in(_content(payment.message))
    if not missing:
        return None
    return DeliveryFailure(missing[0].code, "; ".join(each.sentence for each in missing))


def _passed(payment: OutboundPayment) -> AnnouncedPayment:
    """Convert an outgoing payment to its wire format, with a fresh salt."""
    message = payment.message
    return AnnouncedPayment(
        payment.payment,  # type: ignore[arg-type]
        payment.payer,  # type: ignore[arg-type]
        payment.payee,  # type: ignore[arg-type]
        payment.asset,
        payment.amount_minor,
        payment.until_ms,
        token_bytes(SALT_BYTES),
        message.name,
        message.canonical,
        head_of(message.header),
    )


def _content(message: Message) -> Content:
    if message.content is None:
        broken("tried to send an invalid message to another bank", name=message.name)
    return message.content


def _batches(messages: Sequence[T]) -> Iterator[tuple[T, ...]]:
    """Split messages into batches that fit in one request. Oversized messages were rejected
    earlier.
    """
    some: list[T] = []
    size = 0
    for each in messages:
        size += len(each.document)
        if some and (size > bounds.BATCH_BYTES_MAX or len(some) == bounds.PAYMENTS_MAX):
            yield tuple(some)
            some, size = [], len(each.document)
        some.append(each)
    if some:
        yield tuple(some)


def _sent(batch: Batch) -> dict[bytes, AnnouncedPayment | Notice]:
    """Return the messages of a batch, by id."""
    sent: dict[bytes, AnnouncedPayment | Notice] = {each.payment: each for each in batch.payments}
    return sent | {each.notice: each for each in batch.notices}


def _checked(
    batch: Batch, answer: Answer, own: Card, card: Card
) -> dict[bytes, bytes | DeliveryFailure]:
    """Verify the other gateway's response, and return each message's hash commitment or why
    delivery failed.

    Raises:
        Refused: An acknowledgement is invalid.
    """
    sent, ends = _sent(batch), dict[bytes, bytes | DeliveryFailure]()
    for refused in answer.not_taken:
        ends[refused.id] = DeliveryFailure(refused.code, refused.sentence)
    for taken in answer.taken:
        message = sent.get(taken.id)
        if message is None or not _is_acknowledged(taken, message, own, card):
            detail = (
                f"the gateway of bank {card.bank} returned an acknowledgement that does not match "
                "the message"
            )
            raise Refused(RejectReason.BAD_SIGNATURE, detail)
        ends[taken.id] = taken.root
    silence = DeliveryFailure(
        AGAIN, f"the gateway of bank {card.bank} omitted this message from its response"
    )
    return {id_: ends.get(id_, silence) for id_ in sent}


def _is_acknowledged(
    taken: AcceptedMessage, message: AnnouncedPayment | Notice, own: Card, card: Card
) -> bool:
    """Return whether the receiving gateway has signed an acknowledgement of exactly this
    message.
    """
    root = ZERO
    if isinstance(message, AnnouncedPayment):
        root = message_root(taken.salt, content_hash(message.document))
    word = taken.word
    return (
        taken.root == root
        and word.signing_key == card.signing_key
        and is_valid_acknowledgement(word, own.chain, own.bank, card.bank, taken.id, root)
    )
