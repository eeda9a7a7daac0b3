"""Shows a case's stopped payments, and applies its officers' decisions on them."""

from collections.abc import Collection
from dataclasses import replace
from typing import Final, NamedTuple

from sqlalchemy import select

from tallystick.network.wire.errors import Refused, bad_field_error
from tallystick.network.wire.reason_codes import RejectReason
from tallystick.services.compliance.alerts import alert_id
from tallystick.services.compliance.cases.freezes import has_plain_freeze
from tallystick.services.compliance.cases.pending_payments import PaymentHit, describe_hits
from tallystick.services.compliance.cases.store import CaseKey, EventKind, NewEvent
from tallystick.services.compliance.cases.views import StoppedPaymentView
from tallystick.services.compliance.screening import signed_log
from tallystick.services.compliance.stops import store
from tallystick.services.compliance.stops.decisions import FINISHED_PHASES, Phase, Verdict
from tallystick.services.compliance.stops.facts import Stop, read_stops
from tallystick.services.compliance.stops.orders import sign_order
from tallystick.services.compliance.stops.signatures import PaymentAction
from tallystick.services.compliance.stops.views import (
    REFUSED_PHASES,
    Description,
    PaymentState,
    describe,
    find_return_error,
)
from tallystick.services.database.queries.name_lookup import load_assets_by_code
from tallystick.services.database.read_snapshot import ReadSnapshot
from tallystick.services.database.tables.alerts import ALERTS
from tallystick.services.database.tables.cases import CASE_EVENTS, CASES
from tallystick.services.database.visibility import Viewer

_ACTION_NAMES: Final[dict[PaymentAction, str]] = {"return_payment": "return", "waive_step": "waive"}
_STILL_FROZEN: Final = (
    "The account's debits are still stopped. Unless there is another reason, reviewers must lift "
    "that on its controls page."
)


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
    payments = store.load_by_id(snapshot.connection, bank, [payment_id])
    for stop in read_stops(snapshot, [item for item in payments if item.payer == payer][:1]):
        payment = stop.payment
        hits = describe_hits(snapshot, viewer, payment.digest, stop.hits, compliance)
        return PaymentScreening(payment.is_incoming, describe(stop).state, payment.stopped_ms, hits)
    return None


def read_case_stops(snapshot: ReadSnapshot, key: CaseKey) -> dict[str, Stop]:
    """Return the stopped payments of a case's alerts, by alert id."""
    query = select(ALERTS.c.key, ALERTS.c.digest).filter_by(bank=key.bank, case_number=key.number)
    alerts = snapshot.connection.execute(query.order_by(ALERTS.c.number)).all()
    digests = {alert.digest for alert in alerts if alert.digest}
    stops = read_stops(snapshot, store.load_by_digest(snapshot.connection, key.bank, digests))
    by_digest = {stop.payment.digest: stop for stop in stops}
    return {alert_id(row.key): by_digest[row.digest] for row in alerts if row.digest in by_digest}


def describe_in_case(snapshot: ReadSnapshot, stop: Stop) -> Description:
    """Return `describe`, with the plain freeze that stands in for a customer's obstructed block."""
    description, payment, facts = describe(stop), stop.payment, stop.facts
    is_obstructed = not facts.is_pooled and stop.block.placed_minor < payment.amount_minor
    if is_obstructed and has_plain_freeze(snapshot, payment.bank, payment.account):
        if stop.phase in REFUSED_PHASES:
            outstanding = f"{description.outstanding} The account's debits are stopped instead."
            return description._replace(outstanding=outstanding)
        if stop.phase in FINISHED_PHASES and facts.verdict is Verdict.CLEAR:
            return description._replace(outstanding=_STILL_FROZEN)
    return description


