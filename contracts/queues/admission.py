"""Decides whether a bank's payment meets its cut-off, and whether it settles or is queued.

Only a bank's settlement accounts queue, and only for instructions that ask for it. `interbank`
applies the business day and the queue to their other payments.
"""

from hashlib import sha256
from typing import Final

from tallystick.contracts import pending
from tallystick.contracts.aml.measures.definition import Attempt
from tallystick.contracts.outcomes import Decision, interim, rejected
from tallystick.contracts.roles import is_banks_own
from tallystick.contracts.state import Account, WorkingSet
from tallystick.network.proofs.business_calendar import Phase
from tallystick.network.proofs.pending_records import PendingState
from tallystick.network.proofs.queue_records import QueueEntry
from tallystick.network.proofs.receipts import Status
from tallystick.network.wire.reason_codes import RejectReason
from tallystick.network.wire.transactions import Instruction
from tallystick.network.wire.transactions.instructions import InstructionOption

_TOO_LATE: Final = {
    Phase.AFTER_CUSTOMER_CUTOFF: RejectReason.AFTER_CUSTOMER_CUTOFF,
    Phase.AFTER_INTERBANK_CUTOFF: RejectReason.AFTER_INTERBANK_CUTOFF,
    Phase.CLOSED: RejectReason.BUSINESS_DAY_CLOSED,
}


def timing_fault(working: WorkingSet, wish: Instruction) -> RejectReason | None:
    """Return why an instruction with MAY_QUEUE or FOR_CUSTOMER is not in time, or None.

    A timed payment is checked against the calendar at its earliest time.
    """
    if not is_banks_own(working, wish.account):
        is_timed = wish.earliest_ms > working.time_ms
        return RejectReason.NOT_A_SETTLEMENT_ACCOUNT if is_timed else None
    for asset in wish.totals():
        phase = working.queues.calendar(asset).phase_at(max(working.time_ms, wish.earliest_ms))
        is_interbank = not wish.options & InstructionOption.FOR_CUSTOMER
        if phase in _TOO_LATE and not (is_interbank and phase is Phase.AFTER_CUSTOMER_CUTOFF):
            return _TOO_LATE[phase]
    return None


def reason_to_queue(
    working: WorkingSet, wish: Instruction, debtor: Account, funded: bool
) -> RejectReason | None:
    """Return what an instruction with MAY_QUEUE must wait for, or None if it does not queue."""
    if not is_banks_own(working, wish.account):
        return None
    if wish.earliest_ms > working.time_ms:
        return RejectReason.AWAITING_EARLIEST_TIME
    asset = wish.legs[0].asset
    if working.level.binding_business_day and working.queues.is_closing(asset):
        return RejectReason.AWAITING_EARLIEST_TIME
    if not funded:
        return RejectReason.INSUFFICIENT_FUNDS
    is_behind = working.queues.blocks(debtor.participant, asset, wish.account, wish.priority)
    return RejectReason.BEHIND_IN_QUEUE if is_behind else None


def enqueue(
    working: WorkingSet, wish: Instruction, debtor: Account, attempt: Attempt, reason: RejectReason
) -> Decision:
    """Queue a payment that has passed the payer's limits, or reject it with QUEUE_FULL."""
    (leg,) = wish.legs
    if not working.queues.has_room(debtor.participant, leg.asset, wish.account):
        return rejected(RejectReason.QUEUE_FULL)
    working.controls.full_profile(wish.account, leg.asset).count_deferred(attempt)
    pending.begin(working, wish, debtor, PendingState.QUEUED, reason)
    entry = QueueEntry(
        debtor=wish.account,
        id=wish.id,
        creditor=leg.creditor,
        amount_minor=leg.amount_minor,
        priority=wish.priority,
        from_ms=max(working.time_ms, wish.earliest_ms),
        settle_by_ms=wish.settle_by_ms,
        keys=key_fingerprint(debtor),
    )
    working.queues.enqueue(debtor.participant, leg.asset, entry)
    return interim(Status.QUEUED, reason)


def key_fingerprint(account: Account) -> bytes:
    """Return 8 bytes that change when the account's keys or threshold are replaced."""
    return sha256(bytes([account.threshold]) + b"".join(account.keys)).digest()[:8]
