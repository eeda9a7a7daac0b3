"""The funds that an account's pending payments have reserved, at any position."""

from collections import Counter

from sqlalchemy import ColumnElement, and_, select

from tallystick.network.proofs.pending_records import PendingState
from tallystick.services.books.read_snapshot import ReadSnapshot


def reserved_at(look: ReadSnapshot, account: int, position: int) -> Counter[int]:
    """Return the reserved minor units after `position`, by internal asset number.

    The cost depends on the payments that are pending now or ended later, not on the whole history.
    """
    waits, found = look.tables.waits.c, Counter[int]()
    own = select(waits.asset, waits.amount_minor).where(waits.payer == account, reserves(look))
    for still in (waits.ended.is_(None), waits.ended > position):
        # `+ 0` keeps the database from walking the payer's whole history by position.
        for asset, minor in look.connection.execute(
            own.where(still, waits.position + 0 <= position)
        ):
            found[asset] += minor
    return found


def reserves(look: ReadSnapshot) -> ColumnElement[bool]:
    """Return a SQL condition for the rows of `waits` that reserve their amount."""
    return look.tables.waits.c.state != int(PendingState.QUEUED)


def is_review(look: ReadSnapshot) -> ColumnElement[bool]:
    """Return a SQL condition for the rows of `waits` that are held for manual review."""
    return look.tables.waits.c.state == int(PendingState.REVIEW)


def is_review_case(look: ReadSnapshot) -> ColumnElement[bool]:
    """Return a SQL condition that matches one row of `waits` per payment held for review."""
    return and_(is_review(look), look.tables.waits.c.leg == 0)