def build_payment_views(snapshot: ReadSnapshot, key: CaseKey) -> tuple[StoppedPaymentView, ...]:
    """Return a case's incoming payments, and the outgoing ones that need attention."""
    views: dict[bytes, StoppedPaymentView] = {}
    for alert, stop in read_case_stops(snapshot, key).items():
        payment, description = stop.payment, describe_in_case(snapshot, stop)
        is_refunded_under_hit = (
            stop.phase is Phase.RELEASED and stop.facts.verdict is not Verdict.CLEAR
        )
        is_shown = payment.is_incoming or description.outstanding or is_refunded_under_hit
        if payment.digest in views or not is_shown:
            continue
        if (asset := load_assets_by_code(snapshot, [payment.asset]).get(payment.asset)) is None:
            continue
        approved_action, first_approver = find_first_approval(snapshot, stop)
        views[payment.digest] = StoppedPaymentView(
            reference=payment.digest.hex(),
            alert=alert,
            hits=tuple(hit_id.hex() for hit_id in stop.hits),
            is_incoming=payment.is_incoming,
            account=payment.account,
            asset=asset,
            amount_minor=payment.amount_minor,
            blocked_minor=stop.facts.blocked_minor,
            is_waived=stop.facts.is_waived,
            can_waive=not _find_waiver_error(stop, description),
            approved_action=approved_action,
            first_approver=first_approver,
            **description._asdict(),
        )
    return tuple(views.values())


def find_first_approval(snapshot: ReadSnapshot, stop: Stop) -> tuple[str | None, str | None]:
    """Return the action that waits for a second signature and its first signer, or two Nones."""
    for action, name in _ACTION_NAMES.items():
        release = stop.build_release(action)
        if signer := signed_log.find_first_signer(snapshot.connection, stop.payment.bank, release):
            return name, signer
    return None, None


def find_cases_to_cosign(
    snapshot: ReadSnapshot, bank: int, own_authors: Collection[str]
) -> set[int]:
    """Return the open cases in which another officer has signed a return or a waiver first."""
    events, cases = CASE_EVENTS.c, CASES.c
    is_open = select(cases.number).filter_by(bank=bank, number=events.case_number, closed_ms=None)
    kinds = EventKind.RETURN_APPROVED.value, EventKind.WAIVER_APPROVED.value
    query = select(events.case_number, events.alert, events.author).filter_by(bank=bank)
    query = query.where(events.kind.in_(kinds), is_open.exists()).order_by(events.number)
    authors = {
        (number, alert): author for number, alert, author in snapshot.connection.execute(query)
    }
    return {
        number
        for (number, alert), author in authors.items()
        if author not in own_authors
        and (stop := read_case_stops(snapshot, CaseKey(bank, number)).get(alert))
        and any(find_first_approval(snapshot, stop))
    }


def require_payments_enforced(snapshot: ReadSnapshot, key: CaseKey) -> None:
    """Refuse to close a case while the ledger has not done what its decided hits require."""
    for stop in read_case_stops(snapshot, key).values():
        description = describe_in_case(snapshot, stop)
        if not _find_waiver_error(stop, description):
            advice = "To close the case without this step, waive it with a reason."
            if description.is_in_progress:
                advice = "Try again in a moment. Waive the step only if it takes minutes."
            raise bad_field_error(
                f"Payment {stop.payment.digest.hex()[:12]} keeps the case open. "
                f"{description.outstanding} {advice}"
            )


def decide_payment(
    snapshot: ReadSnapshot, key: CaseKey, event: NewEvent, signature: str, user: str
) -> NewEvent:
    """Sign a return or a waiver, and return the event to append.

    `snapshot` belongs to the caller's write transaction, which holds the bank's lock.
    """
    if (stop := read_case_stops(snapshot, key).get(event.alert)) is None:
        raise Refused(RejectReason.NOT_FOUND, f"Case {key.number} has no such stopped payment.")
    action: PaymentAction
    if event.kind is EventKind.RETURN_ORDERED:
        action, first_kind = "return_payment", EventKind.RETURN_APPROVED
        error = find_return_error(stop)
    else:
        action, first_kind = "waive_step", EventKind.WAIVER_APPROVED
        error = _find_waiver_error(stop, describe_in_case(snapshot, stop))
    if error:
        raise bad_field_error(error)
    policy = signed_log.read_policy(snapshot.connection, key.bank)
    release = stop.build_release(action)
    is_complete = sign_order(snapshot.connection, stop, release, signature)
    text = signed_log.name_signer(policy, release, signature, user, event.text)
    return replace(event, kind=event.kind if is_complete else first_kind, text=text)


def _find_waiver_error(stop: Stop, description: Description) -> str:
    if stop.facts.verdict is Verdict.OPEN:
        return "Clear or confirm the payment's hits first."
    if stop.facts.is_waived or not description.outstanding:
        return "The payment has no outstanding step."
    return ""
