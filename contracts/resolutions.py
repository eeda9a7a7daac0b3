"""The contract that captures, voids, cancels, releases or denies a pending instruction.

A sender who may not take the action gets NOT_PENDING whether or not the instruction exists, because
a payee could otherwise find out that a payment is held for review. A rejected `Resolve` leaves the
instruction pending.
"""

from typing import Final

from tallystick.contracts import outcomes, pending
from tallystick.contracts.aml.controls import Credit
from tallystick.contracts.authorization import meets_threshold
from tallystick.contracts.holds import recall_held
from tallystick.contracts.outcomes import Decision, rejected
from tallystick.contracts.pending import Pending
from tallystick.contracts.queues.interbank import find_pending_stop_reason
from tallystick.contracts.restrictions import may_recall
from tallystick.contracts.reviewers import approve_release, is_same_customer, may_decide
from tallystick.contracts.seeds import find_approval_key
from tallystick.contracts.state import Account, WorkingSet, decode_record
from tallystick.network.proofs.hold_records import FirstApproval
from tallystick.network.proofs.pending_records import (
    APPROVAL_RECORD,
    ApprovalRecord,
    PendingRecord,
    PendingState,
    pending_key,
)
from tallystick.network.proofs.receipts import Cause
from tallystick.network.wire.reason_codes import BY_NUMBER, RejectReason
from tallystick.network.wire.transactions import Resolve
from tallystick.network.wire.transactions.instructions import ResolveAction

_NOT_PENDING: Final = rejected(RejectReason.NOT_PENDING)
_BY_CAPTURER: Final = (ResolveAction.CAPTURE, ResolveAction.VOID)
_ENDS: Final[dict[int, tuple[Cause, RejectReason]]] = {
    ResolveAction.DENY: (Cause.DENIED, RejectReason.DENIED),
    ResolveAction.CANCEL: (Cause.CANCELLED, RejectReason.CANCELLED),
    ResolveAction.VOID: (Cause.CANCELLED, RejectReason.VOIDED),
}


def resolve(working: WorkingSet, wish: Resolve, sender: Account) -> Decision:
    """Apply an action to a pending instruction, which may have begun in this same block."""
    payer = working.accounts[wish.payer]
    if payer is None:
        return _NOT_PENDING
    key = pending_key(payer.participant, wish.payer, wish.payment_id)
    record = pending.record_at(working, key)
    if record is None or record.digest != wish.payment:
        is_denial = wish.action == ResolveAction.DENY
        return recall_held(working, wish, payer) if is_denial else _NOT_PENDING
    if not _is_entitled(working, wish, sender, payer, record):
        return _NOT_PENDING
    if not record.state:
        return _already_ended(wish, record)
    found = pending.opened(key, record)
    asset = found.instruction.own_legs[0].asset
    captures = wish.action == ResolveAction.CAPTURE
    if wish.asset != asset or not (
        captures or wish.amount_minor == found.instruction.totals()[asset]
    ):
        return outcomes.PAYMENT_DIFFERS
    if record.until_ms < working.time_ms:
        return _overdue(working, wish, found)
    if captures:
        return _capture(working, wish, found)
    if wish.action == ResolveAction.RELEASE:
        return _release(working, wish, sender, payer, found)
    if wish.action == ResolveAction.CANCEL and record.state == PendingState.CAPTURE:
        return rejected(RejectReason.NOT_CANCELLABLE)
    cause, reason = _ENDS[wish.action]
    is_queued = record.state == PendingState.QUEUED
    pending.reject(working, found, cause, RejectReason.REVOKED if is_queued else reason)
    return outcomes.SETTLED


def _is_entitled(
    working: WorkingSet, wish: Resolve, sender: Account, payer: Account, record: PendingRecord
) -> bool:
    if wish.action in _BY_CAPTURER:
        return wish.account == record.capturer
    if wish.action == ResolveAction.CANCEL:
        return wish.account == wish.payer
    assets = dict(record.reserved)
    if wish.action == ResolveAction.DENY and may_recall(working, wish.account, wish.payer, assets):
        return True
    if sender.participant != payer.participant or not may_decide(working, wish.account, sender):
        return False
    # A reviewer or root account must not take back its own authorization.
    is_authorization = record.state == PendingState.CAPTURE
    return not (is_authorization and is_same_customer(working, wish.account, wish.payer))


def _already_ended(wish: Resolve, marker: PendingRecord) -> Decision:
    """Tell a capturer how the authorization ended."""
    if wish.action not in _BY_CAPTURER:
        return _NOT_PENDING
    return rejected(BY_NUMBER[marker.reason] if marker.reason else RejectReason.ALREADY_CAPTURED)


def _overdue(working: WorkingSet, wish: Resolve, found: Pending) -> Decision:
    """Let any action that ends the instruction free its funds, without waiting for the sweep."""
    if wish.action == ResolveAction.CAPTURE:
        return rejected(RejectReason.AUTHORIZATION_EXPIRED)
    if wish.action == ResolveAction.RELEASE:
        return _NOT_PENDING
    pending.expire(working, found)
    return outcomes.SETTLED


def _capture(working: WorkingSet, wish: Resolve, found: Pending) -> Decision:
    """Capture an authorization. It stays valid if the payer's keys have been replaced."""
    (leg,) = found.instruction.legs
    if wish.amount_minor > leg.amount_minor:
        return rejected(RejectReason.CAPTURE_TOO_LARGE)
    if stop_reason := find_pending_stop_reason(working, found.instruction):
        return rejected(stop_reason)
    moved, credit = (
        (wish.amount_minor,),
        Credit(leg.debtor, leg.creditor, leg.asset, wish.amount_minor),
    )
    if pending.is_stopped(working, found, moved) or not working.controls.admit(
        [credit], wish.payment
    ):
        return outcomes.DECLINED
    pending.settle(working, found, Cause.POSTED, moved)
    return outcomes.SETTLED


def _release(
    working: WorkingSet, wish: Resolve, sender: Account, payer: Account, found: Pending
) -> Decision:
    """Release a held instruction, or record the first of two approvals.

    As for a held `Payment`, the decision settles even if the instruction is then rejected.
    """
    _, record, instruction = found
    if record.state != PendingState.REVIEW:
        return _NOT_PENDING
    key = find_approval_key(working, instruction.account, payer, record.digest)
    stored = decode_record(APPROVAL_RECORD, working.record(key))
    earlier = () if stored is None else (stored.approval,)
    result = approve_release(working, wish, sender, instruction, record.reserved, earlier)
    if isinstance(result, Decision):
        return result
    if isinstance(result, FirstApproval):
        working.written[key] = APPROVAL_RECORD.encode(ApprovalRecord(1, result))
        return outcomes.SETTLED
    if stop_reason := find_pending_stop_reason(working, instruction):
        return rejected(stop_reason)
    moved, due = instruction.own_amounts, pending.credits_of(instruction.legs)
    if not meets_threshold(payer, instruction.witnesses):
        pending.reject(working, found, Cause.RELEASED, RejectReason.KEYS_REPLACED)
    elif pending.is_stopped(working, found, moved) or not working.controls.admit(due, wish.payment):
        pending.reject(working, found, Cause.RELEASED, RejectReason.DECLINED)
    else:
        pending.settle(working, found, Cause.RELEASED, moved)
    return outcomes.SETTLED
