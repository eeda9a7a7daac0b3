"""Turns the filters of `Wanted`, and what the viewer may see, into SQL conditions on payments.

`row_mapping` checks each row again before it is shown. The conditions are needed all the same: a search for something that the viewer may not see
must find nothing, or the number of its results would tell him.
"""

from sqlalchemy import ColumnElement, and_, or_

from tallystick.services.books.queries.filters import Wanted
from tallystick.services.books.queries.index_ranges import issued, of_bank, settled
from tallystick.services.books.read_snapshot import Look
from tallystick.services.books.visibility import RULED, Viewer


def fitting(look: Look, viewer: Viewer, wanted: Wanted) -> list[ColumnElement[bool]] | None:
    """Return the conditions on status, reason, amount and the payer's bank; None if no payment can fit. Asset, `other` and id are left to the caller."""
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


def known_to(look: Look, viewer: Viewer) -> list[ColumnElement[bool]]:
    """Return the conditions that leave what the viewer may know of: a bank sees what its accounts paid or were paid, a supervisor everything."""
    if viewer.everything:
        return []
    payments, bank = look.tables.payments.c, viewer.bank or 0
    paid = and_(settled(look), of_bank(look, payments.payee, bank))
    return [or_(of_bank(look, payments.payer, bank), paid)]
