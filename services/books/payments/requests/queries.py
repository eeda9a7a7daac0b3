"""Finds the payments for one payment request, as its payee may see them.

The payee normally sees settled payments only. For a request whose commitment the caller knows, it
also sees that a payment is being processed, so that it does not cancel the order. It learns the
amount and the deadline, but neither the payer nor the reason, and nothing about a denied payment.
"""

from dataclasses import dataclass
from typing import Final

from sqlalchemy import and_, select

from tallystick.network.proofs.pending_records import PendingState
from tallystick.services.database.cursor import LedgerPosition
from tallystick.services.database.queries.filters import LIMIT_MAX
from tallystick.services.database.queries.gaps import require_no_blocking_gap, require_unused_id
from tallystick.services.database.queries.index_ranges import PAYEE, payment_side_index_range
from tallystick.services.database.queries.index_scan import EXTRA_ROWS_MAX, truncate_page
from tallystick.services.database.queries.name_lookup import (
    assets_by_number,
    require_readable_account,
)
from tallystick.services.database.queries.row_mapping import build_history_lines
from tallystick.services.database.read_snapshot import ReadSnapshot
from tallystick.services.database.tables.gaps import REQUESTS_ACCOUNT
from tallystick.services.database.view_models import Asset, Line, Page
from tallystick.services.database.visibility import Viewer

PROCESSING_MAX: Final = 200
"""Maximum number of held payments per response. A request normally has at most one."""


@dataclass(frozen=True, slots=True)
class ProcessingPayment:
    """A payment for the request that is ordered but not final."""

    asset: Asset
    amount_minor: int
    until_ms: int


def list_request_payments(
    snapshot: ReadSnapshot,
    viewer: Viewer,
    account: bytes,
    commitment: bytes,
    after: LedgerPosition | None,
) -> tuple[Page[Line], tuple[ProcessingPayment, ...]]:
    """Return one page of the request's settled payments, oldest first, and its held payments.

    Raises:
        Refused: FOREIGN_ACCOUNT if the viewer may not read the account; NOT_READY if a payment
            may be in a gap.
    """
    payee = require_readable_account(snapshot, viewer, account)
    require_no_blocking_gap(snapshot, account)
    require_unused_id(snapshot, REQUESTS_ACCOUNT, commitment)
    payments = snapshot.tables.payments.c
    conditions = [payments.request == commitment, payments.payee == payee]
    if after is not None:
        conditions.append(payments.position > after.position)
    query = payment_side_index_range(snapshot, PAYEE, conditions, ()).statement
    rows = snapshot.connection.execute(
        query.order_by(payments.position, payments.leg).limit(LIMIT_MAX + EXTRA_ROWS_MAX)
    ).all()
    result = truncate_page(rows, LIMIT_MAX, None)
    page = Page(build_history_lines(snapshot, viewer, result.rows), snapshot.as_of, result.next)
    return page, _list_processing_payments(snapshot, payee, commitment)


def _list_processing_payments(
    snapshot: ReadSnapshot, payee: int, commitment: bytes
) -> tuple[ProcessingPayment, ...]:
    """Return the payments for a request that are still held for review or queued."""
    payments = snapshot.tables.payments.c
    waits = snapshot.tables.waits.c
    same_payment = and_(
        waits.payer == payments.payer,
        waits.position == payments.position,
        waits.leg == payments.leg,
    )
    rows = snapshot.connection.execute(
        select(waits.asset, waits.amount_minor, waits.until_ms)
        .join_from(snapshot.tables.payments, snapshot.tables.waits, same_payment)
        .where(payments.request == commitment, payments.payee == payee, waits.ended.is_(None))
        .where(waits.state.in_([int(PendingState.REVIEW), int(PendingState.QUEUED)]))
        .order_by(waits.until_ms.desc(), waits.position)
        .limit(PROCESSING_MAX)
    ).all()
    asset_by_number = assets_by_number(snapshot, {row.asset for row in rows})
    return tuple(
        ProcessingPayment(asset_by_number[row.asset], row.amount_minor, row.until_ms)
        for row in rows
    )
