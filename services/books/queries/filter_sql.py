"""Translates query filters (`PaymentQuery`) and visibility rules into SQL conditions on payments.

Each row is checked again before it is shown, but the SQL conditions are still required: a search
for hidden data must match nothing, or the number of results would leak it.
"""

from sqlalchemy import ColumnElement, and_, not_, or_

from tallystick.network.proofs.receipts import Status
from tallystick.services.books.markers import Markers, marker_condition, rejection_condition
from tallystick.services.books.queries.filters import PaymentQuery
from tallystick.services.books.queries.index_ranges import issued, of_bank, settled
from tallystick.services.books.read_snapshot import ReadSnapshot
from tallystick.services.books.visibility import RULED, Viewer


def filter_conditions(
    look: ReadSnapshot, viewer: Viewer, wanted: PaymentQuery
) -> list[ColumnElement[bool]] | None:
    """Return SQL conditions for the status, reason, amount and payer's bank, or None if nothing can
    match.

    The caller applies the asset, counterparty and id filters.
    """
    payments = look.tables.payments.c
    conditions: list[ColumnElement[bool]] = []
    if wanted.amount_min is not None:
        conditions.append(payments.amount_minor >= wanted.amount_min)
    if wanted.amount_max is not None:
        conditions.append(payments.amount_minor <= wanted.amount_max)
    if wanted.payer_bank is not None:
        conditions.append(of_bank(look, payments.payer, wanted.payer_bank))
    if wanted.issues:
        conditions.append(issued(look))
    if wanted.status is not None:
        conditions.append(payments.status == int(wanted.status))
    if wanted.reason is not None:
        if wanted.reason in RULED and viewer.is_customer:
            return None
        conditions.append(payments.reason == wanted.reason.number)
    if wanted.markers is not Markers.ALL and wanted.status in (None, Status.REJECTED):
        is_payment = not_(marker_condition(look.tables.payments))
        if shows_rejections(viewer, wanted):
            is_payment = or_(is_payment, rejection_condition(look.tables.payments))
        conditions.append(is_payment)
    return conditions


def shows_rejections(viewer: Viewer, wanted: PaymentQuery) -> bool:
    """Return whether a query for people returns the payments that the gateway rejected.

    Only their bank can read their details, so other viewers get them only by id. The amount is in
    the encrypted message, where no filter can reach it.
    """
    if wanted.markers is not Markers.REJECTIONS:
        return False
    has_amount_filter = wanted.amount_min is not None or wanted.amount_max is not None
    return not has_amount_filter and (viewer.staff_bank is not None or wanted.id is not None)


def visibility_conditions(look: ReadSnapshot, viewer: Viewer) -> list[ColumnElement[bool]]:
    """Return SQL conditions that match only the payments the viewer may see.

    A bank sees the payments that its accounts sent or received. A supervisor sees all payments.
    """
    if viewer.everything:
        return []
    payments, bank = look.tables.payments.c, viewer.bank or 0
    paid = and_(settled(look), of_bank(look, payments.payee, bank))
    return [or_(of_bank(look, payments.payer, bank), paid)]
