"""The funds that an account's pending payments have reserved, at any position."""

from collections import Counter

from sqlalchemy import ColumnElement, and_, select

from tallystick.network.proofs.pending_records import PendingState
from tallystick.services.database.read_snapshot import ReadSnapshot


def load_reserved_funds(snapshot: ReadSnapshot, account: int, position: int) -> Counter[int]:
    """Return the reserved minor units after `position`, by internal asset number.

    The cost depends on the payments that are pending now or ended later, not on the whole history.
    """
    waits = snapshot.tables.waits.c
    reserved_by_asset = Counter[int]()
    query = select(waits.asset, waits.amount_minor).where(
        waits.payer == account, reserves_funds_condition(snapshot)
    )
    for is_pending in (waits.ended.is_(None), waits.ended > position):
        # `+ 0` keeps the database from walking the payer's whole history by position.
        pending_query = query.where(is_pending, waits.position + 0 <= position)
        for asset, amount_minor in snapshot.connection.execute(pending_query):
            reserved_by_asset[asset] += amount_minor
    return reserved_by_asset


def reserves_funds_condition(snapshot: ReadSnapshot) -> ColumnElement[bool]:
    """Return a SQL condition for the rows of `waits` that reserve their amount."""
    return snapshot.tables.waits.c.state != int(PendingState.QUEUED)


def held_for_review_condition(snapshot: ReadSnapshot) -> ColumnElement[bool]:
    """Return a SQL condition for the rows of `waits` that are held for manual review."""
    return snapshot.tables.waits.c.state == int(PendingState.REVIEW)


def review_case_condition(snapshot: ReadSnapshot) -> ColumnElement[bool]:
    """Return a SQL condition that matches one row of `waits` per payment held for review."""
    return and_(held_for_review_condition(snapshot), snapshot.tables.waits.c.leg == 0)
