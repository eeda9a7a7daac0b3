"""The contract for instructions: splits, authorizations and the sides of a deal.

The checks run in the order of a plain payment: deadline, assets and accounts, the payer's controls
for the total in each asset, funds, and the payees' controls when money moves.
`tallystick.contracts.deals` matches deals, and `tallystick.contracts.resolutions` ends what is
pending.
"""

from collections.abc import Mapping

from msgspec.structs import replace

from tallystick.contracts import deals, outcomes, pending
from tallystick.contracts.aml.measures.definition import Attempt
from tallystick.contracts.aml.rule_outcome import HOLD
from tallystick.contracts.blocked_amounts import build_attempts
from tallystick.contracts.clearance import (
    Clearance,
    check_debit,
    debit_immediately,
    deliver_credit,
    pause_for_screening_hit,
    record_hold,
)
from tallystick.contracts.deadlines import is_past_settle_by
from tallystick.contracts.outcomes import Decision, interim_decision, rejected_decision
from tallystick.contracts.queues import admission, interbank
from tallystick.contracts.roles import may_reserve
from tallystick.contracts.state import Account, WorkingSet
from tallystick.network.proofs.aml_findings import FINDINGS_MAX
from tallystick.network.proofs.pending_records import PendingState
from tallystick.network.proofs.receipts import Status
from tallystick.network.wire.reason_codes import RejectReason
from tallystick.network.wire.transactions import Instruction
from tallystick.network.wire.transactions.instructions import InstructionOption


def execute_instruction(
    working_set: WorkingSet, instruction: Instruction, debtor: Account
) -> Decision:
    """Settle an instruction, make it pending, or reject it without moving anything."""
    if is_past_settle_by(instruction.settle_by_ms, working_set.time_ms):
        return outcomes.EXPIRED
    timing_options = instruction.options & ~InstructionOption.MAY_HOLD.value
    if timing_options and not working_set.level.queues:
        return rejected_decision(RejectReason.QUEUES_NOT_ENABLED)
    error = _find_party_error(working_set, instruction)
    if error is None and timing_options:
        error = admission.find_timing_error(working_set, instruction)
    if error is None:
        error = interbank.find_instruction_stop_reason(working_set, instruction)
    if error is None and instruction.counterparty is not None:
        error = deals.check_commit_and_end_stale_side(working_set, instruction)
    if error is not None:
        return rejected_decision(error)

    digest = working_set.used_ids[instruction.account + instruction.id]
    attempts = build_attempts(instruction, digest)
    may_hold = bool(instruction.options & InstructionOption.MAY_HOLD)
    waits = admission.waits_for_free_funds(working_set, instruction)
    clearances = [
        check_debit(
            working_set, instruction, debtor, asset, attempt, may_hold, waits_for_funds=waits
        )
        for asset, attempt in attempts.items()
    ]
    clearance = _combine_clearances(clearances)
    queue_reason = None
    if instruction.options & InstructionOption.MAY_QUEUE.value and clearance.refusal is None:
        queue_reason = admission.find_queue_reason(
            working_set, instruction, debtor, clearance.funded
        )

    match = clearances[0].possible_match  # an instruction that may be queued has one leg
    is_paused = working_set.level.guards_pending and match is not None and match.is_only_obstacle
    if queue_reason is not None and clearance.action >= HOLD and not is_paused:
        # A payment cannot wait for a review and in the queue.
        decision = outcomes.DECLINED
    elif queue_reason is not None:
        attempt = attempts[instruction.legs[0].asset]
        decision = admission.enqueue(
            working_set, instruction, debtor, attempt, queue_reason, is_paused=is_paused
        )
    elif reason := clearance.get_reject_reason(may_hold):
        decision = rejected_decision(reason)
    else:
        decision = _apply_cleared_instruction(
            working_set, instruction, debtor, attempts, clearance.action
        )
    if decision.reason == RejectReason.A_PERSON_DECIDES.number:
        record_hold(working_set, instruction, attempts, clearances)
    decision = replace(decision, findings=clearance.findings, row_findings=clearance.row_findings)
    return pause_for_screening_hit(working_set, clearances, decision)


