"""Decides whether a bank's payment meets its cut-off, and whether it settles or is queued.

Only a bank's settlement accounts queue, and only for instructions that ask for it. `interbank`
applies the business day and the queue to their other payments.
"""

from hashlib import sha256
from typing import Final

from tallystick.contracts import pending
from tallystick.contracts.aml.measures.definition import Attempt
from tallystick.contracts.outcomes import Decision, interim_decision, rejected_decision
from tallystick.contracts.roles import is_bank_own_account
from tallystick.contracts.state import Account, WorkingSet
from tallystick.network.proofs.business_calendar import Phase
from tallystick.network.proofs.pending_records import PendingState
from tallystick.network.proofs.queue_records import NEVER_MS, QueueEntry
from tallystick.network.proofs.receipts import Status
from tallystick.network.wire.reason_codes import RejectReason
from tallystick.network.wire.transactions import Instruction
from tallystick.network.wire.transactions.instructions import InstructionOption

_CUTOFF_REASONS: Final = {
    Phase.AFTER_CUSTOMER_CUTOFF: RejectReason.AFTER_CUSTOMER_CUTOFF,
    Phase.AFTER_INTERBANK_CUTOFF: RejectReason.AFTER_INTERBANK_CUTOFF,
    Phase.CLOSED: RejectReason.BUSINESS_DAY_CLOSED,
}


def find_timing_error(working_set: WorkingSet, instruction: Instruction) -> RejectReason | None:
    """Return why an instruction with MAY_QUEUE or FOR_CUSTOMER is not in time, or None.

    A timed payment is checked against the calendar at its earliest time.
    """
    if not is_bank_own_account(working_set, instruction.account):
        is_timed = instruction.earliest_ms > working_set.time_ms
        return RejectReason.NOT_A_SETTLEMENT_ACCOUNT if is_timed else None
    due_ms = max(working_set.time_ms, instruction.earliest_ms)
    is_interbank = not instruction.options & InstructionOption.FOR_CUSTOMER
    for asset in instruction.totals_by_asset():
        phase = working_set.queues.get_calendar(asset).phase_at(due_ms)
        is_exempt = is_interbank and phase is Phase.AFTER_CUSTOMER_CUTOFF
        if phase in _CUTOFF_REASONS and not is_exempt:
            return _CUTOFF_REASONS[phase]
    return None


def waits_for_free_funds(working_set: WorkingSet, instruction: Instruction) -> bool:
    """Return whether an instruction is queued if only blocked funds would cover it.

    From level 8 it is, or one customer's blocked amount would get other customers' payments
    declined.
    """
    may_queue = instruction.options & InstructionOption.MAY_QUEUE.value
    if not may_queue or not working_set.level.guards_pending:
        return False
    profile = working_set.controls.profiles[instruction.account, instruction.legs[0].asset]
    has_block = profile is not None and profile.blocked_minor > 0
    return has_block and is_bank_own_account(working_set, instruction.account)  # a metered read


def find_queue_reason(
    working_set: WorkingSet, instruction: Instruction, debtor: Account, is_funded: bool
) -> RejectReason | None:
    """Return what an instruction with MAY_QUEUE must wait for, or None if it does not queue."""
    if not is_bank_own_account(working_set, instruction.account):
        return None
    if instruction.earliest_ms > working_set.time_ms:
        return RejectReason.AWAITING_EARLIEST_TIME
    asset = instruction.legs[0].asset
    if working_set.level.binding_business_day and working_set.queues.is_closing(asset):
        return RejectReason.AWAITING_EARLIEST_TIME
    if not is_funded:
        return RejectReason.INSUFFICIENT_FUNDS
    is_behind = working_set.queues.is_blocked_by_queue(
        debtor.participant, asset, instruction.account, instruction.priority
    )
    return RejectReason.BEHIND_IN_QUEUE if is_behind else None


def enqueue(
    working_set: WorkingSet,
    instruction: Instruction,
    debtor: Account,
    attempt: Attempt,
    reason: RejectReason,
    *,
    is_paused: bool = False,
) -> Decision:
    """Queue a payment that has passed the payer's limits, or reject it with QUEUE_FULL.

    From level 8, a possible match `is_paused` from the start, and is not due until it is resumed.
    """
    (leg,) = instruction.legs
    if not working_set.queues.has_capacity(debtor.participant, leg.asset, instruction.account):
        return rejected_decision(RejectReason.QUEUE_FULL)
    profile = working_set.controls.get_or_create_profile(instruction.account, leg.asset)
    profile.record_deferred_payment(attempt)
    pending.store_pending(working_set, instruction, debtor, PendingState.QUEUED, reason)
    entry = QueueEntry(
        debtor=instruction.account,
        id=instruction.id,
        creditor=leg.creditor,
        amount_minor=leg.amount_minor,
        priority=instruction.priority,
        from_ms=NEVER_MS if is_paused else max(working_set.time_ms, instruction.earliest_ms),
        settle_by_ms=instruction.settle_by_ms,
        keys=key_fingerprint(debtor),
    )
    working_set.queues.enqueue(debtor.participant, leg.asset, entry)
    return interim_decision(Status.QUEUED, reason)


def key_fingerprint(account: Account) -> bytes:
    """Return 8 bytes that change when the account's keys or threshold are replaced."""
    return sha256(bytes([account.threshold]) + b"".join(account.keys)).digest()[:8]
