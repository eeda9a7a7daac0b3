"""Stores interbank messages in the bank's store, encrypted under their data subjects' keys.

Database functions take a connection as their first argument. Sent and received messages use the
same row format, so both banks build proofs in the same way.
"""

from collections.abc import Iterator, Sequence
from enum import IntEnum
from typing import Any, Final, NamedTuple

from msgspec import msgpack
from sqlalchemy import Connection, delete, insert, select, update
from sqlalchemy import Row as SqlRow

from tallystick.network.iso20022.messages import Message
from tallystick.network.iso20022.values import Content
from tallystick.network.wire.codec import Codec
from tallystick.network.wire.digest import ZERO
from tallystick.services.iso.data_subjects import Originals, data_subjects_of
from tallystick.services.iso.interbank import bounds
from tallystick.services.iso.interbank.envelope import (
    AnnouncedPayment,
    MessageAcknowledgement,
    Notice,
)
from tallystick.services.iso.interbank.tables import PASSED
from tallystick.services.iso.search_tokens import NO_TOKENS, SearchTokens, search_tokens
from tallystick.services.iso.stored_messages import content_from
from tallystick.services.personal_data.tables import link, unlink
from tallystick.services.personal_data.vault import PersonId, Vault

PURPOSE: Final = "passed message"
KIND: Final = "passed"
"""The record kind of the links between these messages and their data subjects."""
PERSON_BYTES: Final = 16
TOGETHER_MAX: Final = 500
"""Maximum number of keys in one SQL condition."""

_PASSED: Final = Codec(AnnouncedPayment, bounds.ENVELOPE_BYTES_MAX)
_NOTICE: Final = Codec(Notice, bounds.ENVELOPE_BYTES_MAX)
_WORD: Final = Codec(MessageAcknowledgement, 256)
_KEPT: Final = msgpack.Decoder(tuple[bytes, bytes])
"""Decodes a row's plaintext: the message in wire format and, for a received payment, its packed
content, which avoids parsing the XML again.
"""


class Side(IntEnum):
    """The direction of an interbank message: sent (`GIVEN`) or received (`GOT`)."""

    GIVEN = 0
    GOT = 1


class State(IntEnum):
    """The delivery state of an interbank message. The values are stored and must not change."""

    WAITS = 0
    """Its payment has not settled yet."""
    READY = 1
    """Its file is staged and about to be published."""
    ENDED = 2
    """It was sent, or it was received and delivered to the bank's payment hub."""
    DISPUTED = 3
    """A settled payment carries its commitment but does not match it. The right one may still
    settle.
    """


class Key(NamedTuple):
    """Identifies an interbank message by direction, other bank and id."""

    side: Side
    bank: int
    """The other bank's participant id."""
    id: bytes
    """The 32-byte id of the payment or notice."""

    @property
    def raw(self) -> bytes:
        """The 37-byte primary key, which sorts the messages of one bank together."""
        return bytes([self.side]) + self.bank.to_bytes(4, "big") + self.id


def key_from(raw: bytes) -> Key:
    """Decode a row's primary key."""
    return Key(Side(raw[0]), int.from_bytes(raw[1:5], "big"), raw[5:])


class Row(NamedTuple):
    """A stored, encrypted interbank message."""

    key: Key
    root: bytes
    people: tuple[PersonId, ...]
    sealed: bytes
    word: MessageAcknowledgement
    until_ms: int | None
    state: State
    tokens: SearchTokens = SearchTokens()
    """Set only in a row that is about to be inserted."""


class New(NamedTuple):
    """An interbank message that has yet to be encrypted and stored."""

    key: Key
    root: bytes
    content: Content
    """The parsed message, from which its data subjects are determined."""
    message: AnnouncedPayment | Notice
    word: MessageAcknowledgement
    until_ms: int | None
    state: State


