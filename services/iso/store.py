"""Database operations on the gateway's messages and responses, from intake to publication.

Functions take a connection as their first argument. Recovery depends on the last step before a
crash:

- After `add`, the messages are CHECKED and `drop_unreleased` deletes them. Their file is still in
  its folder, or its sender has had no response.
- After `release`, they are RELEASED and are paid. The file is read again, and each message still
  gets only one response.
- After `sign`, they are SIGNED, and the stored bytes are submitted again.
- After staging the responses, they are still SIGNED. The outcomes are looked up again, and the same
  files are written again.
- After `end`, they are ENDED, and the responses that are marked `staged` are published.
"""

from collections import defaultdict
from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass
from heapq import nsmallest
from itertools import islice
from typing import Any, Final, TypeVar

from sqlalchemy import ColumnElement, Connection, bindparam, delete, func, insert, select, update
from sqlalchemy import Row as SqlRow

from tallystick.services.iso.stored_messages import New, people_of
from tallystick.services.iso.tables import ANSWERS, MESSAGES, State
from tallystick.services.personal_data.tables import link, relink, unlink
from tallystick.services.personal_data.vault import PersonId

T = TypeVar("T")

KIND: Final = "iso"
"""The record kind of the links between these messages and their data subjects."""
INTERIM: Final = ("PDNG", "PDCR")
"""The statuses of interim responses, which are followed by a final one."""
TOGETHER_MAX: Final = 500
"""Maximum number of keys in one SQL condition."""


@dataclass(frozen=True, slots=True)
class Row:
    """A stored, encrypted message and its processing state."""

    number: int
    key: bytes
    name: str
    state: State
    people: bytes
    sealed: bytes
    signed: bytes | None
    came_ms: int


@dataclass(frozen=True, slots=True)
class Answer:
    """An encrypted response to a message, ready to be stored."""

    id: str
    """The response's message id, which is also its file name."""
    message: int
    status: str
    sealed: bytes
    made_ms: int


@dataclass(frozen=True, slots=True)
class SealedAnswer:
    """A stored response, with the data subjects whose keys encrypt it."""

    id: str
    message: int
    status: str
    people: tuple[PersonId, ...]
    sealed: bytes


def found(connection: Connection, keys: Iterable[bytes]) -> dict[bytes, Row]:
    """Return the stored messages that have these keys."""
    rows: dict[bytes, Row] = {}
    for some in _chunks(keys):
        for row in connection.execute(select(*_COLUMNS).where(MESSAGES.c.key.in_(some))):
            rows[row.key] = _row(row)
    return rows


def add(connection: Connection, file: int, new: Sequence[New], now_ms: int) -> None:
    """Insert messages, in state CHECKED, from a file that is still being read."""
    rows = [
        {
            "key": each.key,
            "file": file,
            "name": each.name,
            "state": State.CHECKED,
            "people": b"".join(each.people),
            "sealed": each.sealed,
            "came_ms": now_ms,
            **each.tokens._asdict(),
        }
        for each in new
    ]
    if rows:
        connection.execute(insert(MESSAGES), rows)
        link(connection, KIND, ((person, each.key) for each in new for person in each.people))


def release(connection: Connection, file: int, now_ms: int) -> int:
    """Queue the messages of a fully validated file for processing, and return their count."""
    of_file = update(MESSAGES).where(*_checked(file))
    return connection.execute(of_file.values(state=State.RELEASED, due_ms=now_ms)).rowcount


def drop(connection: Connection, file: int) -> None:
    """Delete the unreleased messages of a rejected file."""
    _drop(connection, MESSAGES.c.file == file)


def drop_unreleased(connection: Connection) -> None:
    """Delete the messages of all files that a previous process did not finish reading."""
    _drop(connection)


def forget(connection: Connection, keys: Sequence[bytes]) -> None:
    """Delete messages and their responses, for example because a data subject is being erased."""
    for some in _chunks(keys):
        of_them = select(MESSAGES.c.number).where(MESSAGES.c.key.in_(some))
        connection.execute(delete(ANSWERS).where(ANSWERS.c.message.in_(of_them)))
        connection.execute(delete(MESSAGES).where(MESSAGES.c.key.in_(some)))
    unlink(connection, KIND, keys)


def due(connection: Connection, now_ms: int, count: int, busy: Iterable[int] = ()) -> list[Row]:
    """Return the oldest messages that are due for processing, skipping those already in progress.

    `count` limits the result, and `busy` lists the numbers of the messages to skip.
    """
    wanted = select(*_COLUMNS).where(
        MESSAGES.c.due_ms <= now_ms, MESSAGES.c.number.not_in(list(busy))
    )
    rows = connection.execute(wanted.order_by(MESSAGES.c.due_ms, MESSAGES.c.number).limit(count))
    return [_row(row) for row in rows]


