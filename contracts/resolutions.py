"""The contract that captures, voids, cancels, releases or denies a pending instruction.

A sender who may not take the action gets NOT_PENDING whether or not the instruction exists, because
a payee could otherwise find out that a payment is held for review. A rejected `Resolve` leaves the
instruction pending.
"""

from typing import Final

from tallystick.common.errors import require_present
from tallystick.contracts import outcomes, pending
from tallystick.contracts.aml.controls import Credit
from tallystick.contracts.bank_status import is_suspended
from tallystick.contracts.holds import recall_held_payment
from tallystick.contracts.key_history import include_former_keys
from tallystick.contracts.outcomes import Decision, rejected_decision
from tallystick.contracts.pauses import is_paused
from tallystick.contracts.pending import Pending
from tallystick.contracts.queues.interbank import find_pending_stop_reason
from tallystick.contracts.restrictions import may_recall
from tallystick.contracts.reviewers import (
    approve_release,
    can_review,
    get_signer,
    is_same_customer,
)
from tallystick.contracts.seeds import find_approval_key
from tallystick.contracts.signing_limits import is_authorized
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
from tallystick.network.wire.transactions import Attest, Instruction, Resolve
from tallystick.network.wire.transactions.instructions import ResolveAction

_NOT_PENDING: Final = rejected_decision(RejectReason.NOT_PENDING)
_CAPTURER_ACTIONS: Final = (ResolveAction.CAPTURE, ResolveAction.VOID)
_REJECTION_BY_ACTION: Final[dict[int, tuple[Cause, RejectReason]]] = {
    ResolveAction.DENY: (Cause.DENIED, RejectReason.DENIED),
    ResolveAction.CANCEL: (Cause.CANCELLED, RejectReason.CANCELLED),
    ResolveAction.VOID: (Cause.CANCELLED, RejectReason.VOIDED),
}


def resolve_instruction(working_set: WorkingSet, resolution: Resolve, sender: Account) -> Decision:
    """Apply an action to a pending instruction, which may have begun in this same block."""
    payer = working_set.accounts[resolution.payer]
    if payer is None:
        return _NOT_PENDING
    key = pending_key(payer.participant, resolution.payer, resolution.payment_id)
    record = pending.read_pending_record(working_set, key)
    if record is None or record.digest != resolution.payment:
        is_denial = resolution.action == ResolveAction.DENY
        return recall_held_payment(working_set, resolution, payer) if is_denial else _NOT_PENDING
    if not _may_resolve(working_set, resolution, sender, payer, key, record):
        return _NOT_PENDING
    if not record.state:
        return _reject_already_ended(resolution, record)
    pending_payment = pending.decode_pending(key, record)
    instruction = pending_payment.instruction
    asset = instruction.own_legs[0].asset
    if resolution.asset != asset:
        return outcomes.PAYMENT_DIFFERS
    is_capture = resolution.action == ResolveAction.CAPTURE
    if not is_capture and resolution.amount_minor != instruction.totals_by_asset()[asset]:
        return outcomes.PAYMENT_DIFFERS
    if record.until_ms < working_set.time_ms:
        return _resolve_overdue(working_set, resolution, pending_payment)
    return _apply_action(working_set, resolution, sender, payer, pending_payment)


def _apply_action(
    working_set: WorkingSet,
    resolution: Resolve,
    sender: Account,
    payer: Account,
    pending_payment: Pending,
) -> Decision:
    """Capture, release or reject a pending instruction, once the resolution is authorized."""
    record = pending_payment.record
    if resolution.action == ResolveAction.CAPTURE:
        return _capture_authorization(working_set, resolution, pending_payment)
    is_bank_void = resolution.action == ResolveAction.DENY and record.state == PendingState.CAPTURE
    if is_bank_void and is_suspended(working_set, sender.participant):
        return rejected_decision(RejectReason.BANK_SUSPENDED)
    obeys_pause = record.state == PendingState.REVIEW and resolution.action != ResolveAction.DENY
    if working_set.level.guards_pending and resolution.action == ResolveAction.CANCEL:
        obeys_pause = record.state != PendingState.CAPTURE  # which can never be cancelled
    if obeys_pause and is_paused(working_set, resolution.payer, record.digest):
        return outcomes.DECLINED
    if resolution.action == ResolveAction.RELEASE:
        return _release_instruction(working_set, resolution, sender, payer, pending_payment)
    if resolution.action == ResolveAction.CANCEL and record.state == PendingState.CAPTURE:
        return rejected_decision(RejectReason.NOT_CANCELLABLE)
    cause, reason = _REJECTION_BY_ACTION[resolution.action]
    if record.state == PendingState.QUEUED:
        reason = RejectReason.REVOKED
    pending.reject(working_set, pending_payment, cause, reason)
    return outcomes.SETTLED


