"""Finds the payments for one payment request, as its payee may see them.

The payee normally sees settled payments only. For a request whose commitment the caller knows, it
also sees that a payment is being processed, so that it does not cancel the order. It learns the
amount and the deadline, but neither the payer nor the reason, and nothing about a denied payment.
"""

from dataclasses import dataclass
from typing import Final

from sqlalchemy import and_, select

from tallystick.network.proofs.pending_records import PendingState
from tallystick.services.books.cursor import Place
from tallystick.services.books.queries.filters import LIMIT_MAX
from tallystick.services.books.queries.index_ranges import PAYEE, side_range
from tallystick.services.books.queries.index_scan import SIDES_MAX, truncate_page
from tallystick.services.books.queries.name_lookup import assets, require_readable_account
from tallystick.services.books.queries.row_mapping import lines_of
from tallystick.services.books.read_snapshot import ReadSnapshot
from tallystick.services.books.view_models import Asset, Line, Page
from tallystick.services.books.visibility import Viewer

PROCESSING_MAX: Final = 200
"""Maximum number of held payments per response. A request normally has at most one."""


@dataclass(frozen=True, slots=True)
class ProcessingPayment:
    """A payment for the request that is ordered but not final."""

    asset: Asset
    amount_minor: int
    until_ms: int


def request_payments(
    look: ReadSnapshot, viewer: Viewer, account: bytes, commitment: bytes, after: Place | None
) -> tuple[Page[Line], tuple[ProcessingPayment, ...]]:
    """Return one page of the request's settled payments, oldest first, and its held payments.

    Raises:
        Refused: FOREIGN_ACCOUNT if the viewer may not read the account.
    """
    payee = require_readable_account(look, viewer, account)
    payments = look.tables.payments.c
    within = [payments.request == commitment, payments.payee == payee]
    if after is not None:
        within.append(payments.position > after.position)
    query = side_range(look, PAYEE, within, ()).found
    rows = look.connection.execute(
        query.order_by(payments.position, payments.leg).limit(LIMIT_MAX + SIDES_MAX)
    ).all()
    found = truncate_page(rows, LIMIT_MAX, None)
    page = Page(lines_of(look, viewer, found.rows), look.as_of, found.next)
    return page, _processing(look, payee, commitment)


def _processing(look: ReadSnapshot, payee: int, commitment: bytes) -> tuple[ProcessingPayment, ...]:
    payments, waits = look.tables.payments.c, look.tables.waits.c
    same_payment = and_(
        waits.payer == payments.payer,
        waits.position == payments.position,
        waits.leg == payments.leg,
    )
    rows = look.connection.execute(
        select(waits.asset, waits.amount_minor, waits.until_ms)
        .join_from(look.tables.payments, look.tables.waits, same_payment)
        .where(payments.request == commitment, payments.payee == payee, waits.ended.is_(None))
        .where(waits.state.in_([int(PendingState.REVIEW), int(PendingState.QUEUED)]))
        .order_by(waits.until_ms.desc(), waits.position)
        .limit(PROCESSING_MAX)
    ).all()
    codes = assets(look, {row.asset for row in rows})
    return tuple(
        ProcessingPayment(codes[row.asset], row.amount_minor, row.until_ms) for row in rows
    )
