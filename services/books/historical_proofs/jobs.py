"""A database-backed queue of historical proof jobs, which another process runs and can retry after
a crash.
"""

from dataclasses import dataclass
from typing import Any, Final

from sqlalchemy import (
    Column,
    ColumnElement,
    Connection,
    LargeBinary,
    Row,
    String,
    Table,
    delete,
    func,
    insert,
    select,
    update,
)

from tallystick.network.wire.errors import Refused
from tallystick.network.wire.reason_codes import RejectReason
from tallystick.services.books.tables import LASTING, Number

OPEN_MAX: Final = 100
"""Maximum number of pending jobs. A single replay completes all of them."""

WISHES: Final = Table(
    "proof_wishes",
    LASTING,
    Column("account", LargeBinary, primary_key=True),
    Column("first", Number, primary_key=True, autoincrement=False),
    Column("last", Number, primary_key=True, autoincrement=False),
    Column("reached", Number, nullable=False),
    Column("why", String(512)),
)
"""One job per account and block range (`first` to `last`).

`reached` is the replay's progress, and the job is complete when it equals `last`. `why` is the
error message of a failed job.
"""


@dataclass(frozen=True, slots=True)
class Wish:
    """A job to generate an account's proofs for a range of blocks."""

    account: bytes
    first: int
    last: int
    reached: int = 0
    why: str = ""

    @property
    def is_open(self) -> bool:
        """Whether the job is still pending: neither complete nor failed."""
        return self.reached < self.last and not self.why


def add_wish(connection: Connection, account: bytes, first: int, last: int) -> Wish:
    """Queue a proof job, or return the existing job for the same account and range.

    A failed job is returned with its error and deleted, so the next call retries it. Raises
    `Refused(QUOTA_SPENT)` if too many jobs are pending.
    """
    known = wish_for(connection, account, first, last)
    if known is not None and (known.is_open or not known.why):
        return known
    if known is not None:
        connection.execute(delete(WISHES).where(*_key(known)))
        return known
    waiting = select(func.count()).where(WISHES.c.reached < WISHES.c.last, WISHES.c.why.is_(None))
    if (connection.scalar(waiting) or 0) >= OPEN_MAX:
        raise Refused(
            RejectReason.QUOTA_SPENT,
            f"Proofs for {OPEN_MAX} statements are already being generated. Try again later.",
        )
    connection.execute(insert(WISHES).values(account=account, first=first, last=last, reached=0))
    return Wish(account, first, last)


def wish_for(connection: Connection, account: bytes, first: int, last: int) -> Wish | None:
    """Return the proof job for this account and block range, or None if there is none."""
    row = connection.execute(select(WISHES).where(*_key(Wish(account, first, last)))).one_or_none()
    return None if row is None else _wish(row)


def open_wishes(connection: Connection) -> list[Wish]:
    """Return all pending proof jobs."""
    rows = connection.execute(
        select(WISHES).where(WISHES.c.reached < WISHES.c.last, WISHES.c.why.is_(None))
    )
    return [_wish(row) for row in rows]


def note_reached(connection: Connection, wishes: list[Wish], height: int) -> None:
    """Record the height that the replay has reached for these jobs."""
    for wish in wishes:
        reached = min(height, wish.last)
        connection.execute(update(WISHES).where(*_key(wish)).values(reached=reached))


def give_up(connection: Connection, wishes: list[Wish], why: str) -> None:
    """Mark these jobs as failed, with an error message."""
    for wish in wishes:
        connection.execute(update(WISHES).where(*_key(wish)).values(why=why[:512]))


def _key(wish: Wish) -> tuple[ColumnElement[bool], ...]:
    columns = WISHES.c
    return (
        columns.account == wish.account,
        columns.first == wish.first,
        columns.last == wish.last,
    )


def _wish(row: Row[Any]) -> Wish:
    return Wish(row.account, row.first, row.last, row.reached, row.why or "")
