"""The contract that replaces an account's seed, and the state keys that depend on the seed.

The seed salts the account's leaf in the state tree and the AML findings of its payments. It is also
part of the keys of its controls record and of its held instructions' first approvals. The controls
record moves with the seed. The approvals cannot, because the state has no index of an account's
instructions, so an `ApprovalSeeds` record lists the seeds under which they may be stored.
"""

from collections.abc import Callable
from typing import Final

from tallystick.contracts import outcomes
from tallystick.contracts.authorization import may_replace_keys
from tallystick.contracts.blocked_amounts import keep_blockable_payments
from tallystick.contracts.outcomes import Decision
from tallystick.contracts.restriction_store import move_blocked_totals
from tallystick.contracts.state import Account, WorkingSet, decode_record
from tallystick.network.proofs.pending_records import (
    APPROVAL_SEEDS_RECORD,
    ApprovalSeeds,
    approval_key,
    approval_seeds_key,
)
from tallystick.network.wire import bounds
from tallystick.network.wire.digest import Tag
from tallystick.network.wire.transactions import ReplaceSeed

_NEXT_SEED: Final = Tag(b"tallystick/seed")


def replace_seed(working_set: WorkingSet, transaction: ReplaceSeed, sender: Account) -> Decision:
    """Give an account a new seed. Its controls and its pending payments are unaffected.

    The new seed is a hash of the old one and the transaction's random bytes, so it is secret from
    any party that lacks either. A customer who replaces their own seed therefore cannot use it to
    detect a restriction or to guess withheld findings.

    Rejects with NOT_PERMITTED if `transaction.holder` does not exist, or the sender is neither that
    account nor its bank's root account.
    """
    account_id = transaction.holder
    holder = working_set.accounts[account_id]
    if holder is None or not may_replace_keys(sender, holder):
        return outcomes.NOT_PERMITTED
    new_seed = _NEXT_SEED.hash(holder.seed + transaction.seed)[: len(transaction.seed)]
    working_set.controls.move_controls_to_new_seed(account_id, new_seed)
    _move_approval_seeds(working_set, account_id, holder, new_seed)
    keep_blockable_payments(working_set, account_id, holder.seed, new_seed)
    move_blocked_totals(working_set, account_id, holder.seed, new_seed)
    holder.seed = new_seed
    working_set.changed_accounts[account_id] = holder
    return outcomes.SETTLED


def find_approval_key(
    working_set: WorkingSet, payer_id: bytes, payer: Account, digest: bytes
) -> bytes:
    """Return the state key of a held instruction's first approval, or the key for a new one."""
    return find_seeded_key(working_set, payer_id, payer, lambda seed: approval_key(digest, seed))


def find_seeded_key(
    working_set: WorkingSet, payer_id: bytes, payer: Account, build_key: Callable[[bytes], bytes]
) -> bytes:
    """Return the key of a pending payment's record under any of the payer's seeds, or a new one."""
    keys = [build_key(seed) for seed in _read_approval_seeds(working_set, payer_id, payer)]
    return next((key for key in keys[:-1] if working_set.record(key) is not None), keys[-1])


def _read_approval_seeds(
    working_set: WorkingSet, account_id: bytes, account: Account
) -> tuple[bytes, ...]:
    stored = working_set.record(approval_seeds_key(account_id, account.seed))
    record = decode_record(APPROVAL_SEEDS_RECORD, stored)
    return (account.seed,) if record is None else record.seeds


def _move_approval_seeds(
    working_set: WorkingSet, account_id: bytes, account: Account, new_seed: bytes
) -> None:
    """Keep the seeds that approvals may be stored under, or drop them if nothing is pending."""
    seeds = _read_approval_seeds(working_set, account_id, account)
    working_set.delete(approval_seeds_key(account_id, account.seed))
    if account.began > account.ended:
        # If the list is full, new approvals keep using its last seed.
        record = ApprovalSeeds(1, (*seeds, new_seed)[: bounds.APPROVAL_SEEDS_MAX])
        key = approval_seeds_key(account_id, new_seed)
        working_set.written_records[key] = APPROVAL_SEEDS_RECORD.encode(record)
