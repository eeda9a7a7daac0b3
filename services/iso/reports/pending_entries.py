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
from tallystick.services.database.blocks.decoded_transactions import INSTRUCTION
from tallystick.services.database.cursor import decode_position, last_block_position
from tallystick.services.database.queries.name_lookup import (
    lookup_account_number,
    lookup_asset_number,
    parties_by_number,
)
from tallystick.services.database.queries.periods import height_expression
from tallystick.services.database.read_snapshot import ReadSnapshot
from tallystick.services.database.view_models import Asset, LegDetail, Line
from tallystick.services.iso.reports.report_entries import ReportDataSource, build_entries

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


def read_pending_entries(
    snapshot: ReadSnapshot,
    data_source: ReportDataSource,
    scope: PendingScope,
    zone: ZoneInfo,
    after: PendingCursor,
    limit: int,
) -> tuple[list[Entry], PendingCursor | None]:
    """Return up to `limit` pending entries, oldest first, and a cursor if there are more."""
    tables = snapshot.tables
    own_number = lookup_account_number(snapshot, scope.account)
    party_columns, waits, payments = tables.pending.parties.c, tables.waits.c, tables.payments.c
    last_position = last_block_position(scope.height)
    rows = snapshot.connection.execute(
        select(tables.waits, payments.id, tables.blocks.c.time_ms)
        .join_from(tables.pending.parties, tables.waits, waits.digest == party_columns.digest)
        .join(tables.payments, and_(payments.position == waits.position, payments.leg == waits.leg))
        .join(tables.blocks, tables.blocks.c.height == height_expression(waits.position))
        .where(
            party_columns.account == scope.account,
            party_columns.position.between(after.position, last_position),
            or_(party_columns.ended.is_(None), party_columns.ended > last_position),
            or_(waits.payer == own_number, waits.payee == own_number),
            waits.asset == lookup_asset_number(snapshot, scope.asset.code),
            tuple_(waits.position, waits.leg) > tuple_(*map(literal, after)),
        )
        .order_by(party_columns.position, waits.leg)
        .limit(limit + 1)
    ).all()
    has_more = len(rows) > limit
    rows = rows[:limit]
    counterparties = parties_by_number(
        snapshot, (number for row in rows for number in (row.payer, row.payee))
    )
    amounts = []
    for row in rows:
        is_payer = row.payer == own_number
        line = Line(
            decode_position(row.position),
            row.time_ms,
            scope.account,
            counterparties[row.payee if is_payer else row.payer],
            scope.asset,
            moved_minor=0,
            balance_minor=0,
            asked_minor=row.amount_minor,
            status=Status.HELD,
            reason=None,
            cause=Cause.TRANSACTION,
            id=row.id,
            detail=LegDetail(INSTRUCTION, row.leg, is_payer),
        )
        amounts.append((line, -row.amount_minor if is_payer else row.amount_minor))
    booked_entries = build_entries(snapshot, data_source, amounts, zone)
    entries = [
        replace(booked.entry, is_pending=True, note=_NOTES[row.state])
        for row, booked in zip(rows, booked_entries, strict=True)
    ]
    cursor = PendingCursor(rows[-1].position, rows[-1].leg) if rows else after
    return entries, cursor if has_more else None
