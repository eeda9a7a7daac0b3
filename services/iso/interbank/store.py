"""Messages that this hub shares with others', in the bank's own store: sealed under the keys of the people whom each concerns.

Functions take a connection first. A message that was given away and one that was got are rows of one kind, so either bank proves what it has in
the same way.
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
from tallystick.services.iso.data_subjects import Originals, people_in
from tallystick.services.iso.interbank import bounds
from tallystick.services.iso.interbank.envelope import Notice, Passed, Word
from tallystick.services.iso.interbank.tables import PASSED
from tallystick.services.iso.stored_messages import content_from
from tallystick.services.personal_data.tables import link, unlink
from tallystick.services.personal_data.vault import PersonId, Vault

PURPOSE: Final = "passed message"
KIND: Final = "passed"
"""Of the links that say whom a message concerns."""
PERSON_BYTES: Final = 16
TOGETHER_MAX: Final = 500
"""Rows in one condition."""

_PASSED: Final = Codec(Passed, bounds.ENVELOPE_BYTES_MAX)
_NOTICE: Final = Codec(Notice, bounds.ENVELOPE_BYTES_MAX)
_WORD: Final = Codec(Word, 256)
_KEPT: Final = msgpack.Decoder(tuple[bytes, bytes])
"""What is sealed: the message as it travels, and the packed value of a payment that we got, so that its XML is parsed once only."""


class Side(IntEnum):
    """Who gave the message to whom."""

    GIVEN = 0
    GOT = 1


class State(IntEnum):
    """How far a message is. Numbers are for ever."""

    WAITS = 0
    """Its payment has not settled yet."""
    READY = 1
    """Its file is written and will appear in the folder now."""
    ENDED = 2
    """Given away; or got, and the bank's own system has it."""
    DISPUTED = 3
    """A settled payment names it, and is another one than it says. Its own may still come."""


class Key(NamedTuple):
    """Which message."""

    side: Side
    bank: int
    """The other one."""
    id: bytes
    """32 bytes: the payment's id, or that of a notice."""

    @property
    def raw(self) -> bytes:
        """The primary key: 37 bytes, so that all messages of one bank stand together."""
        return bytes([self.side]) + self.bank.to_bytes(4, "big") + self.id


def key_from(raw: bytes) -> Key:
    """The key of a row."""
    return Key(Side(raw[0]), int.from_bytes(raw[1:5], "big"), raw[5:])


class Row(NamedTuple):
    """A message as it is kept."""

    key: Key
    root: bytes
    people: tuple[PersonId, ...]
    sealed: bytes
    word: Word
    until_ms: int | None
    state: State


class New(NamedTuple):
    """A message to keep."""

    key: Key
    root: bytes
    content: Content
    """What the message says: it tells whom it concerns."""
    message: Passed | Notice
    word: Word
    until_ms: int | None
    state: State


def rows_for(vault: Vault, new: Sequence[New], originals: Originals) -> list[Row]:
    """Seal messages. It reads and writes keys, so it runs before the transaction that keeps the rows."""
    people = people_in(vault, [(each.content, each.message.document) for each in new], originals)
    sealed = vault.seal_many(
        (those, _packed(each), PURPOSE) for those, each in zip(people, new, strict=True)
    )
    return [
        Row(each.key, each.root, those, data, each.word, each.until_ms, each.state)
        for each, those, data in zip(new, people, sealed, strict=True)
    ]


def keep(connection: Connection, rows: Sequence[Row]) -> None:
    """Add rows. Those that are there already stay as they are."""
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
        }
        for row in new
    ]
    connection.execute(insert(PASSED), values)
    link(connection, KIND, [(person, row.key.raw) for row in new for person in row.people])


def renew(connection: Connection, rows: Sequence[Row]) -> None:
    """Add rows, in the place of those that name another root: the other bank had forgotten the message, and has it again."""
    there = found(connection, [row.key for row in rows])
    old = [row.key.raw for row in rows if row.key in there and there[row.key].root != row.root]
    delete_rows(connection, old)
    keep(connection, rows)


def found(connection: Connection, keys: Sequence[Key]) -> dict[Key, Row]:
    """The rows of these keys, as far as there are any."""
    rows = {}
    for some in _together(keys):
        for each in connection.execute(select(PASSED).where(PASSED.c.key.in_(some))):
            row = row_of(each)
            rows[row.key] = row
    return rows


