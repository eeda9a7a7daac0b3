"""Translates query filters (`PaymentQuery`) and visibility rules into SQL conditions on payments.

Each row is checked again before it is shown, but the SQL conditions are still required: a search
for hidden data must match nothing, or the number of results would leak it.
"""

from sqlalchemy import ColumnElement, and_, func, not_, or_, select

from tallystick.network.proofs.receipts import Status
from tallystick.services.database.markers import (
    MarkerFilter,
    marker_condition,
    rejection_condition,
    rejection_reason_condition,
)
from tallystick.services.database.queries.filters import ListView, PaymentQuery
from tallystick.services.database.queries.index_ranges import (
    administrative_condition,
    bank_condition,
    issuance_condition,
    settled_condition,
)
from tallystick.services.database.queries.periods import find_last_position_before
from tallystick.services.database.read_snapshot import ReadSnapshot
from tallystick.services.database.tables.ledger import ATTEST
from tallystick.services.database.visibility import AML_REJECTION_REASONS, Viewer


def build_filter_conditions(
    snapshot: ReadSnapshot, viewer: Viewer, query: PaymentQuery
) -> list[ColumnElement[bool]] | None:
    """Return SQL conditions for the status, reason, amount and payer's bank, or None if nothing can
    match.

    The caller applies the asset, counterparty and id filters.
    """
    payments = snapshot.tables.payments.c
    conditions: list[ColumnElement[bool]] = []
    if query.amount_min is not None:
        conditions.append(payments.amount_minor >= query.amount_min)
    if query.amount_max is not None:
        conditions.append(payments.amount_minor <= query.amount_max)
    conditions = admit_gateway_rejections(snapshot, viewer, query, conditions)
    if query.payer_bank is not None:
        conditions.append(bank_condition(snapshot, payments.payer, query.payer_bank))
    if query.issues:
        conditions.append(issuance_condition(snapshot))
    if query.status is not None:
        conditions.append(payments.status == int(query.status))
    if query.reason is not None:
        if query.reason in AML_REJECTION_REASONS and viewer.is_customer:
            return None
        has_reason = payments.reason == query.reason.number
        if should_show_gateway_rejections(viewer, query):
            has_reason |= rejection_reason_condition(snapshot.tables.payments, query.reason)
        conditions.append(has_reason)
    if query.markers is not MarkerFilter.ALL and query.status in (None, Status.REJECTED):
        is_payment = not_(marker_condition(snapshot.tables.payments))
        if should_show_gateway_rejections(viewer, query):
            is_payment = or_(is_payment, rejection_condition(snapshot.tables.payments))
        conditions.append(is_payment)
    return conditions + _build_view_conditions(snapshot, query)


def _build_view_conditions(
    snapshot: ReadSnapshot, query: PaymentQuery
) -> list[ColumnElement[bool]]:
    payments, waits = snapshot.tables.payments.c, snapshot.tables.waits.c
    if query.view is ListView.ALL:
        return []
    if query.view is ListView.ADMINISTRATIVE:
        return [administrative_condition(snapshot)]
    if query.view is ListView.ATTESTATIONS:
        return [payments.kind == ATTEST]
    last_position = find_last_listed_position(snapshot, query)
    # With EXISTS, PostgreSQL would first read every payment that was ever pending.
    ended = select(waits.ended).where(
        waits.payer == payments.payer, waits.position == payments.position
    )
    is_open = func.coalesce(ended.limit(1).scalar_subquery(), last_position + 1) > last_position
    is_final = payments.status.not_in([int(Status.QUEUED), int(Status.HELD)])
    return [payments.asset.is_not(None), or_(is_final, is_open)]


def find_last_listed_position(snapshot: ReadSnapshot, query: PaymentQuery) -> int:
    """Return the end of the period that a list covers, whichever of its pages is read."""
    if query.to_ms is None:
        return snapshot.last_position
    return find_last_position_before(snapshot, query.to_ms)


def should_show_gateway_rejections(viewer: Viewer, query: PaymentQuery) -> bool:
    """Return whether a query for people returns the payments that the gateway rejected.

    Only their bank can read their details, so other viewers get them only by id.
    """
    is_entitled = viewer.staff_bank is not None or query.id is not None
    return query.markers is MarkerFilter.REJECTIONS and is_entitled


def admit_gateway_rejections(
    snapshot: ReadSnapshot,
    viewer: Viewer,
    query: PaymentQuery,
    conditions: list[ColumnElement[bool]],
) -> list[ColumnElement[bool]]:
    """Exempt rejection markers from conditions that `gateway_rejections` checks in messages."""
    if not (conditions and should_show_gateway_rejections(viewer, query)):
        return conditions
    return [or_(and_(*conditions), rejection_condition(snapshot.tables.payments))]


def build_visibility_conditions(
    snapshot: ReadSnapshot, viewer: Viewer
) -> list[ColumnElement[bool]]:
    """Return SQL conditions that match only the payments the viewer may see.

    A bank sees the payments that its accounts sent or received. A supervisor sees all payments.
    """
    if viewer.everything:
        return []
    payments = snapshot.tables.payments.c
    bank = viewer.bank or 0
    was_paid_to_bank = and_(
        settled_condition(snapshot), bank_condition(snapshot, payments.payee, bank)
    )
    return [or_(bank_condition(snapshot, payments.payer, bank), was_paid_to_bank)]
