"""The rules for returning a payment that is held back, and for waiving an outstanding step.

Both need the signatures of two reviewers, as a clearance does.
"""

from dataclasses import replace

from sqlalchemy import Connection

from tallystick.network.wire.errors import Refused, bad_field_error
from tallystick.network.wire.reason_codes import RejectReason
from tallystick.services.compliance.cases.payment_enforcement import Enforcement
from tallystick.services.compliance.cases.stopped_payment_queries import read_case_enforcement
from tallystick.services.compliance.cases.store import CaseKey, EventKind, NewEvent
from tallystick.services.compliance.screening.releases import build_payment_release
from tallystick.services.compliance.screening.signed_log import (
    add_signature,
    name_signer,
    read_policy,
    withdraw_proposal,
)
from tallystick.services.compliance.screening.stopped_payments import (
    load_payment_hit_states,
    load_stopped_payments,
    update_payment,
)
from tallystick.services.database.read_snapshot import ReadSnapshot
from tallystick.services.database.tables.screening import STOPPED


def require_payments_enforced(snapshot: ReadSnapshot, key: CaseKey) -> None:
    """Refuse to close a case while the ledger has not done what its decided hits require."""
    for enforcement in read_case_enforcement(snapshot, key).values():
        payment = enforcement.payment
        step = enforcement.describe_outstanding_step()
        if step and not payment.is_waived and "open" not in enforcement.hits.values():
            advice = "To close the case without this step, waive it with a reason."
            if enforcement.is_in_progress:
                advice = "Try again in a moment. Waive the step only if it takes minutes."
            raise bad_field_error(
                f"Payment {payment.digest.hex()[:12]} keeps the case open. {step} {advice}"
            )


def read_alert_payment(snapshot: ReadSnapshot, key: CaseKey, alert: str) -> Enforcement:
    """Return the stopped payment of one of a case's alerts, or raise `Refused(NOT_FOUND)`."""
    if (enforcement := read_case_enforcement(snapshot, key).get(alert)) is None:
        raise Refused(RejectReason.NOT_FOUND, f"Case {key.number} has no such stopped payment.")
    free_minor = enforcement.free_minor  # the result outlives the snapshot
    return replace(enforcement, read_free_minor=lambda: free_minor)


def decide_payment(
    connection: Connection, enforcement: Enforcement, event: NewEvent, signature: str, user: str
) -> NewEvent:
    """Order a return or waive a step, and return the event to append. The caller holds the bank's
    lock, under which the payment and its hits are read again.
    """
    stored = load_stopped_payments(connection, STOPPED.c.digest == enforcement.payment.digest)
    if not stored:
        raise Refused(RejectReason.NOT_FOUND, "The payment has been erased.")
    payment = stored[0]
    hits = load_payment_hit_states(connection, payment)
    is_return = event.kind is EventKind.RETURN_ORDERED
    if error := _find_error(replace(enforcement, payment=payment, hits=hits), is_return):
        raise bad_field_error(error)
    action = "return" if is_return else "waive"
    policy = read_policy(connection, payment.bank)
    release = build_payment_release("return_payment" if is_return else "waive_step", payment)
    if payment.approved_action != action:  # a later decision has voided any first approval
        withdraw_proposal(connection, payment.bank, release.sentence)
    is_approved = add_signature(connection, payment.bank, release, signature)
    event = replace(event, text=name_signer(policy, release, signature, user, event.text))
    if not is_approved:
        update_payment(connection, payment, approved_action=action, first_approver=event.author)
        kind = EventKind.RETURN_APPROVED if is_return else EventKind.WAIVER_APPROVED
        return replace(event, kind=kind)
    changes = {"state": "returning", "refusal": ""} if is_return else {}
    is_updated = update_payment(
        connection,
        payment,
        is_waived=not is_return,
        due_ms=0,
        approved_action=None,
        first_approver=None,
        **changes,
    )
    if not is_updated:
        raise bad_field_error("The payment has just changed. Check it again.")
    return event


def _find_error(enforcement: Enforcement, is_return: bool) -> str:
    if is_return:
        if enforcement.payment.state != "held":
            return "Only an incoming payment that is still held back can be returned."
        return enforcement.find_return_error()
    if "open" in enforcement.hits.values():
        return "Clear or confirm the payment's hits first."
    if enforcement.payment.is_waived or not enforcement.describe_outstanding_step():
        return "The payment has no outstanding step."
    return ""
