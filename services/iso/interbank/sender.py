"""Hands messages of payments to the payee's bank before the payments are ordered, and returns what each payment has to name.

    roots = await passing.hand_over(bank, [Handed(payment, payer, payee, "EUR", 1250_75, until_ms, message)])

A payment is ordered only with the root that this gave: until then nobody has promised to keep its message. Calling it again is always safe, also
after a crash: the other bank gives the same root for the same message. Not here: the receiver's side (`receiver`).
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
from tallystick.services.iso.interbank.descriptor_store import Cards
from tallystick.services.iso.interbank.envelope import (
    ANSWER,
    Answer,
    Batch,
    Notice,
    Passed,
    Taken,
    is_genuine,
    seal,
)
from tallystick.services.iso.interbank.gateway_descriptor import Card
from tallystick.services.iso.interbank.local_identity import OwnHub
from tallystick.services.iso.interbank.original_payments import originals_of
from tallystick.services.iso.interbank.peer_client import Calls, Silent
from tallystick.services.iso.interbank.store import Key, New, Side, State
from tallystick.services.iso.interbank.travel_rule import missing_in
from tallystick.services.personal_data.vault import Vault

T = TypeVar("T", Passed, Notice)


@dataclass(frozen=True, slots=True)
class Handed:
    """A payment that is to be ordered, and its message: a pacs.008, pacs.009 or pacs.004."""

    payment: bytes
    """Its id on the ledger, 32 bytes."""
    payer: bytes
    """The ledger account that it leaves."""
    payee: bytes
    """The ledger account that it goes to."""
    asset: str
    amount_minor: int
    until_ms: int
    """The payment settles by then or never: its `valid_until_ms`, and if it may wait, until when."""
    message: Message


@dataclass(frozen=True, slots=True)
class Told:
    """A message about a payment that has settled, such as its recall."""

    notice: bytes
    """Our own id for it, 32 bytes."""
    about: bytes
    """The payment's id on the ledger."""
    message: Message


@dataclass(frozen=True, slots=True)
class NotHanded:
    """Why the other bank does not have a message, so that its payment must not be ordered."""

    code: str
    """The reason of ISO 20022 if this is final, else empty: try again later."""
    sentence: str

    @property
    def is_final(self) -> bool:
        """Whether the same message will never be taken."""
        return self.code != ""


AGAIN: Final = ""
"""The code of what may work later."""


class Passing:
    """The sending side of a hub. One for a process; `close` it."""

    def __init__(self, own: OwnHub, cards: Cards, database: Database, vault: Vault) -> None:
        self._own = own
        self._cards = cards
        self._database = database
        self._vault = vault
        self.calls = Calls()

    async def hand_over(self, bank: int, payments: Sequence[Handed]) -> list[bytes | NotHanded]:
        """For each payment the `payload_root` (of a Payment: `request`) that it has to name, or why there is none. Any number at once."""
        given = {each.payment: _lacks(each) or _passed(each) for each in payments}
        ready = [each for each in given.values() if isinstance(each, Passed)]
        ends: dict[bytes, bytes | NotHanded] = {
            id_: each for id_, each in given.items() if isinstance(each, NotHanded)
        }
        said = {each.payment: _content(each.message) for each in payments}
        for some in _batches(ready):
            ends |= await self._hand(bank, Batch(1, some, ()), said)
        return [ends[each.payment] for each in payments]

    async def tell(self, bank: int, notices: Sequence[Told]) -> list[NotHanded | None]:
        """Pass on messages about settled payments. None for each that the other bank keeps."""
        large = {each.notice: _TOO_LARGE for each in notices if _is_large(each.message)}
        made = [
            Notice(each.notice, each.about, each.message.name, each.message.canonical, head_of(each.message.header))  # type: ignore[arg-type]
            for each in notices
            if each.notice not in large
        ]  # fmt: skip
        said = {each.notice: _content(each.message) for each in notices}
        ends: dict[bytes, bytes | NotHanded] = {**large}
        for some in _batches(made):
            ends |= await self._hand(bank, Batch(1, (), some), said)
        found = [ends[each.notice] for each in notices]
        return [each if isinstance(each, NotHanded) else None for each in found]

    async def close(self) -> None:
        """Close the connections."""
        await self.calls.close()

    async def _hand(
        self, bank: int, batch: Batch, said: dict[bytes, Content]
    ) -> dict[bytes, bytes | NotHanded]:
        """One request: for each message its root, once it is kept here and there."""
        ids = [*_sent(batch)]
        try:
            card, own = await self._cards.to_call(bank), self._own.card
            sealed = await asyncio.to_thread(seal, batch, own, self._own.signing, card)
            answer = ANSWER.decode(await self.calls.hand(card, sealed))
            if answer.card is not None and answer.card.bank == bank:
                await self._cards.meet(answer.card)
                card = answer.card
            ends = await asyncio.to_thread(_checked, batch, answer, own, card)
            await self._keep(bank, batch, answer, said)
        except (Refused, Silent, OperationalError) as error:
            why = error.detail if isinstance(error, Refused) else str(error)
            return dict.fromkeys(ids, NotHanded(AGAIN, why))
        return ends

    async def _keep(
        self, bank: int, batch: Batch, answer: Answer, said: dict[bytes, Content]
    ) -> None:
        """Note what the other bank has promised, so that we can prove it."""
        sent = _sent(batch)
        new = []
        for each in answer.taken:
            message = sent[each.id]
            if isinstance(message, Passed):
                message = structs.replace(message, salt=each.salt)
            key = Key(Side.GIVEN, bank, each.id)
            new.append(New(key, each.root, said[each.id], message, each.word, None, State.ENDED))
        if new:
            originals = await originals_of(self._database, (each.content for each in new))
            rows = await asyncio.to_thread(store.rows_for, self._vault, new, originals)
            await self._database.keep(store.renew, rows)


