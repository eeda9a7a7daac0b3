"""The work that follows a block's transactions: expiring what is overdue, and moving the funds of
every pending payment that the block ended.

All outcomes without a transaction share one budget. A block ends at most as many payments as it can
have transactions, and expiry gets a quarter of what the transactions leave of that.
"""

from tallystick.contracts import deals, holds, pending
from tallystick.contracts.expiry_index import sweep, unschedule
from tallystick.contracts.replay_protection import TRANSACTIONS_PER_EXPIRY
from tallystick.contracts.state import (
    EndingInstruction,
    ResolvedPayment,
    WorkingSet,
    decode_record,
)
from tallystick.network.proofs.hold_records import WAITING
from tallystick.network.proofs.pending_records import DEAL, PENDING_RECORD
from tallystick.network.wire.errors import present


def expire_overdue(working: WorkingSet, outcomes_max: int) -> None:
    """Expire overdue payments and delete markers that are no longer needed.

    `outcomes_max` is the block's budget for outcomes without a transaction.
    """
    ended = len(working.ending)
    ended_max = ended - (-max(0, outcomes_max - ended) // TRANSACTIONS_PER_EXPIRY)

    def expire(key: bytes) -> bool:
        if len(working.ending) >= ended_max:
            return False
        if key.startswith(WAITING):
            holds.expire_held(working, key)
        elif key.startswith(DEAL):
            deals.forget_deal(working, key)
        else:
            _expire_instruction(working, key)
        return True

    sweep(working, expire)


def _expire_instruction(working: WorkingSet, key: bytes) -> None:
    record = present(decode_record(PENDING_RECORD, working.record(key)), "a due record is missing")
    if record.state:
        pending.expire(working, pending.opened(key, record))
    else:
        unschedule(working, record.due)
        working.delete(key)


def settle_resolved(working: WorkingSet, first: int = 0) -> list[ResolvedPayment]:
    """Move the funds of the payments that the block ended, in order, and return their outcomes.

    The funds of the `first` payments have already moved.
    """
    return [
        pending.move_funds(working, each)
        if isinstance(each, EndingInstruction)
        else holds.move_funds(working, each)
        for each in working.ending[first:]
    ]