def sign(connection: Connection, signed: Mapping[int, bytes]) -> set[int]:
    """Store the signed bytes of payments. This must happen before they are submitted.

    Returns the numbers of the messages that have been completed or erased in the meantime, which
    must not be submitted.
    """
    waiting = _in_state(connection, list(signed), State.RELEASED)
    rows = [{"of": number, "bytes": signed[number]} for number in waiting]
    if rows:
        values = {"signed": bindparam("bytes"), "state": State.SIGNED}
        connection.execute(_BY_NUMBER.values(**values), rows)
    return signed.keys() - waiting


def unsign(connection: Connection, number: int, signed: bytes, now_ms: int) -> None:
    """Discard a payment's signed transaction once it provably cannot settle, so that the payment is
    signed again.

    Does nothing if the payment has a different signed transaction by now or is complete.
    """
    still = MESSAGES.c.state == State.SIGNED, MESSAGES.c.signed == signed
    again = update(MESSAGES).where(MESSAGES.c.number == number, *still)
    connection.execute(again.values(signed=None, state=State.RELEASED, due_ms=now_ms))


def change_key(connection: Connection, row: Row, key: bytes) -> Row | None:
    """Move an unanswered message to another key, unless that key is taken. Return the message that
    then has the key.

    Its signed transaction is discarded, so the ledger must have rejected the old id.
    """
    if not found(connection, [key]):
        is_open = MESSAGES.c.key == row.key, MESSAGES.c.state != State.ENDED
        move = update(MESSAGES).where(MESSAGES.c.number == row.number, *is_open)
        if connection.execute(move.values(key=key, signed=None, state=State.RELEASED)).rowcount:
            people = select(MESSAGES.c.people).where(MESSAGES.c.key == key)
            unlink(connection, KIND, [row.key])
            relink(connection, KIND, key, people_of(connection.scalars(people).one()))
    return found(connection, [key]).get(key)


def postpone(connection: Connection, numbers: Sequence[int], due_ms: int) -> None:
    """Schedule these messages for processing at `due_ms`, unless they are complete."""
    for some in _chunks(numbers):
        open_ = MESSAGES.c.number.in_(some), MESSAGES.c.state != State.ENDED
        connection.execute(update(MESSAGES).where(*open_).values(due_ms=due_ms))


def end(connection: Connection, answers: Sequence[Answer]) -> list[Answer]:
    """Store final responses and mark their messages as complete. Return the responses that were
    newly stored.

    The response files must already be in the staging folder. A message that is already complete
    gets no second response.
    """
    numbers = list({each.message for each in answers})
    open_ = _in_state(connection, numbers, State.RELEASED, State.SIGNED)
    new = [each for each in answers if each.message in open_]
    if new:
        connection.execute(insert(ANSWERS), [_answer_row(each) for each in new])
        finish(connection, list(open_))
    return new


def finish(connection: Connection, numbers: Sequence[int]) -> None:
    """Mark these messages as complete."""
    if numbers:
        ended = _BY_NUMBER.values(state=State.ENDED, due_ms=None)
        connection.execute(ended, [{"of": number} for number in numbers])


def add_interim_responses(
    connection: Connection, answers: Sequence[Answer], supersede: bool = False
) -> list[Answer]:
    """Store interim responses for messages that have no response yet, and return those stored.

    With `supersede`, a response that is not stored yet replaces its message's earlier one.
    """
    numbers = list({each.message for each in answers})
    wanted = _in_state(connection, numbers, State.RELEASED, State.SIGNED)
    if not supersede:
        wanted -= answers_to(connection, numbers).keys()
    # An id can also belong to a message that has since moved to another key (`change_key`).
    stored_ids: set[str] = set()
    for ids in _chunks(answer.id for answer in answers):
        stored_ids.update(connection.scalars(select(ANSWERS.c.id).where(ANSWERS.c.id.in_(ids))))
    new = [answer for answer in answers if answer.message in wanted and answer.id not in stored_ids]
    for superseded in _chunks(answer.message for answer in new if supersede):
        connection.execute(delete(ANSWERS).where(ANSWERS.c.message.in_(superseded)))
    if new:
        connection.execute(insert(ANSWERS), [_answer_row(each) for each in new])
    return new


def staged(connection: Connection) -> list[tuple[str, int, str]]:
    """Return (id, message number, status) for each response that may not be published yet."""
    wanted = select(ANSWERS.c.id, ANSWERS.c.message, ANSWERS.c.status).where(ANSWERS.c.staged == 1)
    return [(id_, message, status) for id_, message, status in connection.execute(wanted)]


def published(connection: Connection, ids: Sequence[str]) -> None:
    """Record that the files of these responses have been published."""
    for some in _chunks(ids):
        connection.execute(update(ANSWERS).where(ANSWERS.c.id.in_(some)).values(staged=0))