def _may_resolve(
    working_set: WorkingSet,
    resolution: Resolve,
    sender: Account,
    payer: Account,
    key: bytes,
    record: PendingRecord,
) -> bool:
    if resolution.action in _CAPTURER_ACTIONS:
        return resolution.account == record.capturer
    if resolution.action == ResolveAction.CANCEL:
        return resolution.account == resolution.payer
    assets = dict(record.reserved)
    is_denial = resolution.action == ResolveAction.DENY
    if is_denial and may_recall(working_set, resolution.account, resolution.payer, assets):
        return True
    is_same_bank = sender.participant == payer.participant
    if not (is_same_bank and can_review(working_set, resolution.account, sender)):
        return False
    if record.state != PendingState.CAPTURE:
        return True
    authorization = pending.decode_pending(key, record).instruction
    return not is_own_payment(working_set, resolution, authorization)


def is_own_payment(working_set: WorkingSet, action: Resolve | Attest, payment: Instruction) -> bool:
    """Return whether the sender of an action is the payer, who cannot take an authorization back.

    That includes the accounts of the payer's customer and, from level 8, those with a key that
    signed the payment. The payer's other keys prove nothing, because an account can list any public
    key, including those of its bank's attester and reviewers.
    """
    if is_same_customer(working_set, action.account, payment.account):
        return True
    if not working_set.level.guards_pending:
        return False
    sender_keys = include_former_keys(working_set, *get_signer(action))
    return not sender_keys.isdisjoint(get_signer(payment).keys)


def _reject_already_ended(resolution: Resolve, marker: PendingRecord) -> Decision:
    """Tell a capturer how the authorization ended."""
    if resolution.action not in _CAPTURER_ACTIONS:
        return _NOT_PENDING
    return rejected_decision(
        BY_NUMBER[marker.reason] if marker.reason else RejectReason.ALREADY_CAPTURED
    )


def _resolve_overdue(
    working_set: WorkingSet, resolution: Resolve, pending_payment: Pending
) -> Decision:
    """Let any action that ends the instruction free its funds, without waiting for the sweep."""
    if resolution.action == ResolveAction.CAPTURE:
        return rejected_decision(RejectReason.AUTHORIZATION_EXPIRED)
    if resolution.action == ResolveAction.RELEASE:
        return _NOT_PENDING
    pending.expire(working_set, pending_payment)
    return outcomes.SETTLED


def _capture_authorization(
    working_set: WorkingSet, resolution: Resolve, pending_payment: Pending
) -> Decision:
    """Capture an authorization. It stays valid if the payer's keys have been replaced."""
    (leg,) = pending_payment.instruction.legs
    if resolution.amount_minor > leg.amount_minor:
        return rejected_decision(RejectReason.CAPTURE_TOO_LARGE)
    stop_reason = find_pending_stop_reason(working_set, pending_payment.instruction)
    if stop_reason is RejectReason.BUSINESS_DAY_CLOSED:  # the payer's queue is confidential
        return rejected_decision(stop_reason)
    amounts = (resolution.amount_minor,)
    credit = Credit(leg.debtor, leg.creditor, leg.asset, resolution.amount_minor)
    is_stopped = stop_reason is not None or pending.is_stopped(
        working_set, pending_payment, amounts
    )
    if not working_set.controls.admit_credits([credit], resolution.payment, is_stopped):
        return outcomes.DECLINED
    pending.settle(working_set, pending_payment, Cause.POSTED, amounts)
    return outcomes.SETTLED


def _release_instruction(
    working_set: WorkingSet,
    resolution: Resolve,
    sender: Account,
    payer: Account,
    pending_payment: Pending,
) -> Decision:
    """Release a held instruction, or record the first of two approvals.

    As for a held `Payment`, the decision settles even if the instruction is then rejected.
    """
    _, record, instruction = pending_payment
    if record.state != PendingState.REVIEW:
        return _NOT_PENDING
    key = find_approval_key(working_set, instruction.account, payer, record.digest)
    approval_record = decode_record(APPROVAL_RECORD, working_set.record(key))
    earlier_approvals = () if approval_record is None else (approval_record.approval,)
    result = approve_release(
        working_set, resolution, sender, instruction, record.reserved, earlier_approvals
    )
    if isinstance(result, Decision):
        return result
    if isinstance(result, FirstApproval):
        working_set.written_records[key] = APPROVAL_RECORD.encode(ApprovalRecord(1, result))
        return outcomes.SETTLED
    if stop_reason := find_pending_stop_reason(working_set, instruction):
        return rejected_decision(stop_reason)
    complete_release(working_set, pending_payment)
    return outcomes.SETTLED


def complete_release(working_set: WorkingSet, pending_payment: Pending) -> None:
    """Settle a released instruction, or reject it if it can no longer settle."""
    instruction = pending_payment.instruction
    payer = require_present(
        working_set.accounts[instruction.account], "a held payment has no payer"
    )
    amounts = instruction.sender_leg_amounts
    incoming_credits = pending.legs_to_credits(instruction.legs)
    if not is_authorized(working_set, instruction, payer):
        pending.reject(working_set, pending_payment, Cause.RELEASED, RejectReason.KEYS_REPLACED)
        return
    is_stopped = pending.is_stopped(working_set, pending_payment, amounts)
    digest = pending_payment.record.digest
    if is_stopped or not working_set.controls.admit_credits(incoming_credits, digest):
        pending.reject(working_set, pending_payment, Cause.RELEASED, RejectReason.DECLINED)
    else:
        pending.settle(working_set, pending_payment, Cause.RELEASED, amounts)
