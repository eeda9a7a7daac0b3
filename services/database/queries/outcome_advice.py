"""Chooses the advice for a payment's outcome, taking the payer's queue into account."""

from typing import Final

from sqlalchemy import or_, select

from tallystick.network.proofs.pending_records import PendingState
from tallystick.network.proofs.receipts import Status
from tallystick.network.wire.reason_codes import RejectReason
from tallystick.services.database.queries.entry_advice import advice_for_entry
from tallystick.services.database.queries.name_lookup import (
    lookup_account_number,
    lookup_asset_number,
)
from tallystick.services.database.queries.payments import get_payment_legs
from tallystick.services.database.queries.rejection_advice import Advice
from tallystick.services.database.queries.running_totals import fetch_running_totals
from tallystick.services.database.read_snapshot import ReadSnapshot
from tallystick.services.database.view_models import IndexedPayment
from tallystick.services.database.visibility import Viewer

_BEHIND_QUEUE_ADVICE: Final = Advice(
    "A more urgent payment is queued",
    "No money was moved. The account had enough funds, but an urgent or high payment in its queue "
    "must settle first. Queue this payment, or fund or cancel the other one.",
)


def explain_outcome(snapshot: ReadSnapshot, viewer: Viewer, payment: IndexedPayment) -> Advice:
    """Return the advice for a payment. The ledger reports one behind the queue as unfunded."""
    if (
        payment.reason is RejectReason.INSUFFICIENT_FUNDS
        and payment.status is Status.REJECTED
        and not viewer.is_customer
        and payment.asset is not None
        and len(get_payment_legs(snapshot, viewer, payment.place)) == 1
        and _was_behind_queue(snapshot, payment, payment.asset.code, payment.asked_minor or 0)
    ):
        return _BEHIND_QUEUE_ADVICE
    return advice_for_entry(payment)


def _was_behind_queue(
    snapshot: ReadSnapshot, payment: IndexedPayment, code: str, amount_minor: int
) -> bool:
    """Return whether the payer had the funds for a payment while another one was queued."""
    payer = lookup_account_number(snapshot, payment.payer.account)
    asset = lookup_asset_number(snapshot, code)
    position = payment.place.position
    waits = snapshot.tables.waits.c
    if fetch_running_totals(snapshot, payer, asset, position).balance_minor < amount_minor:
        return False
    query = select(waits.position).where(
        waits.payer == payer,
        or_(waits.ended.is_(None), waits.ended > position),
        waits.position < position,
        waits.asset == asset,
        waits.state == int(PendingState.QUEUED),
    )
    return snapshot.connection.scalar(query.limit(1)) is not None
