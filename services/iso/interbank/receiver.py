"""Takes messages that other banks' hubs hand over, and promises to keep them: the receiver's side of `sender`.

A promise is given only for what is on the disk. The same message again gets the same promise; another one for the same payment is refused, and
the first stays. Not here: what happens when the payment comes (`inbound_delivery`).
"""

import asyncio
from collections.abc import Callable, Sequence
from typing import Final

from aiohttp import web
from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey
from msgspec import structs
from sqlalchemy import Connection

from tallystick.network.iso20022.message_commitment import message_root
from tallystick.network.iso20022.messages import Message
from tallystick.network.wire.digest import ZERO
from tallystick.network.wire.errors import OperationalError, Refused, broken
from tallystick.network.wire.reason_codes import RejectReason
from tallystick.server.http.error_responses import problem
from tallystick.services.books.read_snapshot import Books
from tallystick.services.iso.interbank import bounds, store
from tallystick.services.iso.interbank.account_check import Directory, others
from tallystick.services.iso.interbank.descriptor_store import Cards, now_ms
from tallystick.services.iso.interbank.envelope import (
    ANSWER,
    ENVELOPE,
    Answer,
    Batch,
    Notice,
    NotTaken,
    Passed,
    Taken,
    opened,
    word_for,
)
from tallystick.services.iso.interbank.gateway_descriptor import Card
from tallystick.services.iso.interbank.local_identity import OwnHub
from tallystick.services.iso.interbank.message_validation import judge, judge_notice, refusal
from tallystick.services.iso.interbank.original_payments import originals_of
from tallystick.services.iso.interbank.store import Key, New, Row, Side, State
from tallystick.services.personal_data.vault import Vault

TOGETHER_MAX: Final = 4
"""Envelopes that are worked on at once; more wait for their turn."""
READ_TOGETHER_MAX: Final = 32
"""Envelopes that are read at once: whose they are is known only at their end."""
READ_S: Final = 15.0
"""For one envelope to come."""
TOO_LARGE: Final = f"an envelope has at most {bounds.ENVELOPE_BYTES_MAX} bytes"
FULL: Final = "too many messages of this bank wait for their payments"
ANOTHER: Final = "another message came for this payment before, and that one counts"

Judged = tuple[Passed | Notice, Message]
"""A message as it came, and as it reads."""


class Taking:
    """The receiving side of a hub. `handle` answers `POST` at `calling.PATH`."""

    def __init__(
        self,
        own: OwnHub,
        cards: Cards,
        books: Books,
        vault: Vault,
        directory: Directory,
        clock_ms: Callable[[], int] = now_ms,
    ) -> None:
        self._own = own
        self._cards = cards
        self._books = books
        self._vault = vault
        self._directory = directory
        self._clock_ms = clock_ms
        self._exponents = {each.code: each.exponent for each in books.genesis.assets}
        self._reading = asyncio.Semaphore(READ_TOGETHER_MAX)
        self._turns = asyncio.Semaphore(TOGETHER_MAX)

    async def handle(self, request: web.Request) -> web.Response:
        """The HTTP side of `take`."""
        try:
            if (request.content_length or 0) > bounds.ENVELOPE_BYTES_MAX:
                raise Refused(RejectReason.OVERSIZED, TOO_LARGE)
            async with self._reading, asyncio.timeout(READ_S):
                body = await _body(request)
            async with self._turns:
                answer = await self.take(body)
        except TimeoutError:
            return problem(
                RejectReason.NOT_READY, f"the envelope did not come within {READ_S:.0f} seconds"
            )
        except Refused as refused:
            return problem(refused.reason, refused.detail)
        except OperationalError as error:
            return problem(RejectReason.NOT_READY, str(error))
        return web.Response(body=answer, content_type="application/octet-stream")

    async def take(self, body: bytes) -> bytes:
        """The answer to an envelope, once everything in it that was taken is on the disk. `Refused` for one that is not for us, not sealed by the
        hub that it names, or from a bank's earlier card."""
        envelope = await asyncio.to_thread(ENVELOPE.decode, body)
        own = self._own.card
        if envelope.to != own.bank:
            raise Refused(
                RejectReason.BAD_FIELD,
                f"the envelope is for bank {envelope.to}, and this is the hub of bank {own.bank}",
            )
        await self._cards.meet(envelope.card)
        batch = await asyncio.to_thread(opened, envelope, self._own.opening)
        sound, wrong = await asyncio.to_thread(self._judged, batch)
        sender = envelope.card
        paying = [(each, its) for each, its in sound if isinstance(each, Passed)]
        wrong |= await self._books.ask(others, sender.bank, own.bank, paying, self._directory)
        notices = [each for each, _ in sound if isinstance(each, Notice)]
        wrong |= await self._books.database.read(_early, sender.bank, notices)
        if await self._books.database.read(store.is_full, sender.bank):
            wrong = {_id(each): refusal(_id(each), "", FULL) for each, _ in sound} | wrong
        promised, twice = await self._keep(
            sender, own, [(each, its) for each, its in sound if _id(each) not in wrong]
        )
        wrong |= twice
        newer = own if envelope.sealing_key != own.sealing_key else None
        return ANSWER.encode(Answer(1, tuple(promised), tuple(wrong.values()), newer))

    def _judged(self, batch: Batch) -> tuple[list[Judged], dict[bytes, NotTaken]]:
        """What is sound in itself, and why the rest is not."""
        sound: list[Judged] = []
        wrong = {}
        now_ms = self._clock_ms()
        messages: tuple[Passed | Notice, ...] = (*batch.payments, *batch.notices)
        for each in messages:
            if isinstance(each, Passed):
                message, fault = judge(each, self._exponents, now_ms)
            else:
                message, fault = judge_notice(each)
            if fault is not None:
                wrong[_id(each)] = fault
            elif message is not None:
                sound.append((each, message))
        return sound, wrong

    async def _keep(
        self, sender: Card, own: Card, sound: Sequence[Judged]
    ) -> tuple[list[Taken], dict[bytes, NotTaken]]:
        """Keep messages for good, and promise it. A message that is there already keeps its first promise, and is told apart from another one
        under the same id."""
        if not sound:
            return [], {}
        now_ms, signing = self._clock_ms(), self._own.signing
        new = [_new(sender, own, each, message, now_ms, signing) for each, message in sound]
        originals = await originals_of(self._books.database, (each.content for each in new))
        rows = await asyncio.to_thread(store.rows_for, self._vault, new, originals)
        there = await self._books.database.keep(_keep, rows)
        earlier = [there[row.key] for row in rows if there[row.key].sealed != row.sealed]
        kept = await asyncio.to_thread(self._opened, earlier)
        promised: list[Taken] = []
        wrong: dict[bytes, NotTaken] = {}
        for each in new:
            id_, row, message = each.key.id, there[each.key], kept.get(each.key, each.message)
            if message is None or not _says_the_same(message, each.message):
                wrong[id_] = refusal(id_, "AM05", ANOTHER)
                continue
            word = row.word
            if word.signing_key != own.signing_key:  # the same promise, by the key of today's card
                word = word_for(sender, own, id_, row.root, word.taken_ms, signing)
            promised.append(Taken(id_, row.root, _salt(message), word))  # type: ignore[arg-type]
        return promised, wrong

    def _opened(self, rows: Sequence[Row]) -> dict[Key, Passed | Notice | None]:
        """What was kept before; None where somebody whom it concerns has been erased since."""
        return dict(zip((row.key for row in rows), store.unsealed(self._vault, rows), strict=True))


