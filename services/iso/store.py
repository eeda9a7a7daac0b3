"""What the hub keeps of messages, from the moment that it has read them until their answers are out. Functions take a connection first.

| a process that dies after … | finds when it starts again … | and goes on |
|---|---|---|
| `add` | messages in CHECKED | `drop_unreleased` forgets them; their file is still in its folder, or its sender has no answer |
| `release` | RELEASED, and the file still in its folder | pays; the file is taken again, and each message gets its one answer |
| `sign` | SIGNED with the bytes | sends the same bytes |
| staging the answers' files | SIGNED, and files that nobody sees | asks for the outcomes again, and writes the same files again |
| `end` | ENDED, answers with `staged` | moves the files that are not moved yet |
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
from tallystick.services.personal_data.tables import link, unlink
from tallystick.services.personal_data.vault import PersonId

T = TypeVar("T")

KIND: Final = "iso"
"""Of the links that say whom a message concerns."""
INTERIM: Final = ("PDNG", "PDCR")
"""Statuses of answers that a final one follows."""
TOGETHER_MAX: Final = 500
"""Keys in one condition."""


@dataclass(frozen=True, slots=True)
class Row:
    """A message of the store."""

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
    """One answer to a message."""

    id: str
    """Also its file's name."""
    message: int
    status: str
    sealed: bytes
    made_ms: int


@dataclass(frozen=True, slots=True)
class SealedAnswer:
    """An answer as it lies in the store, with the people for whom it is sealed."""

    id: str
    message: int
    status: str
    people: tuple[PersonId, ...]
    sealed: bytes


def found(connection: Connection, keys: Iterable[bytes]) -> dict[bytes, Row]:
    """The messages that have these keys."""
    rows: dict[bytes, Row] = {}
    for some in _together(keys):
        for row in connection.execute(select(*_COLUMNS).where(MESSAGES.c.key.in_(some))):
            rows[row.key] = _row(row)
    return rows


def add(connection: Connection, file: int, new: Sequence[New], now_ms: int) -> None:
    """Keep messages of a file that is not read to its end."""
    rows = [
        {
            "key": each.key,
            "file": file,
            "name": each.name,
            "state": State.CHECKED,
            "people": b"".join(each.people),
            "sealed": each.sealed,
            "came_ms": now_ms,
        }
        for each in new
    ]
    if rows:
        connection.execute(insert(MESSAGES), rows)
        link(connection, KIND, ((person, each.key) for each in new for person in each.people))


def release(connection: Connection, file: int, now_ms: int) -> int:
    """The whole file is good: from now on its messages are worked on. Their number."""
    of_file = update(MESSAGES).where(*_checked(file))
    return connection.execute(of_file.values(state=State.RELEASED, due_ms=now_ms)).rowcount


def drop(connection: Connection, file: int) -> None:
    """Forget the messages of a file that is bad."""
    _drop(connection, MESSAGES.c.file == file)


def drop_unreleased(connection: Connection) -> None:
    """Forget what an earlier process had not read to its end."""
    _drop(connection)


def forget(connection: Connection, keys: Sequence[bytes]) -> None:
    """Delete messages and their answers, because somebody whom they concern is erased."""
    for some in _together(keys):
        of_them = select(MESSAGES.c.number).where(MESSAGES.c.key.in_(some))
        connection.execute(delete(ANSWERS).where(ANSWERS.c.message.in_(of_them)))
        connection.execute(delete(MESSAGES).where(MESSAGES.c.key.in_(some)))
    unlink(connection, KIND, keys)


def due(connection: Connection, now_ms: int, count: int, busy: Iterable[int] = ()) -> list[Row]:
    """The messages that somebody has to look at now, the longest due first. `busy`: those that are worked on."""
    wanted = select(*_COLUMNS).where(
        MESSAGES.c.due_ms <= now_ms, MESSAGES.c.number.not_in(list(busy))
    )
    rows = connection.execute(wanted.order_by(MESSAGES.c.due_ms, MESSAGES.c.number).limit(count))
    return [_row(row) for row in rows]


def sign(connection: Connection, signed: Mapping[int, bytes]) -> set[int]:
    """Keep the bytes of payments, before anybody else sees them. Returns those that have ended or were erased meanwhile: they must not be sent."""
    waiting = _in_state(connection, list(signed), State.RELEASED)
    rows = [{"of": number, "bytes": signed[number]} for number in waiting]
    if rows:
        values = {"signed": bindparam("bytes"), "state": State.SIGNED}
        connection.execute(_BY_NUMBER.values(**values), rows)
    return signed.keys() - waiting


def unsign(connection: Connection, number: int, signed: bytes, now_ms: int) -> None:
    """These bytes provably never settle: their payment is signed anew, unless it has other bytes by now, or has ended."""
    still = MESSAGES.c.state == State.SIGNED, MESSAGES.c.signed == signed
    again = update(MESSAGES).where(MESSAGES.c.number == number, *still)
    connection.execute(again.values(signed=None, state=State.RELEASED, due_ms=now_ms))