def rows_for(vault: Vault, new: Sequence[New], originals: Originals) -> list[Row]:
    """Encrypt messages into rows. This reads and writes keys, so call it outside the
    transaction.
    """
    people = data_subjects_of(
        vault, [(each.content, each.message.document) for each in new], originals
    )
    sealed = vault.seal_many(
        (those, _packed(each), PURPOSE) for those, each in zip(people, new, strict=True)
    )
    return [
        Row(
            each.key,
            each.root,
            those,
            data,
            each.word,
            each.until_ms,
            each.state,
            _search_tokens(vault, each),
        )
        for each, those, data in zip(new, people, sealed, strict=True)
    ]


def _search_tokens(vault: Vault, new: New) -> SearchTokens:
    """Return the tokens of a received payment. A sent one is found by its original instruction."""
    payment = new.message
    if new.key.side is Side.GIVEN or isinstance(payment, Notice):
        return NO_TOKENS
    return search_tokens(vault, Message(payment.name, 0, None, new.content, payment.document))


def keep(connection: Connection, rows: Sequence[Row]) -> None:
    """Insert rows, leaving existing ones unchanged."""
    there = found(connection, [row.key for row in rows])
    new = [row for row in rows if row.key not in there]
    if not new:
        return
    values = [
        {
            "key": row.key.raw,
            "root": row.root,
            "people": b"".join(row.people),
            "sealed": row.sealed,
            "word": _WORD.encode(row.word),
            "until_ms": row.until_ms,
            "state": int(row.state),
            **row.tokens._asdict(),
        }
        for row in new
    ]
    connection.execute(insert(PASSED), values)
    link(connection, KIND, [(person, row.key.raw) for row in new for person in row.people])


def renew(connection: Connection, rows: Sequence[Row]) -> None:
    """Insert interbank messages, replacing any stored copy that has a different hash commitment.

    The commitment changes if the other bank deleted the message and then received it again.
    """
    there = found(connection, [row.key for row in rows])
    old = [row.key.raw for row in rows if row.key in there and there[row.key].root != row.root]
    delete_rows(connection, old)
    keep(connection, rows)


def found(connection: Connection, keys: Sequence[Key]) -> dict[Key, Row]:
    """Return the existing rows for these keys."""
    rows = {}
    for some in _key_chunks(keys):
        for each in connection.execute(select(PASSED).where(PASSED.c.key.in_(some))):
            row = row_of(each)
            rows[row.key] = row
    return rows


def existing_keys(connection: Connection, keys: Sequence[Key]) -> set[Key]:
    """Return those of these keys that have a row."""
    return {
        key_from(raw)
        for chunk in _key_chunks(keys)
        for raw in connection.scalars(select(PASSED.c.key).where(PASSED.c.key.in_(chunk)))
    }


def row_of(row: SqlRow[Any]) -> Row:
    """Convert a database row to a `Row`."""
    people = row.people
    ids = [people[at : at + PERSON_BYTES] for at in range(0, len(people), PERSON_BYTES)]
    return Row(
        key_from(row.key),
        row.root,
        tuple(map(PersonId, ids)),
        row.sealed,
        _WORD.decode_own(row.word),
        row.until_ms,
        State(row.state),
    )


def unsealed(vault: Vault, rows: Sequence[Row]) -> list[AnnouncedPayment | Notice | None]:
    """Decrypt the messages of these rows, giving None where a data subject has been erased."""
    return [None if each is None else each[0] for each in _opened(vault, rows)]


def payments_in(vault: Vault, rows: Sequence[Row]) -> list[tuple[AnnouncedPayment, Message] | None]:
    """Decrypt rows into (payment, parsed message) pairs, giving None for notices and erased
    messages.
    """
    found: list[tuple[AnnouncedPayment, Message] | None] = []
    for each in _opened(vault, rows):
        passed, packed = each or (None, b"")
        if isinstance(passed, AnnouncedPayment):
            content = content_from(passed.name, packed, passed.document)
            found.append((passed, Message(passed.name, 0, None, content, passed.document)))
        else:
            found.append(None)
    return found


