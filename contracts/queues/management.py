"""The contract that changes a queued payment's priority or position."""

from msgspec.structs import replace

from tallystick.contracts import outcomes, pending
from tallystick.contracts.outcomes import Decision, rejected
from tallystick.contracts.reviewers import may_decide
from tallystick.contracts.state import Account, WorkingSet
from tallystick.network.proofs.pending_records import PendingState, pending_key
from tallystick.network.wire.reason_codes import RejectReason
from tallystick.network.wire.transactions.queues import ManageQueue, QueueAction


def manage_queue(working: WorkingSet, wish: ManageQueue, sender: Account) -> Decision:
    """Reorder a queued payment.

    Rejects with NOT_PENDING both if there is no such payment and if the sender may not manage it.
    """
    bank = sender.participant
    key = pending_key(bank, wish.payer, wish.payment_id)
    record = pending.record_at(working, key)
    if (
        record is None
        or (record.state, record.digest) != (PendingState.QUEUED, wish.payment)
        or record.until_ms < working.time_ms
        or not (wish.account == wish.payer or may_decide(working, wish.account, sender))
    ):
        return rejected(RejectReason.NOT_PENDING)
    queue = working.queues.edit(bank, pending.opened(key, record).instruction.legs[0].asset)
    entry = queue.get(wish.payer, wish.payment_id)
    if wish.action == QueueAction.SET_PRIORITY:
        if wish.priority == entry.priority:
            return outcomes.SETTLED
        entry = replace(entry, priority=wish.priority)
    queue.remove(wish.payer, wish.payment_id)
    queue.add(entry, at_front=wish.action == QueueAction.MOVE_TO_FRONT)
    return outcomes.SETTLED
