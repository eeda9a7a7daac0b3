"""Builds what a case and a payment's page show about the payments that hits have stopped."""

from typing import Final, NamedTuple

from sqlalchemy import select

from tallystick.services.compliance.alerts import alert_id
from tallystick.services.compliance.cases.payment_enforcement import Enforcement, read_enforcements
from tallystick.services.compliance.cases.pending_payments import PaymentHit, describe_hits
from tallystick.services.compliance.cases.store import CaseKey
from tallystick.services.compliance.cases.unlisted_hits import NO_MESSAGE, derive_hit_id
from tallystick.services.compliance.cases.views import StoppedPaymentView
from tallystick.services.compliance.screening.stopped_payments import (
    PaymentState,
    find_stopped_payments,
    load_payment_hit_states,
    load_stopped_payments,
)
from tallystick.services.database.queries.name_lookup import load_assets_by_code
from tallystick.services.database.read_snapshot import ReadSnapshot
from tallystick.services.database.tables.alerts import ALERTS
from tallystick.services.database.tables.screening import STOPPED
from tallystick.services.database.visibility import Viewer
from tallystick.services.personal_data.authors import resolve_pseudonyms

_STATUS_TEXTS: Final[dict[PaymentState, str]] = {
    "stopped": "Stopped.",
    "held": "Held back from your payment hub.",
    "released": "Released.",
    "returning": "Being returned to the payer.",
    "return_due": "Being returned to the payer.",
    "return_sent": "Being returned to the payer.",
    "returned": "Returned to the payer.",
}


class PaymentScreening(NamedTuple):
    """What a bank's staff may know about a payment that a hit has stopped."""

    is_incoming: bool
    state: PaymentState
    stopped_ms: int
    hits: list[PaymentHit]
    """The uncleared hits. Only compliance officers get their names and cases."""


def describe_screening(
    snapshot: ReadSnapshot, viewer: Viewer, payer: bytes, payment_id: bytes, compliance: bool
) -> PaymentScreening | None:
    """Return what the hits of the viewer's bank did to a payment, or None if it had none.

    A customer and another bank always get None. `compliance` is whether the viewer has that scope.
    """
    if (bank := viewer.bank) is None:
        return None
    payments = find_stopped_payments(snapshot.connection, bank, [payment_id])
    if (payment := payments.get((payer, payment_id))) is None:
        return None
    states = load_payment_hit_states(snapshot.connection, payment)
    hits = describe_hits(snapshot, viewer, payment.digest, states, compliance)
    return PaymentScreening(payment.is_incoming, payment.state, payment.stopped_ms, hits)


def read_case_enforcement(snapshot: ReadSnapshot, key: CaseKey) -> dict[str, Enforcement]:
    """Return the stopped payments of a case's alerts by alert id, except those that have ended."""
    alerts_query = select(ALERTS.c.key, ALERTS.c.digest).filter_by(
        bank=key.bank, case_number=key.number
    )
    payments = load_stopped_payments(
        snapshot.connection,
        STOPPED.c.digest.in_(alerts_query.with_only_columns(ALERTS.c.digest)),
        STOPPED.c.bank == key.bank,
        STOPPED.c.state != "ended",
    )
    by_digest = {item.payment.digest: item for item in read_enforcements(snapshot, payments)}
    return {
        alert_id(row.key): by_digest[row.digest]
        for row in snapshot.connection.execute(alerts_query.order_by(ALERTS.c.number))
        if row.digest in by_digest
    }


def build_payment_views(snapshot: ReadSnapshot, key: CaseKey) -> tuple[StoppedPaymentView, ...]:
    """Return a case's incoming payments, and the outgoing ones that need attention."""
    views: dict[bytes, StoppedPaymentView] = {}
    for alert, enforcement in read_case_enforcement(snapshot, key).items():
        payment = enforcement.payment
        outstanding = enforcement.describe_outstanding_step()
        asset = load_assets_by_code(snapshot, [payment.asset]).get(payment.asset)
        if payment.digest in views or asset is None or not (payment.is_incoming or outstanding):
            continue
        approver = payment.first_approver or ""
        approvers = resolve_pseudonyms(snapshot.vault, filter(None, [approver]))
        views[payment.digest] = StoppedPaymentView(
            reference=payment.digest.hex(),
            alert=alert,
            hits=tuple(hit_id.hex() for hit_id in enforcement.hits),
            is_incoming=payment.is_incoming,
            account=payment.account,
            asset=asset,
            amount_minor=payment.amount_minor,
            state=payment.state,
            status=_describe_status(enforcement),
            outstanding=outstanding,
            is_in_progress=enforcement.is_in_progress,
            is_waived=payment.is_waived,
            can_return=payment.state == "held" and not enforcement.find_return_error(),
            approved_action=payment.approved_action,
            first_approver=approvers.get(approver),
        )
    return tuple(views.values())


def _describe_status(enforcement: Enforcement) -> str:
    state = enforcement.payment.state
    is_unapplied = derive_hit_id(NO_MESSAGE, enforcement.payment.digest) in enforcement.hits
    if enforcement.payment.is_manual and state == "released":
        return "Released without a message. Credit it by hand, unless it is already credited."
    if enforcement.payment.is_manual and state == "held" and not enforcement.is_cleared:
        return "Its late message has a hit. You may already have credited it by hand."
    if state == "held" and is_unapplied:
        return "Your reports show it as unapplied. Credit no customer before it is released."
    if state == "held" and not enforcement.has_message:
        return (
            "The payment came without a message, so only its accounts were screened, and your "
            "payment hub may already have credited it."
        )
    return _STATUS_TEXTS[state]
