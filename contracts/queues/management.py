"""The contract that changes a queued payment's priority or position."""

from msgspec.structs import replace

from tallystick.contracts import outcomes, pending
from tallystick.contracts.outcomes import Decision, rejected_decision
from tallystick.contracts.reviewers import can_review
from tallystick.contracts.state import Account, WorkingSet
from tallystick.network.proofs.pending_records import PendingState, pending_key
from tallystick.network.wire.reason_codes import RejectReason
from tallystick.network.wire.transactions.queues import ManageQueue, QueueAction


def manage_queue(working_set: WorkingSet, transaction: ManageQueue, sender: Account) -> Decision:
    """Reorder a queued payment.

    Rejects with NOT_PENDING both if there is no such payment and if the sender may not manage it.
    """
    bank = sender.participant
    key = pending_key(bank, transaction.payer, transaction.payment_id)
    record = pending.read_pending_record(working_set, key)
    if (
        record is None
        or (record.state, record.digest) != (PendingState.QUEUED, transaction.payment)
        or record.until_ms < working_set.time_ms
    ):
        return rejected_decision(RejectReason.NOT_PENDING)
    is_payer = transaction.account == transaction.payer
    if not (is_payer or can_review(working_set, transaction.account, sender)):
        return rejected_decision(RejectReason.NOT_PENDING)
    asset = pending.decode_pending(key, record).instruction.legs[0].asset
    queue = working_set.queues.get_queue_for_update(bank, asset)
    entry = queue.get(transaction.payer, transaction.payment_id)
    if transaction.action == QueueAction.SET_PRIORITY:
        if transaction.priority == entry.priority:
            return outcomes.SETTLED
        entry = replace(entry, priority=transaction.priority)
    queue.remove(transaction.payer, transaction.payment_id)
    queue.add(entry, at_front=transaction.action == QueueAction.MOVE_TO_FRONT)
    return outcomes.SETTLED
