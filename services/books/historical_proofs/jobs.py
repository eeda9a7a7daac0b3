"""Who wants proofs of which time: kept in the database, so whoever makes them may be another process, and begin again after a crash."""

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
"""Wishes that wait at once. All of them are fulfilled by one execution."""

WISHES: Final = Table(
    "proof_wishes",
    LASTING,
    Column("account", LargeBinary, primary_key=True),
    Column("first", Number, primary_key=True, autoincrement=False),
    Column("last", Number, primary_key=True, autoincrement=False),
    Column("reached", Number, nullable=False),
    Column("why", String(512)),
)
"""Blocks `first` … `last` of an account. `reached`: how far the execution has come; it is done at `last`. `why`: a sentence if it cannot be done."""


@dataclass(frozen=True, slots=True)
class Wish:
    """Proofs of an account that lead through these blocks."""

    account: bytes
    first: int
    last: int
    reached: int = 0
    why: str = ""

    @property
    def is_open(self) -> bool:
        """Whether somebody will still work on it."""
        return self.reached < self.last and not self.why


def add_wish(connection: Connection, account: bytes, first: int, last: int) -> Wish:
    """Keep a wish. One that has failed is returned with its `why` and forgotten, so the next call tries again. `Refused(QUOTA_SPENT)` while too
    many wait."""
    known = wish_for(connection, account, first, last)
    if known is not None and (known.is_open or not known.why):
        return known
    if known is not None:
        connection.execute(delete(WISHES).where(*_key(known)))
        return known
    waiting = select(func.count()).where(WISHES.c.reached < WISHES.c.last, WISHES.c.why.is_(None))
    if (connection.scalar(waiting) or 0) >= OPEN_MAX:
        raise Refused(
            RejectReason.QUOTA_SPENT, f"Proofs for {OPEN_MAX} statements are being made already."
        )
    connection.execute(insert(WISHES).values(account=account, first=first, last=last, reached=0))
    return Wish(account, first, last)


def wish_for(connection: Connection, account: bytes, first: int, last: int) -> Wish | None:
    """What has become of a wish; None if there is none."""
    row = connection.execute(select(WISHES).where(*_key(Wish(account, first, last)))).one_or_none()
    return None if row is None else _wish(row)


def open_wishes(connection: Connection) -> list[Wish]:
    """Those that wait."""
    rows = connection.execute(
        select(WISHES).where(WISHES.c.reached < WISHES.c.last, WISHES.c.why.is_(None))
    )
    return [_wish(row) for row in rows]


def note_reached(connection: Connection, wishes: list[Wish], height: int) -> None:
    """Say how far the execution has come."""
    for wish in wishes:
        reached = min(height, wish.last)
        connection.execute(update(WISHES).where(*_key(wish)).values(reached=reached))


def give_up(connection: Connection, wishes: list[Wish], why: str) -> None:
    """Say why there will be no proofs."""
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