def row_of(row: SqlRow[Any]) -> Row:
    """A row of the table as a value."""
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


def unsealed(vault: Vault, rows: Sequence[Row]) -> list[Passed | Notice | None]:
    """The messages of these rows; None where somebody whom it concerns has been erased."""
    return [None if each is None else each[0] for each in _opened(vault, rows)]


def payments_in(vault: Vault, rows: Sequence[Row]) -> list[tuple[Passed, Message] | None]:
    """Return the payments of these rows, each with what its message says. None for a notice, and where somebody has been erased."""
    found: list[tuple[Passed, Message] | None] = []
    for each in _opened(vault, rows):
        passed, packed = each or (None, b"")
        if isinstance(passed, Passed):
            content = content_from(passed.name, packed, passed.document)
            found.append((passed, Message(passed.name, 0, None, content, passed.document)))
        else:
            found.append(None)
    return found


def _opened(vault: Vault, rows: Sequence[Row]) -> Iterator[tuple[Passed | Notice, bytes] | None]:
    opened = vault.open_many((row.people, row.sealed, PURPOSE) for row in rows)
    for row, data in zip(rows, opened, strict=True):
        if data is None:
            yield None
            continue
        message, packed = _KEPT.decode(data)
        yield (_NOTICE if row.root == ZERO else _PASSED).decode_own(message), packed


def extend(connection: Connection, rows: Sequence[Row]) -> None:
    """Messages that are there already wait at least as long as these rows say."""
    for row in rows:
        sooner = PASSED.c.key == row.key.raw, PASSED.c.until_ms < row.until_ms
        connection.execute(update(PASSED).where(*sooner).values(until_ms=row.until_ms))


def ready(connection: Connection, keys: Sequence[Key]) -> None:
    """The files of these messages are written."""
    _set(connection, keys, state=int(State.READY))


def end(connection: Connection, keys: Sequence[Key]) -> None:
    """The bank's own system has these messages."""
    _set(connection, keys, state=int(State.ENDED), until_ms=None)


def dispute(connection: Connection, keys: Sequence[Key]) -> None:
    """Payments that name these messages are not what they say."""
    _set(connection, keys, state=int(State.DISPUTED))


def _set(connection: Connection, keys: Sequence[Key], **values: int | None) -> None:
    for some in _together(keys):
        connection.execute(update(PASSED).where(PASSED.c.key.in_(some)).values(**values))


def is_full(connection: Connection, bank: int) -> bool:
    """Whether more than `bounds.WAITING_MAX` messages of a bank wait for their payments."""
    first, last = Key(Side.GOT, bank, b"").raw, Key(Side.GOT, bank, b"\xff" * 33).raw
    waiting = select(PASSED.c.key).where(
        PASSED.c.until_ms.is_not(None), PASSED.c.key.between(first, last)
    )
    beyond = waiting.order_by(PASSED.c.key).offset(bounds.WAITING_MAX).limit(1)
    return connection.execute(beyond).first() is not None


def forget(connection: Connection, before_ms: int) -> int:
    """Delete messages whose payments had to settle before this time and have not, at most `TOGETHER_MAX`. Their number. What is disputed stays, as
    evidence."""
    late = PASSED.c.until_ms < before_ms, PASSED.c.state == int(State.WAITS)
    keys = list(connection.scalars(select(PASSED.c.key).where(*late).limit(TOGETHER_MAX)))
    delete_rows(connection, keys)
    return len(keys)


def delete_rows(connection: Connection, keys: Sequence[bytes]) -> None:
    """Delete the rows of these primary keys, and the links to them."""
    for at in range(0, len(keys), TOGETHER_MAX):
        some = keys[at : at + TOGETHER_MAX]
        connection.execute(delete(PASSED).where(PASSED.c.key.in_(some)))
    unlink(connection, KIND, keys)


def _packed(new: New) -> bytes:
    """Return what is sealed. The value of a payment that we gave away lies with the message that ordered it."""
    if isinstance(new.message, Notice):
        return msgpack.encode((_NOTICE.encode(new.message), b""))
    value = msgpack.encode(new.content) if new.key.side is Side.GOT else b""
    return msgpack.encode((_PASSED.encode(new.message), value))


def _together(keys: Sequence[Key]) -> Iterator[list[bytes]]:
    """Primary keys in parts that one condition may have."""
    for at in range(0, len(keys), TOGETHER_MAX):
        yield [key.raw for key in keys[at : at + TOGETHER_MAX]]