def _keep(connection: Connection, rows: Sequence[Row]) -> dict[Key, Row]:
    """Add what is new, and return what is there then. What was there waits as long as the new ones would: its payment may be ordered once more."""
    store.keep(connection, rows)
    there = store.found(connection, [row.key for row in rows])
    store.extend(connection, [row for row in rows if there[row.key].sealed != row.sealed])
    return there


def _early(connection: Connection, sender: int, notices: Sequence[Notice]) -> dict[bytes, NotTaken]:
    """Refuse notices about payments that did not pass between the two banks, or not yet.

    A recall is about a payment from the sender, and its response (camt.029) about one to it.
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
                each.notice, "NOOR", "no such payment came with a message of this bank"
            )
        elif row.state is not State.ENDED:
            wrong[bytes(each.notice)] = refusal(
                each.notice, "", "the payment that it is about has not settled yet"
            )
    return wrong


def _new(
    sender: Card,
    own: Card,
    message: Passed | Notice,
    read: Message,
    now_ms: int,
    signing: Ed25519PrivateKey,
) -> New:
    """The row of a message that was never seen before."""
    id_, root, until_ms = _id(message), ZERO, now_ms
    if isinstance(message, Passed):
        root, until_ms = message_root(message.salt, read.content_hash), message.until_ms
    if read.content is None:
        broken("a message with faults was judged sound", name=read.name)
    word = word_for(sender, own, id_, root, now_ms, signing)
    key = Key(Side.GOT, sender.bank, id_)
    return New(key, root, read.content, message, word, until_ms, State.WAITS)


def _says_the_same(one: Passed | Notice, other: Passed | Notice) -> bool:
    """Whether two messages under one id differ in nothing but their salts and how long their payments may take."""
    if isinstance(one, Passed) and isinstance(other, Passed):
        other = structs.replace(other, salt=one.salt, until_ms=one.until_ms, head=one.head)
    return one == other


def _id(message: Passed | Notice) -> bytes:
    return message.payment if isinstance(message, Passed) else message.notice


def _salt(message: Passed | Notice) -> bytes:
    return message.salt if isinstance(message, Passed) else ZERO


async def _body(request: web.Request) -> bytes:
    """The whole envelope. `Refused` as soon as it is too large."""
    parts, size = [], 0
    async for part in request.content.iter_chunked(256 * 1024):
        size += len(part)
        if size > bounds.ENVELOPE_BYTES_MAX:
            raise Refused(RejectReason.OVERSIZED, TOO_LARGE)
        parts.append(part)
    return b"".join(parts)