def _find_party_error(working_set: WorkingSet, instruction: Instruction) -> RejectReason | None:
    for leg in instruction.legs:
        if working_set.assets[leg.asset] is None:
            return RejectReason.UNKNOWN_ASSET
        if leg.debtor == leg.creditor:
            return RejectReason.SAME_ACCOUNT
        if working_set.accounts[leg.creditor] is None or working_set.accounts[leg.debtor] is None:
            return RejectReason.UNKNOWN_CREDITOR
    if instruction.is_authorization and working_set.accounts[instruction.capturer] is None:
        return RejectReason.UNKNOWN_CREDITOR
    return None


def _combine_clearances(clearances: list[Clearance]) -> Clearance:
    """Combine the results for several assets. If there are too many findings, keep the severe."""
    findings = tuple(finding for clearance in clearances for finding in clearance.findings)
    rows = [finding for clearance in clearances for finding in clearance.row_findings]
    if len(findings) + len(rows) > FINDINGS_MAX:
        rows = sorted(rows, key=lambda finding: -finding[2])[: FINDINGS_MAX - len(findings)]
    refusal = next(
        (clearance.refusal for clearance in clearances if clearance.refusal is not None), None
    )
    funded = all(clearance.funded for clearance in clearances)
    action = max(clearance.action for clearance in clearances)
    return Clearance(findings, rows, refusal, funded, action)


def _apply_cleared_instruction(
    working_set: WorkingSet,
    instruction: Instruction,
    debtor: Account,
    attempts: Mapping[str, Attempt],
    action: int,
) -> Decision:
    """Hold, reserve or settle an instruction that has passed the payer's checks."""
    if action == HOLD:
        return _reserve_funds(working_set, instruction, debtor, attempts, PendingState.REVIEW)
    if instruction.is_authorization:
        return _reserve_funds(working_set, instruction, debtor, attempts, PendingState.CAPTURE)
    is_deal = instruction.counterparty is not None
    first_side = deals.find_first_side(working_set, instruction) if is_deal else None
    if is_deal and first_side is None:
        return _reserve_funds(working_set, instruction, debtor, attempts, PendingState.COUNTERPARTY)
    is_other_side_stopped = False
    if first_side is not None:
        reason = interbank.find_pending_stop_reason(working_set, first_side.instruction)
        if reason is RejectReason.BUSINESS_DAY_CLOSED:  # the other side's queue is confidential
            return rejected_decision(reason)
        is_other_side_stopped = reason is not None or pending.is_stopped(
            working_set, first_side, first_side.instruction.sender_leg_amounts
        )
    digest = working_set.used_ids[instruction.account + instruction.id]
    all_credits = pending.legs_to_credits(instruction.legs)
    if not working_set.controls.admit_credits(all_credits, digest, is_other_side_stopped):
        return outcomes.DECLINED
    for asset, attempt in attempts.items():
        debit_immediately(working_set, instruction.account, debtor, asset, attempt)
    for credit in pending.legs_to_credits(instruction.own_legs):
        deliver_credit(working_set, credit)
    if first_side is not None:
        deals.settle_first_side(working_set, first_side)
    return outcomes.SETTLED


_REASONS = {
    PendingState.REVIEW: RejectReason.A_PERSON_DECIDES,
    PendingState.CAPTURE: RejectReason.AWAITING_CAPTURE,
    PendingState.COUNTERPARTY: RejectReason.AWAITING_COUNTERPARTY,
}


def _reserve_funds(
    working_set: WorkingSet,
    instruction: Instruction,
    debtor: Account,
    attempts: Mapping[str, Attempt],
    state: PendingState,
) -> Decision:
    """Store an instruction as pending in `state`, and count it unless it is held for review."""
    if not may_reserve(working_set, instruction.account, debtor):
        return rejected_decision(RejectReason.TOO_MANY_WAITING)
    if state is not PendingState.REVIEW:
        for asset, attempt in attempts.items():
            profile = working_set.controls.get_or_create_profile(instruction.account, asset)
            profile.record_deferred_payment(attempt)
    pending.store_pending(working_set, instruction, debtor, state, _REASONS[state])
    if state is PendingState.COUNTERPARTY:
        deals.open_deal(working_set, instruction)
    return interim_decision(Status.HELD, _REASONS[state])