def _opened(
    vault: Vault, rows: Sequence[Row]
) -> Iterator[tuple[AnnouncedPayment | Notice, bytes] | None]:
    opened = vault.open_many((row.people, row.sealed, PURPOSE) for row in rows)
    for row, data in zip(rows, opened, strict=True):
        if data is None:
            yield None
            continue
        message, packed = _KEPT.decode(data)
        yield (_NOTICE if row.root == ZERO else _PASSED).decode_own(message), packed


def extend(connection: Connection, rows: Sequence[Row]) -> None:
    """Extend the settlement deadline of each stored message if the given copy has a later one."""
    for row in rows:
        sooner = PASSED.c.key == row.key.raw, PASSED.c.until_ms < row.until_ms
        connection.execute(update(PASSED).where(*sooner).values(until_ms=row.until_ms))


def prolong(connection: Connection, keys: Sequence[Key], until_ms: int) -> None:
    """Move the deadlines of these messages to `until_ms`, unless they are later or have ended."""
    for some in _key_chunks(keys):
        sooner = PASSED.c.key.in_(some), PASSED.c.until_ms < until_ms
        connection.execute(update(PASSED).where(*sooner).values(until_ms=until_ms))


def ready(connection: Connection, keys: Sequence[Key]) -> None:
    """Record that these messages have been written to the staging folder and are ready for
    delivery.
    """
    _set(connection, keys, state=int(State.READY))


def end(connection: Connection, keys: Sequence[Key]) -> None:
    """Record that these messages have been delivered to the bank's payment hub."""
    _set(connection, keys, state=int(State.ENDED), until_ms=None)


def dispute(connection: Connection, keys: Sequence[Key]) -> None:
    """Mark these messages as disputed: the payment that settled differs from the one that the
    message describes.
    """
    _set(connection, keys, state=int(State.DISPUTED))


def _set(connection: Connection, keys: Sequence[Key], **values: int | None) -> None:
    for some in _key_chunks(keys):
        connection.execute(update(PASSED).where(PASSED.c.key.in_(some)).values(**values))


def is_full(connection: Connection, bank: int) -> bool:
    """Return whether more than `bounds.WAITING_MAX` messages from a bank await their payments."""
    first, last = Key(Side.GOT, bank, b"").raw, Key(Side.GOT, bank, b"\xff" * 33).raw
    waiting = select(PASSED.c.key).where(
        PASSED.c.until_ms.is_not(None), PASSED.c.key.between(first, last)
    )
    beyond = waiting.order_by(PASSED.c.key).offset(bounds.WAITING_MAX).limit(1)
    return connection.execute(beyond).first() is not None


def forget(connection: Connection, before_ms: int) -> int:
    """Delete up to `TOGETHER_MAX` messages whose payments expired unsettled, and return the count.

    Only deadlines before `before_ms` count. Disputed messages are kept as evidence.
    """
    late = PASSED.c.until_ms < before_ms, PASSED.c.state == int(State.WAITS)
    keys = list(connection.scalars(select(PASSED.c.key).where(*late).limit(TOGETHER_MAX)))
    delete_rows(connection, keys)
    return len(keys)


def delete_rows(connection: Connection, keys: Sequence[bytes]) -> None:
    """Delete the rows with these primary keys, and their links to data subjects."""
    for at in range(0, len(keys), TOGETHER_MAX):
        some = keys[at : at + TOGETHER_MAX]
        connection.execute(delete(PASSED).where(PASSED.c.key.in_(some)))
    unlink(connection, KIND, keys)


def _packed(new: New) -> bytes:
    """Serialize an interbank message for encryption.

    The parsed content of an outgoing payment is omitted, because it is stored with the original
    instruction.
    """
    if isinstance(new.message, Notice):
        return msgpack.encode((_NOTICE.encode(new.message), b""))
    value = msgpack.encode(new.content) if new.key.side is Side.GOT else b""
    return msgpack.encode((_PASSED.encode(new.message), value))


def _key_chunks(keys: Sequence[Key]) -> Iterator[list[bytes]]:
    """Split primary keys into chunks that fit in one SQL condition."""
    for at in range(0, len(keys), TOGETHER_MAX):
        yield [key.raw for key in keys[at : at + TOGETHER_MAX]]
