"""Translates query filters (`PaymentQuery`) and visibility rules into SQL conditions on payments.

Each row is checked again before it is shown, but the SQL conditions are still required: a search
for hidden data must match nothing, or the number of results would leak it.
"""

from sqlalchemy import ColumnElement, and_, or_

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
    return conditions


def visibility_conditions(look: ReadSnapshot, viewer: Viewer) -> list[ColumnElement[bool]]:
    """Return SQL conditions that match only the payments the viewer may see.

    A bank sees the payments that its accounts sent or received. A supervisor sees all payments.
    """
    if viewer.everything:
        return []
    payments, bank = look.tables.payments.c, viewer.bank or 0
    paid = and_(settled(look), of_bank(look, payments.payee, bank))
    return [or_(of_bank(look, payments.payer, bank), paid)]
