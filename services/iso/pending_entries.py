"""Lists an account's open authorizations, deals and queued payments as pending report entries.

The payee of an authorization or deal sees it too. A queued payment is visible only to its payer,
and a payment that is held for review has no entry.
"""

from dataclasses import replace
from typing import Final, NamedTuple
from zoneinfo import ZoneInfo

from sqlalchemy import and_, literal, or_, select, tuple_

from tallystick.network.iso20022.camt_writer import Entry
from tallystick.network.proofs.pending_records import PendingState
from tallystick.network.proofs.receipts import Cause, Status
from tallystick.services.books.cursor import last_position_in, place_at
from tallystick.services.books.projection.decoded_transactions import INSTRUCTION
from tallystick.services.books.queries.name_lookup import account_number, asset_number, parties
from tallystick.services.books.queries.periods import height_in
from tallystick.services.books.read_snapshot import ReadSnapshot
from tallystick.services.books.view_models import Asset, LegDetail, Line
from tallystick.services.iso.report_entries import ReportDataSource, described

_NOTES: Final[dict[int, str]] = {
    PendingState.CAPTURE: "Authorization awaiting capture",
    PendingState.COUNTERPARTY: "Deal awaiting the counterparty",
    PendingState.QUEUED: "Queued payment",
}


class PendingCursor(NamedTuple):
    """The last pending leg that has been listed."""

    position: int = 0
    leg: int = 0


class PendingScope(NamedTuple):
    """An account and asset, after the block at `height`."""

    account: bytes
    asset: Asset
    height: int


def pending_entries(
    look: ReadSnapshot,
    known: ReportDataSource,
    scope: PendingScope,
    zone: ZoneInfo,
    after: PendingCursor,
    limit: int,
) -> tuple[list[Entry], PendingCursor | None]:
    """Return up to `limit` pending entries, oldest first, and a cursor if there are more."""
    tables, own = look.tables, account_number(look, scope.account)
    named, waits, payments = tables.pending.parties.c, tables.waits.c, tables.payments.c
    end = last_position_in(scope.height)
    rows = look.connection.execute(
        select(tables.waits, payments.id, tables.blocks.c.time_ms)
        .join_from(tables.pending.parties, tables.waits, waits.digest == named.digest)
        .join(tables.payments, and_(payments.position == waits.position, payments.leg == waits.leg))
        .join(tables.blocks, tables.blocks.c.height == height_in(waits.position))
        .where(
            named.account == scope.account,
            named.position.between(after.position, end),
            or_(named.ended.is_(None), named.ended > end),
            or_(waits.payer == own, waits.payee == own),
            waits.asset == asset_number(look, scope.asset.code),
            tuple_(waits.position, waits.leg) > tuple_(*map(literal, after)),
        )
        .order_by(named.position, waits.leg)
        .limit(limit + 1)
    ).all()
    has_more, rows = len(rows) > limit, rows[:limit]
    others = parties(look, (number for row in rows for number in (row.payer, row.payee)))
    amounts = []
    for row in rows:
        is_payer = row.payer == own
        line = Line(
            place_at(row.position), row.time_ms, scope.account,
            others[row.payee if is_payer else row.payer], scope.asset,
            moved_minor=0, balance_minor=0, asked_minor=row.amount_minor,
            status=Status.HELD, reason=None, cause=Cause.TRANSACTION, id=row.id,
            detail=LegDetail(INSTRUCTION, row.leg, is_payer),
        )  # fmt: skip
        amounts.append((line, -row.amount_minor if is_payer else row.amount_minor))
    entries = [
        replace(each.entry, is_pending=True, note=_NOTES[row.state])
        for row, each in zip(rows, described(look, known, amounts, zone), strict=True)
    ]
    last = PendingCursor(rows[-1].position, rows[-1].leg) if rows else after
    return entries, last if has_more else None