def postpone(connection: Connection, numbers: Sequence[int], due_ms: int) -> None:
    """Look at these messages again at that time, unless they have ended meanwhile."""
    for some in _together(numbers):
        open_ = MESSAGES.c.number.in_(some), MESSAGES.c.state != State.ENDED
        connection.execute(update(MESSAGES).where(*open_).values(due_ms=due_ms))


def end(connection: Connection, answers: Sequence[Answer]) -> list[Answer]:
    """Keep the final answers to messages, whose files are staged. Returns those that were kept: a message that has ended gets no second one."""
    numbers = list({each.message for each in answers})
    open_ = _in_state(connection, numbers, State.RELEASED, State.SIGNED)
    new = [each for each in answers if each.message in open_]
    if new:
        connection.execute(insert(ANSWERS), [_answer_row(each) for each in new])
        finish(connection, list(open_))
    return new


def finish(connection: Connection, numbers: Sequence[int]) -> None:
    """Nothing is left to do for these messages."""
    if numbers:
        ended = _BY_NUMBER.values(state=State.ENDED, due_ms=None)
        connection.execute(ended, [{"of": number} for number in numbers])


def answer_first(connection: Connection, answers: Sequence[Answer]) -> list[Answer]:
    """Keep answers that are not final, each unless its message has an answer already. Returns those that were kept."""
    numbers = list({each.message for each in answers})
    open_ = _in_state(connection, numbers, State.RELEASED, State.SIGNED)
    wanted = open_ - answers_to(connection, numbers).keys()
    new = [each for each in answers if each.message in wanted]
    if new:
        connection.execute(insert(ANSWERS), [_answer_row(each) for each in new])
    return new


def staged(connection: Connection) -> list[tuple[str, int, str]]:
    """The answers whose files may not stand where others look: id, number of the message, status."""
    wanted = select(ANSWERS.c.id, ANSWERS.c.message, ANSWERS.c.status).where(ANSWERS.c.staged == 1)
    return [(id_, message, status) for id_, message, status in connection.execute(wanted)]


def published(connection: Connection, ids: Sequence[str]) -> None:
    """These answers' files stand where others look."""
    for some in _together(ids):
        connection.execute(update(ANSWERS).where(ANSWERS.c.id.in_(some)).values(staged=0))


def answers_to(connection: Connection, numbers: Sequence[int]) -> dict[int, list[SealedAnswer]]:
    """What counts now of the answers to these messages: the final ones, else those that are not."""
    found: dict[int, list[SealedAnswer]] = defaultdict(list)
    for some in _together(numbers):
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
    """The messages of a file that is not released yet, in their order."""
    of_file = select(MESSAGES.c.number).where(*_checked(file))
    return list(connection.scalars(of_file.order_by(MESSAGES.c.number)))


def open_among(connection: Connection, numbers: Sequence[int]) -> list[Row]:
    """Those of these messages that have no final answer yet."""
    rows: list[Row] = []
    for some in _together(numbers):
        wanted = select(*_COLUMNS).where(
            MESSAGES.c.number.in_(some), MESSAGES.c.state != State.ENDED
        )
        rows += [_row(row) for row in connection.execute(wanted)]
    return rows


def unanswered(connection: Connection, came_before_ms: int, after: int) -> list[Row]:
    """Return the next open messages behind the number `after` that came before this time and have no answer at all."""
    answered = select(ANSWERS.c.id).where(ANSWERS.c.message == MESSAGES.c.number).exists()
    numbers = select(MESSAGES.c.number).where(
        MESSAGES.c.due_ms > 0, MESSAGES.c.came_ms < came_before_ms, ~answered
    )
    # Sorted here, so that the database goes by the index of open messages and not through all that ever came.
    wanted = nsmallest(TOGETHER_MAX, (n for n in connection.scalars(numbers) if n > after))
    return open_among(connection, wanted)


def waiting(connection: Connection) -> tuple[int, int | None]:
    """How many messages wait for their final answer, and since when the oldest does."""
    open_ = select(func.count(), func.min(MESSAGES.c.came_ms)).where(MESSAGES.c.due_ms.is_not(None))
    row = connection.execute(open_).one()
    return row[0], row[1]


_COLUMNS: Final = [
    MESSAGES.c[name]
    for name in ("number", "key", "name", "state", "people", "sealed", "signed", "came_ms")
]
_BY_NUMBER: Final = update(MESSAGES).where(MESSAGES.c.number == bindparam("of"))


def _in_state(connection: Connection, numbers: Sequence[int], *states: State) -> set[int]:
    """Those of these messages that are so far, and stay there until this transaction ends."""
    found: set[int] = set()
    for some in _together(numbers):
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


def _together(values: Iterable[T]) -> Iterator[list[T]]:
    rest = iter(values)
    while some := list(islice(rest, TOGETHER_MAX)):
        yield some