_TOO_LARGE: Final = NotHanded(
    "FF01", f"the message has more than the {bounds.DOCUMENT_BYTES_MAX} bytes that banks pass on"
)


def _is_large(message: Message) -> bool:
    return len(message.canonical) > bounds.DOCUMENT_BYTES_MAX


def _lacks(payment: Handed) -> NotHanded | None:
    """What the travel rule wants and the message does not say, or that it is too large."""
    if _is_large(payment.message):
        return _TOO_LARGE
    missing = missing_in(_content(payment.message))
    if not missing:
        return None
    return NotHanded(missing[0].code, "; ".join(each.sentence for each in missing))


def _passed(payment: Handed) -> Passed:
    """The payment as it travels, with a salt of its own."""
    message = payment.message
    return Passed(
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
        broken("a message with faults is not handed over", name=message.name)
    return message.content


def _batches(messages: Sequence[T]) -> Iterator[tuple[T, ...]]:
    """In parts that one request may have. A message that is larger than a whole request was refused before."""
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


def _sent(batch: Batch) -> dict[bytes, Passed | Notice]:
    """The messages by their ids."""
    sent: dict[bytes, Passed | Notice] = {each.payment: each for each in batch.payments}
    return sent | {each.notice: each for each in batch.notices}


def _checked(batch: Batch, answer: Answer, own: Card, card: Card) -> dict[bytes, bytes | NotHanded]:
    """What the answer says of each message. `Refused` if it promises something else than was asked."""
    sent, ends = _sent(batch), dict[bytes, bytes | NotHanded]()
    for refused in answer.not_taken:
        ends[refused.id] = NotHanded(refused.code, refused.sentence)
    for taken in answer.taken:
        message = sent.get(taken.id)
        if message is None or not _is_promised(taken, message, own, card):
            detail = f"the hub of bank {card.bank} promises something else than it was asked for"
            raise Refused(RejectReason.BAD_SIGNATURE, detail)
        ends[taken.id] = taken.root
    silence = NotHanded(AGAIN, f"the hub of bank {card.bank} says nothing of this message")
    return {id_: ends.get(id_, silence) for id_ in sent}


def _is_promised(taken: Taken, message: Passed | Notice, own: Card, card: Card) -> bool:
    """Whether the receiver's hub has signed that it keeps exactly this message."""
    root = ZERO
    if isinstance(message, Passed):
        root = message_root(taken.salt, content_hash(message.document))
    word = taken.word
    return (
        taken.root == root
        and word.signing_key == card.signing_key
        and is_genuine(word, own.chain, own.bank, card.bank, taken.id, root)
    )
