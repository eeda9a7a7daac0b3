"""The contract with which a bank pauses, resumes or ends one of its own pending payments.

The sender is the bank's attester, which acts on sanctions hits, or its root account. The payment
is looked up under the sender's bank, so no bank can reach another bank's payments.

This module also releases the holds that need no reviewer: after a possible match is cleared and,
from level 8, when a missing result arrives late.
"""

from typing import Final

from msgspec.structs import replace

from tallystick.common.errors import require_present
from tallystick.contracts import attestations, holds, outcomes, pending
from tallystick.contracts.aml.measures import Source
from tallystick.contracts.aml.rule_outcome import HOLD
from tallystick.contracts.authorization import ROOT_SERIAL
from tallystick.contracts.bank_status import is_suspended
from tallystick.contracts.blocked_amounts import build_attempts
from tallystick.contracts.hold_terms import (
    LateHit,
    clear_late_match,
    find_awaiting_payment,
    is_missing_result,
    read_hold_terms,
    record_late_hit,
)
from tallystick.contracts.outcomes import Decision, rejected_decision
from tallystick.contracts.pauses import pause_new_hold, read_pause, write_pause
from tallystick.contracts.pending import Pending
from tallystick.contracts.queues.interbank import find_pending_stop_reason
from tallystick.contracts.resolutions import complete_release, is_own_payment
from tallystick.contracts.roles import get_bank_role_holder, get_role_holder, is_bank_attester
from tallystick.contracts.state import Account, WorkingSet
from tallystick.network.proofs.aml_findings import Finding2
from tallystick.network.proofs.governance_records import ATTESTER, SERVICES
from tallystick.network.proofs.hold_records import held_payment_key
from tallystick.network.proofs.payment_events import own_legs
from tallystick.network.proofs.pending_records import PauseRecord, PendingState, pending_key
from tallystick.network.proofs.queue_records import NEVER_MS
from tallystick.network.proofs.receipts import Cause
from tallystick.network.wire.digest import ZERO
from tallystick.network.wire.reason_codes import RejectReason
from tallystick.network.wire.transactions import Attest, Instruction, Payment, Subject
from tallystick.network.wire.transactions.controls import (
    NOT_ASSESSED,
    POSSIBLE_MATCH,
    PauseAction,
    RestrictionFlag,
)

_NOT_PENDING: Final = rejected_decision(RejectReason.NOT_PENDING)
_ACCOUNT_BYTES: Final = 20


def attest_or_pause(working_set: WorkingSet, transaction: Attest, sender: Account) -> Decision:
    """Apply a `PauseAction`, or store any other attestation.

    A pause is rejected with the first that applies of NOT_APPROVED, NOT_PENDING, BANK_SUSPENDED
    (for an authorization) and STALE.
    """
    if transaction.subject != Subject.PAUSE:
        decision = attestations.attest(working_set, transaction, sender)
        if working_set.level.guards_pending and not decision.reason:
            _apply_late_result(working_set, transaction)
        return decision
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
    elif _may_release(working_set, payment, transaction.basis, pause):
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
    payment = pending.decode_pending(key, record)
    stops_capture = record.state == PendingState.CAPTURE and transaction.value != PauseAction.RESUME
    if (
        stops_capture
        and working_set.level.guards_pending
        and is_own_payment(working_set, transaction, payment.instruction)
    ):
        return _NOT_PENDING
    if stops_capture and is_suspended(working_set, bank):
        return rejected_decision(RejectReason.BANK_SUSPENDED)
    pause = _update_pause(working_set, transaction, payer_id, record.digest)
    if pause is None:
        return outcomes.STALE
    is_queued = record.state == PendingState.QUEUED
    if transaction.value == PauseAction.END:
        reason = RejectReason.REVOKED if is_queued else RejectReason.DENIED
        pending.reject(working_set, payment, Cause.DENIED, reason)
    elif is_queued:
        _reschedule_queued(working_set, bank, payment, pause.is_paused)
    elif _may_release(working_set, payment.instruction, record.digest, pause):
        complete_release(working_set, payment)
    return outcomes.SETTLED


