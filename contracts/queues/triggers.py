"""Recognizes the changes in a block after which a netting pass may settle something."""

from collections.abc import Iterable
from typing import Final

from tallystick.contracts.state import BlockInput, WorkingSet
from tallystick.network.proofs.queue_records import QueuedDebtor
from tallystick.network.wire.transactions import (
    Change,
    ChangeBank,
    ChangePolicy,
    Restrict,
    Seize,
    UnlinkCustomer,
)

_CONTROL_CHANGE_TYPES: Final = frozenset(
    (Change, ChangeBank, ChangePolicy, Restrict, Seize, UnlinkCustomer)
)
"""The transaction types that can lift a restriction, or change the rows that apply to a payee."""


def may_change_controls(block: BlockInput) -> bool:
    """Return whether the block can have changed any restriction or limit."""
    types = [type(checked.transaction) for checked in block.transactions]
    return not _CONTROL_CHANGE_TYPES.isdisjoint(types)


def has_debtor_changed(
    working_set: WorkingSet, asset: str, debtors: Iterable[QueuedDebtor]
) -> bool:
    """Return whether a debtor has a new balance, new keys, or a newly due or overdue payment."""
    return any(
        row.wake_ms <= working_set.time_ms or _has_account_changed(working_set, row.account, asset)
        for row in debtors
    )


def _has_account_changed(working_set: WorkingSet, account_id: bytes, asset: str) -> bool:
    after = working_set.changed_accounts.get(account_id)
    before = None if after is None else working_set.accounts.before[account_id]
    if after is None or before is None:
        return False
    has_new_keys = (after.keys, after.threshold) != (before.keys, before.threshold)
    return has_new_keys or after.balance(asset) != before.balance(asset)
