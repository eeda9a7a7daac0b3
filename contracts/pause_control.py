"""The contract with which a bank pauses, resumes or ends one of its own pending payments.

The sender is the bank's attester, which acts on sanctions hits, or its root account. The payment
is looked up under the sender's bank, so no bank can reach another bank's payments.
"""

from typing import Final

from msgspec.structs import replace

from tallystick.contracts import attestations, holds, outcomes, pending
from tallystick.contracts.authorization import ROOT_SERIAL
from tallystick.contracts.bank_status import is_suspended
from tallystick.contracts.outcomes import Decision, rejected_decision
from tallystick.contracts.pauses import read_pause, write_pause
from tallystick.contracts.pending import Pending
from tallystick.contracts.queues.interbank import find_pending_stop_reason
from tallystick.contracts.resolutions import complete_release
from tallystick.contracts.roles import is_bank_attester
from tallystick.contracts.state import Account, WorkingSet
from tallystick.network.proofs.hold_records import held_payment_key
from tallystick.network.proofs.payment_events import own_legs
from tallystick.network.proofs.pending_records import PauseRecord, PendingState, pending_key
from tallystick.network.proofs.queue_records import NEVER_MS
from tallystick.network.proofs.receipts import Cause
from tallystick.network.wire.digest import ZERO
from tallystick.network.wire.reason_codes import RejectReason
from tallystick.network.wire.transactions import Attest, Instruction, Payment, Subject
from tallystick.network.wire.transactions.controls import PauseAction, RestrictionFlag

_NOT_PENDING: Final = rejected_decision(RejectReason.NOT_PENDING)
_ACCOUNT_BYTES: Final = 20


def attest_or_pause(working_set: WorkingSet, transaction: Attest, sender: Account) -> Decision:
    """Apply a `PauseAction`, or store any other attestation.

    A pause is rejected with the first that applies of NOT_APPROVED, NOT_PENDING, BANK_SUSPENDED
    (for an authorization) and STALE.
    """
    if transaction.subject != Subject.PAUSE:
        return attestations.attest(working_set, transaction, sender)
    is_root = sender.serial == ROOT_SERIAL
    is_permitted = is_root or is_bank_attester(working_set, transaction.account, sender)
    if not is_permitted or transaction.value not in tuple(PauseAction):
        return outcomes.NOT_APPROVED
    if transaction.payload_root == ZERO:
        return _apply_to_held_payment(working_set, transaction, sender.participant)
    return _apply_to_instruction(working_set, transaction, sender.participant)


def _apply_to_held_payment(working_set: WorkingSet, transaction: Attest, bank: int) -> Decision:
    """Pause, resume or end the held payment whose digest is `transaction.basis`."""
    key = held_payment_key(bank, transaction.basis)
    record = holds.read_held_record(working_set, key)
    if record is None or working_set.state.record(key) is None:
        return _NOT_PENDING
    payment = holds.decode_held_payment(record)
    if payment.valid_until_ms < working_set.time_ms:
        return _NOT_PENDING
    pause = _update_pause(working_set, transaction, payment.account, transaction.basis)
    if pause is None:
        return outcomes.STALE
    if transaction.value == PauseAction.END:
        holds.resolve_held_payment(working_set, key, record, Cause.DENIED)
    elif pause.is_released and _may_release(working_set, payment):
        holds.resolve_held_payment(working_set, key, record, Cause.RELEASED)
    return outcomes.SETTLED


def _apply_to_instruction(working_set: WorkingSet, transaction: Attest, bank: int) -> Decision:
    """Pause, resume or end a pending instruction.

    The attestation carries the payer's account in `payload_root` and the payment id in `basis`.
    """
    payer_id = transaction.payload_root[-_ACCOUNT_BYTES:]
    key = pending_key(bank, payer_id, transaction.basis)
    record = pending.read_pending_record(working_set, key)
    if record is None or not record.state or record.until_ms < working_set.time_ms:
        return _NOT_PENDING
    stops_capture = record.state == PendingState.CAPTURE and transaction.value != PauseAction.RESUME
    if stops_capture and is_suspended(working_set, bank):
        return rejected_decision(RejectReason.BANK_SUSPENDED)
    pause = _update_pause(working_set, transaction, payer_id, record.digest)
    if pause is None:
        return outcomes.STALE
    payment = pending.decode_pending(key, record)
    is_queued = record.state == PendingState.QUEUED
    if transaction.value == PauseAction.END:
        reason = RejectReason.REVOKED if is_queued else RejectReason.DENIED
        pending.reject(working_set, payment, Cause.DENIED, reason)
    elif is_queued:
        _reschedule_queued(working_set, bank, payment, pause.is_paused)
    elif pause.is_released and _may_release(working_set, payment.instruction):
        complete_release(working_set, payment)
    return outcomes.SETTLED


def _may_release(working_set: WorkingSet, payment: Payment | Instruction) -> bool:
    """Return whether a resumed hold can settle now without a reviewer.

    It cannot if the payer has been placed under manual review since it was held.
    """
    profiles = (working_set.controls.profiles[leg.debtor, leg.asset] for leg in own_legs(payment))
    if any(profile and profile.flags & RestrictionFlag.REVIEW for profile in profiles):
        return False
    return find_pending_stop_reason(working_set, payment) is None


def _update_pause(
    working_set: WorkingSet, transaction: Attest, payer_id: bytes, digest: bytes
) -> PauseRecord | None:
    """Store and return the payment's new record, or return None if a later action was applied.

    Deadlines order the actions, so that one that was delayed cannot undo its successor.
    """
    old_record = read_pause(working_set, payer_id, digest) or PauseRecord(
        format=1, is_paused=False, releases=False, action_until_ms=0
    )
    if transaction.valid_until_ms < old_record.action_until_ms:
        return None
    new_record = replace(
        old_record,
        is_paused=transaction.value != PauseAction.RESUME,
        action_until_ms=transaction.valid_until_ms,
    )
    write_pause(working_set, payer_id, digest, new_record)
    return new_record


def _reschedule_queued(
    working_set: WorkingSet, bank: int, payment: Pending, is_paused: bool
) -> None:
    """Keep a paused payment in its position, but never due, so that it blocks no other payment."""
    instruction = payment.instruction
    queue = working_set.queues.get_queue_for_update(bank, instruction.legs[0].asset)
    entry = queue.get(instruction.account, instruction.id)
    if is_paused:
        queue.reschedule(entry, NEVER_MS)
    elif entry.from_ms == NEVER_MS:
        queue.reschedule(entry, max(working_set.time_ms, instruction.earliest_ms))
