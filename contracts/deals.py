"""Matches the two sides of a deal, such as delivery versus payment.

A deal is identified by its name and its two debtors, and has one record. The record admits one
pending side per deal and, after settlement, no side at all until the deal's deadline has passed.
So a deal settles at most once whatever ids its instructions have, and a side that was rejected can
commit again under a new id.
"""

from tallystick.contracts import pending
from tallystick.contracts.authorization import meets_threshold
from tallystick.contracts.expiry_index import schedule, unschedule
from tallystick.contracts.pending import Pending
from tallystick.contracts.state import Account, WorkingSet, decode_record
from tallystick.network.proofs.pending_records import (
    DEAL_RECORD,
    DealRecord,
    deal_key,
    pending_key,
    terms_digest,
)
from tallystick.network.proofs.receipts import Cause
from tallystick.network.wire.errors import present
from tallystick.network.wire.reason_codes import RejectReason
from tallystick.network.wire.transactions import Instruction


def commit_fault(working: WorkingSet, wish: Instruction) -> RejectReason | None:
    """Return DEAL_SETTLED, ALREADY_COMMITTED or TERMS_DIFFER if this side cannot commit, else None.

    A first side that is overdue, or whose keys were replaced, is ended first.
    """
    key = deal_key(wish)
    deal = decode_record(DEAL_RECORD, working.record(key))
    if deal is None:
        return None
    if deal.settled_until_ms >= working.time_ms:
        return RejectReason.DEAL_SETTLED
    if deal.settled_until_ms:
        forget_deal(working, key)
        return None
    first = _side(working, deal)
    payer = _first_payer(working, deal.account)
    if first.record.until_ms < working.time_ms:
        pending.expire(working, first)
        return None
    if not meets_threshold(payer, first.instruction.witnesses):
        pending.reject(working, first, Cause.CANCELLED, RejectReason.KEYS_REPLACED)
        return None
    if deal.account == wish.account:
        return RejectReason.ALREADY_COMMITTED
    return None if deal.terms == terms_digest(wish) else RejectReason.TERMS_DIFFER


def first_side(working: WorkingSet, wish: Instruction) -> Pending | None:
    """Return the counterparty's pending side, if any. `commit_fault` must have returned None."""
    deal = decode_record(DEAL_RECORD, working.record(deal_key(wish)))
    return None if deal is None else _side(working, deal)


def open_deal(working: WorkingSet, wish: Instruction) -> None:
    """Record that `wish` is the first side of its deal."""
    deal = DealRecord(1, terms_digest(wish), wish.account, wish.id)
    working.written[deal_key(wish)] = DEAL_RECORD.encode(deal)


def settle_first_side(working: WorkingSet, first: Pending) -> None:
    """Settle the side that was waiting, and keep the deal's name in use."""
    side = first.instruction
    pending.settle(working, first, Cause.FUNDED, side.own_amounts)
    key = deal_key(side)
    until_ms = max(side.settle_by_ms, working.time_ms + working.id_reserved_ms)
    due = schedule(working, until_ms, key, _first_payer(working, side.account).participant)
    deal = DealRecord(1, terms_digest(side), side.account, side.id, until_ms, due)
    working.written[key] = DEAL_RECORD.encode(deal)


def forget_deal(working: WorkingSet, key: bytes) -> None:
    """Delete the record of a settled deal whose name is no longer in use."""
    deal = present(decode_record(DEAL_RECORD, working.record(key)), "a due deal has no record")
    unschedule(working, deal.due, _first_payer(working, deal.account).participant)
    working.delete(key)


def _first_payer(working: WorkingSet, account_id: bytes) -> Account:
    return present(working.accounts[account_id], "the first side of a deal has no account")


def _side(working: WorkingSet, deal: DealRecord) -> Pending:
    key = pending_key(_first_payer(working, deal.account).participant, deal.account, deal.id)
    return pending.opened(key, present(pending.record_at(working, key), "a deal has no first side"))