def answers_to(connection: Connection, numbers: Sequence[int]) -> dict[int, list[SealedAnswer]]:
    """Return each message's final responses, or its interim ones if there is no final one."""
    found: dict[int, list[SealedAnswer]] = defaultdict(list)
    for some in _chunks(numbers):
        wanted = (
            select(
                ANSWERS.c.id,
                ANSWERS.c.message,
                ANSWERS.c.status,
                MESSAGES.c.people,
                ANSWERS.c.sealed,
            )
            .join(MESSAGES, MESSAGES.c.number == ANSWERS.c.message)
            .where(ANSWERS.c.message.in_(some))
            .order_by(ANSWERS.c.made_ms, ANSWERS.c.id)
        )
        for row in connection.execute(wanted):
            found[row.message].append(
                SealedAnswer(row.id, row.message, row.status, people_of(row.people), row.sealed)
            )
    return {
        number: [each for each in some if each.status not in INTERIM] or some
        for number, some in found.items()
    }


def numbers_of(connection: Connection, file: int) -> list[int]:
    """Return, in order, the row numbers of the messages from a file that has not been queued for
    processing yet.
    """
    of_file = select(MESSAGES.c.number).where(*_checked(file))
    return list(connection.scalars(of_file.order_by(MESSAGES.c.number)))


def open_among(connection: Connection, numbers: Sequence[int]) -> list[Row]:
    """Return those of these messages that have no final response yet."""
    rows: list[Row] = []
    for some in _chunks(numbers):
        wanted = select(*_COLUMNS).where(
            MESSAGES.c.number.in_(some), MESSAGES.c.state != State.ENDED
        )
        rows += [_row(row) for row in connection.execute(wanted)]
    return rows


def open_keys(connection: Connection, names: Iterable[str]) -> list[bytes]:
    """Return the keys of the messages of these types that have no final response yet."""
    is_open = MESSAGES.c.due_ms.is_not(None), MESSAGES.c.name.in_(list(names))
    return list(connection.scalars(select(MESSAGES.c.key).where(*is_open)))


def unanswered(connection: Connection, came_before_ms: int, after: int) -> list[Row]:
    """Return the next page of unfinished messages that arrived before a given time and have had no
    response yet.

    `after` is the last message number of the previous page.
    """
    answered = select(ANSWERS.c.id).where(ANSWERS.c.message == MESSAGES.c.number).exists()
    numbers = select(MESSAGES.c.number).where(
        MESSAGES.c.due_ms > 0, MESSAGES.c.came_ms < came_before_ms, ~answered
    )
    # Sort in Python, so that the database uses the index of open messages instead of a full scan.
    wanted = nsmallest(TOGETHER_MAX, (n for n in connection.scalars(numbers) if n > after))
    return open_among(connection, wanted)


def waiting(connection: Connection) -> tuple[int, int | None]:
    """Return the number of messages without a final response, and when the oldest was received."""
    open_ = select(func.count(), func.min(MESSAGES.c.came_ms)).where(MESSAGES.c.due_ms.is_not(None))
    row = connection.execute(open_).one()
    return row[0], row[1]


_COLUMNS: Final = [
    MESSAGES.c[name]
    for name in ("number", "key", "name", "state", "people", "sealed", "signed", "came_ms")
]
_BY_NUMBER: Final = update(MESSAGES).where(MESSAGES.c.number == bindparam("of"))


def _in_state(connection: Connection, numbers: Sequence[int], *states: State) -> set[int]:
    """Return those of these messages that are in one of `states`, locking their rows."""
    found: set[int] = set()
    for some in _chunks(numbers):
        wanted = select(MESSAGES.c.number).where(
            MESSAGES.c.number.in_(some), MESSAGES.c.state.in_(states)
        )
        found.update(connection.scalars(wanted.with_for_update()))
    return found


def _row(row: SqlRow[Any]) -> Row:
    return Row(**{**row._mapping, "state": State(row.state)})


def _answer_row(answer: Answer) -> dict[str, object]:
    return {
        "id": answer.id,
        "message": answer.message,
        "status": answer.status,
        "sealed": answer.sealed,
        "made_ms": answer.made_ms,
        "staged": 1,
    }


def _checked(file: int) -> tuple[ColumnElement[bool], ...]:
    return MESSAGES.c.file == file, MESSAGES.c.state == State.CHECKED


def _drop(connection: Connection, *which: ColumnElement[bool]) -> None:
    while True:
        some = select(MESSAGES.c.key).where(MESSAGES.c.state == State.CHECKED, *which)
        keys = list(connection.scalars(some.limit(TOGETHER_MAX)))
        if not keys:
            return
        unlink(connection, KIND, keys)
        connection.execute(delete(MESSAGES).where(MESSAGES.c.key.in_(keys)))


def _chunks(values: Iterable[T]) -> Iterator[list[T]]:
    rest = iter(values)
    while some := list(islice(rest, TOGETHER_MAX)):
        yield some