def _apply_late_result(working_set: WorkingSet, attestation: Attest) -> None:
    """Release the hold that was waiting for this attestation, if nothing else stops it.

    A sanctions hit is recorded with the hold instead, because the attestation itself expires.
    From level 9, a hit of the network's service also denies the payment, as a timely one would.
    """
    digest = attestation.id
    awaited = find_awaiting_payment(working_set, digest)
    if awaited is None:
        return
    payer = require_present(working_set.accounts[awaited.payer], "a held payment has no payer")
    attester = get_bank_role_holder(working_set, payer.participant, ATTESTER)
    screener = get_role_holder(working_set, SERVICES[Subject.SCREENING])
    scorer = get_role_holder(working_set, SERVICES[Subject.SCORE])
    assessment = attestations.decode_assessment(attestation.subject, attestation.value)
    if assessment == NOT_ASSESSED or attestation.account not in (attester, screener, scorer):
        return
    if assessment.screening_hit:
        if attestation.account in (attester, screener):
            can_be_cleared = attestation.account != screener and attestation.value & POSSIBLE_MATCH
            hit = LateHit.POSSIBLE if can_be_cleared else LateHit.DEFINITE
            record_late_hit(working_set, awaited.payer, digest, hit)
        if attestation.account != screener or not working_set.level.denies_late_hits:
            return
    pause = read_pause(working_set, awaited.payer, digest)
    key = held_payment_key(payer.participant, digest)
    if (held_record := holds.read_held_record(working_set, key)) is not None:
        payment = holds.decode_held_payment(held_record)
        is_in_time = working_set.time_ms <= payment.valid_until_ms
        if assessment.screening_hit and _pause_for_hit(working_set, payment, digest):
            holds.resolve_held_payment(working_set, key, held_record, Cause.DENIED)
        elif is_in_time and _may_release(working_set, payment, digest, pause):
            holds.resolve_held_payment(working_set, key, held_record, Cause.RELEASED)
        return
    key = pending_key(payer.participant, awaited.payer, awaited.id)
    record = require_present(pending.read_pending_record(working_set, key), "a hold is missing")
    held = pending.decode_pending(key, record)
    is_in_time = working_set.time_ms <= record.until_ms
    if assessment.screening_hit and _pause_for_hit(working_set, held.instruction, digest):
        pending.reject(working_set, held, Cause.DENIED, RejectReason.DENIED)
    elif is_in_time and _may_release(working_set, held.instruction, digest, pause):
        complete_release(working_set, held)


def _pause_for_hit(working_set: WorkingSet, payment: Payment | Instruction, digest: bytes) -> bool:
    """Pause a hold if a row rejects its hit, so that its end blocks the funds. Return if so."""
    for asset, attempt in build_attempts(payment, digest).items():
        profile = working_set.controls.get_or_create_profile(payment.account, asset)
        rules = tuple(rule for rule in profile.rules.outgoing if rule.measure.blocks_amount)
        if profile.evaluate_rules(rules, attempt).blocks_amount:
            pause_new_hold(working_set, payment.account, digest, releases=False)
            return True
    return False


def _may_release(
    working_set: WorkingSet,
    payment: Payment | Instruction,
    digest: bytes,
    pause: PauseRecord | None,
) -> bool:
    """Return whether a hold can settle now without a reviewer.

    It cannot if the payer has been placed under manual review since it was held. From level 8, it
    must also have been counted towards every limit, which a hold from level 7 was not.
    """
    if pause is not None and pause.is_paused:
        return False
    if working_set.level.guards_pending:
        terms = read_hold_terms(working_set, payment.account, digest)
        if terms.needs_reviewer or terms.late_hit:
            return False
        if terms.lacks_result and not _are_results_clear(
            working_set, payment, digest, was_resumed=pause is not None
        ):
            return False
    elif pause is None or not pause.releases:
        return False
    profiles = (working_set.controls.profiles[leg.debtor, leg.asset] for leg in own_legs(payment))
    if any(profile and profile.flags & RestrictionFlag.REVIEW for profile in profiles):
        return False
    return find_pending_stop_reason(working_set, payment) is None


def _are_results_clear(
    working_set: WorkingSet, payment: Payment | Instruction, digest: bytes, *, was_resumed: bool
) -> bool:
    """Return whether the attestations now satisfy every row that reads one.

    Resuming a payment clears the bank's own possible match, but no other result.
    """
    for asset, attempt in build_attempts(payment, digest).items():
        profile = working_set.controls.get_or_create_profile(payment.account, asset)
        rules = tuple(rule for rule in profile.rules.outgoing if rule.measure.attested)
        for rule, fields in zip(
            rules, profile.evaluate_rules(rules, attempt).findings, strict=True
        ):
            finding = Finding2(*fields)
            if finding.outcome < HOLD:
                continue
            is_hit = rule.measure.blocks_amount and not is_missing_result(finding)
            for_network = rule.source is Source.NETWORK
            if not (
                is_hit
                and was_resumed
                and attestations.is_possible_match(working_set, profile.bank, digest, for_network)
            ):
                return False
    return True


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
    if working_set.level.guards_pending and not new_record.is_paused:
        clear_late_match(working_set, payer_id, digest)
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
