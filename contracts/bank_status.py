"""Applies a bank's status to the transactions that are not payments.

A suspended bank can send only the transactions listed here, so a new transaction type is closed to
it by default. Payments meet the status as a restriction on each account, in `aml.controls`.
"""

from collections.abc import Iterator
from typing import Final

from msgspec import msgpack

from tallystick.contracts.roles import get_role_holder, is_governor
from tallystick.contracts.state import Account, WorkingSet
from tallystick.network.proofs.bank_records import BankFlag
from tallystick.network.proofs.governance_records import GOVERNOR, SUCCESSOR
from tallystick.network.wire import transactions as kinds
from tallystick.network.wire.reason_codes import RejectReason
from tallystick.network.wire.transactions.banks import BankAction

RECOVERED: Final = b"recovered/"
"""+ a suspended bank (u32) → `[1, height]` of the recovery of its root keys."""

_ALLOWED_WHILE_SUSPENDED: Final = (
    kinds.Appoint,
    kinds.Attest,
    kinds.ChangeBank,
    kinds.Decide,
    kinds.Issue,
    kinds.ManageQueue,
    kinds.Redeem,
    kinds.ReplaceSeed,
    kinds.Resolve,
    kinds.SetLimitSigners,
    kinds.SetSigningLimits,
)
"""`Issue` and `Redeem` are then declined like payments. The others move none of the bank's funds,
except by the capture of an earlier authorization.
"""


def get_bank_flags(working_set: WorkingSet, bank: int) -> int:
    """Return a bank's `BankFlag` values, or 0 if it is active or does not exist."""
    return working_set.controls.bank_flags.get(bank, 0)


def is_suspended(working_set: WorkingSet, bank: int) -> bool:
    return bool(get_bank_flags(working_set, bank) & BankFlag.SUSPENDED)


def find_inactive_reason(
    working_set: WorkingSet, bank: int, ignored: int = 0
) -> RejectReason | None:
    """Return the reason that names a bank's status, or None if it has only `ignored` flags."""
    flags = get_bank_flags(working_set, bank) & ~int(ignored)
    if flags & BankFlag.LEFT:
        return RejectReason.BANK_LEFT
    if flags & BankFlag.SUSPENDED:
        return RejectReason.BANK_SUSPENDED
    return RejectReason.BANK_LEAVING if flags else None


def find_status_error(
    working_set: WorkingSet, transaction: kinds.Transaction, sender: Account
) -> RejectReason | None:
    """Return why the status of the sender's bank, or of a bank that would gain a validator, a
    network role or an asset, prevents a transaction. Return None if it does not.
    """
    ignored_flags = 0 if isinstance(transaction, kinds.OpenAccount) else int(BankFlag.LEAVING)
    if _is_allowed_while_suspended(transaction) or _is_containment(
        working_set, transaction, sender.participant
    ):
        ignored_flags |= BankFlag.SUSPENDED
    if isinstance(transaction, kinds.Resolve):  # a capturer may be holding another bank's funds
        ignored_flags |= BankFlag.LEFT
    if reason := find_inactive_reason(working_set, sender.participant, ignored_flags):
        return reason
    if working_set.level.binds_grants and _is_takeover(working_set, transaction):
        return None  # or the network could be left without a governor
    for bank in _iter_appointed_banks(working_set, transaction):
        if reason := find_inactive_reason(working_set, bank):
            return reason
    return None


def track_recovery(working_set: WorkingSet, change: kinds.ChangeBank) -> None:
    """Record whether a bank's root keys were recovered during its current suspension."""
    if not working_set.level.restricts_after_recovery:
        return
    key = RECOVERED + change.bank.to_bytes(4, "big")
    if not is_suspended(working_set, change.bank):
        working_set.delete(key)
    elif change.action == BankAction.COMPLETE_RECOVERY:
        working_set.written_records[key] = msgpack.encode((1, working_set.height))


def _is_containment(working_set: WorkingSet, transaction: kinds.Transaction, bank: int) -> bool:
    """Return whether a recovered bank restricts one of its accounts, or replaces its keys."""
    restricts = isinstance(transaction, kinds.Restrict) and not transaction.by_authority
    return (
        working_set.level.restricts_after_recovery
        and (restricts or isinstance(transaction, kinds.ReplaceKeys))
        and working_set.record(RECOVERED + bank.to_bytes(4, "big")) is not None
    )


def _is_takeover(working_set: WorkingSet, transaction: kinds.Transaction) -> bool:
    """Return whether the successor claims the governor's role and nothing else."""
    if not isinstance(transaction, kinds.Change | kinds.ChangePolicy) or transaction.assets:
        return False
    sender_id = transaction.account
    is_claim = [(role.role, role.holder) for role in transaction.roles] == [(GOVERNOR, sender_id)]
    return is_claim and sender_id == get_role_holder(working_set, SUCCESSOR)


def _is_allowed_while_suspended(transaction: kinds.Transaction) -> bool:
    if isinstance(transaction, kinds.ReplaceKeys):
        return transaction.holder == transaction.account
    if isinstance(transaction, kinds.ChangePolicy):  # so that new keys can dismiss old delegates
        return transaction.for_bank and not transaction.limit_sets
    return isinstance(transaction, _ALLOWED_WHILE_SUSPENDED)


def _iter_appointed_banks(working_set: WorkingSet, transaction: kinds.Transaction) -> Iterator[int]:
    """Yield the banks that a transaction would give a validator, a network role or an asset."""
    if isinstance(transaction, kinds.ChangeMembers):
        yield from (entry.participant for entry in transaction.joining)
        yield from (spare.participant for spare in transaction.spares)
    elif isinstance(transaction, kinds.Change) or (
        isinstance(transaction, kinds.ChangePolicy) and not transaction.for_bank
    ):
        yield from (asset.issuer for asset in transaction.assets)
        sender_id = transaction.account
        for role in transaction.roles:
            # Only the holder and the governor may find out which bank an account belongs to.
            if role.holder != sender_id and not is_governor(working_set, sender_id):
                continue
            holder = working_set.accounts[role.holder]
            if holder is not None:
                yield holder.participant
