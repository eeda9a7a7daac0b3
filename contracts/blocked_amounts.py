"""Blocks the amount of one identified payment, from level 8.

The ledger blocks the funds of a paused payment as they return. A bank's attester can also block an
amount on the bank's own accounts, but it must not be able to freeze them. Such an account therefore
keeps a list of the payments whose amounts the attester may block, once each: its recent credits
while a screening row applies to it, and the queued payments that ended while they were paused.

The list is spread over `BUCKETS` records that each drop their oldest entry, so it needs no expiry.
The account's secret seed selects the record, or a payer could push its own payment out.

From level 10, the attester needs no such permission where a screening row applies, and credits are
no longer listed. A busy account would forget them within minutes.
"""

from typing import Annotated, Final, Literal, NamedTuple

from msgspec import Meta, Struct

from tallystick.common.errors import require_present
from tallystick.contracts.aml.measures.definition import Attempt
from tallystick.contracts.aml.restriction_changes import (
    OVERFLOW_REFERENCE,
    RestrictionChange,
    plan_payment_block,
)
from tallystick.contracts.authorization import ROOT_SERIAL
from tallystick.contracts.restriction_store import RestrictionStore
from tallystick.contracts.roles import is_bank_own_account
from tallystick.contracts.state import WorkingSet
from tallystick.network.proofs.governance_records import SETTLEMENT_ACCOUNT
from tallystick.network.proofs.payment_events import own_legs
from tallystick.network.wire.bounds import APPROVAL_SEEDS_MAX
from tallystick.network.wire.codec import Codec
from tallystick.network.wire.digest import Tag
from tallystick.network.wire.reason_codes import RejectReason
from tallystick.network.wire.transactions import Amount, AssetCode, Bytes16, Restrict, Transaction

BLOCKABLE: Final = b"blockable/"
"""+ an account and a bucket number (u16) → a `BlockableRecord`.
+ an account and its seed → its `BlockableSeeds`.
"""

BUCKETS: Final = 1_024
BUCKET_ENTRIES_MAX: Final = 16
"""An entry outlasts 16,000 later ones on average, and 4,000 in all but 5 cases in a million."""

WORK_BLOCKABLE: Final = 6
"""The metered cost of rewriting one bucket."""

RESTRICTIONS_PER_UNIT: Final = 4
"""The restrictions that one metered unit pays to search and to apply again after a change."""

WORK_SEPARATE_BLOCK: Final = 10
"""From level 10, the metered cost of rewriting a separate block and the account's totals."""

_ENTRY: Final = Tag(b"tallystick/blockable")


class BlockablePayment(NamedTuple):
    """What the attester may block for one payment in one asset."""

    tag: Bytes16
    """A hash of the account's seed and the payment's digest."""
    asset: AssetCode
    amount_minor: Amount


class BlockableRecord(Struct, array_like=True, frozen=True, forbid_unknown_fields=True):
    """One bucket of an account's blockable payments, oldest first."""

    format: Literal[1]
    entries: Annotated[tuple[BlockablePayment, ...], Meta(max_length=BUCKET_ENTRIES_MAX)]


BLOCKABLE_RECORD: Final = Codec(BlockableRecord, bytes_max=1_024)


class BlockableSeeds(Struct, array_like=True, frozen=True, forbid_unknown_fields=True):
    """The latest former seeds of a bank's own account, newest first, from level 9."""

    format: Literal[1]
    seeds: Annotated[tuple[Bytes16, ...], Meta(max_length=APPROVAL_SEEDS_MAX)]


BLOCKABLE_SEEDS_RECORD: Final = Codec(BlockableSeeds, bytes_max=256)


def keep_blockable_payments(
    working_set: WorkingSet, account_id: bytes, old_seed: bytes, new_seed: bytes
) -> None:
    """Remember a seed that is being replaced, because earlier payments are listed under it."""
    if working_set.level.keeps_blockable and is_bank_own_account(working_set, account_id):
        seeds = old_seed, *_read_former_seeds(working_set, account_id, old_seed)
        working_set.delete(BLOCKABLE + account_id + old_seed)
        record = BLOCKABLE_SEEDS_RECORD.encode(BlockableSeeds(1, seeds[:APPROVAL_SEEDS_MAX]))
        working_set.written_records[BLOCKABLE + account_id + new_seed] = record
        working_set.meter.work += WORK_BLOCKABLE


def _read_former_seeds(
    working_set: WorkingSet, account_id: bytes, seed: bytes
) -> tuple[bytes, ...]:
    stored = working_set.level.keeps_blockable and working_set.record(BLOCKABLE + account_id + seed)
    return BLOCKABLE_SEEDS_RECORD.decode_trusted(stored).seeds if stored else ()


def build_attempts(payment: Transaction, digest: bytes) -> dict[str, Attempt]:
    """Return what the sender of a payment pays in each asset, as its limit rows see it."""
    legs = own_legs(payment)
    attempts = {}
    for asset, total_minor in payment.totals_by_asset().items():
        payees = [leg.creditor for leg in legs if leg.asset == asset]
        attempts[asset] = Attempt(total_minor, len(payees), payees[0], digest)
    return attempts


def block_returned_funds(working_set: WorkingSet, payment: Transaction, digest: bytes) -> None:
    """Block the funds that a paused payment has just returned to its payer."""
    state = working_set.controls.get_account_state(payment.account)
    is_pooled = is_bank_own_account(working_set, payment.account)
    for asset, attempt in build_attempts(payment, digest).items():
        store = RestrictionStore(working_set, payment.account, state, digest, OVERFLOW_REFERENCE)
        change = plan_payment_block(
            store.view, asset, attempt, working_set.height, is_pooled=is_pooled, count=store.count
        )
        if change is not None:
            store.apply_ledger_block(change, is_pooled)
    working_set.controls.invalidate()


def charge_for_restrictions(working_set: WorkingSet, account_id: bytes, changes: int = 1) -> None:
    """Charge for changing an account's restrictions, of which level 8 allows hundreds."""
    if working_set.level.guards_pending:
        count = len(working_set.controls.get_account_state(account_id).restrictions)
        working_set.meter.work += changes * (1 + count // RESTRICTIONS_PER_UNIT)
    if working_set.level.separates_blocks:
        working_set.meter.work += changes * WORK_SEPARATE_BLOCK


def allow_attester_block(
    working_set: WorkingSet, account_id: bytes, asset: str, amount_minor: int, digest: bytes
) -> None:
    """Let the attester block a payment's amount, if the account is its bank's own."""
    account = require_present(working_set.accounts[account_id], "a payment's party is missing")
    if account.serial != ROOT_SERIAL:
        role = working_set.controls.bank_roles[account.participant, SETTLEMENT_ACCOUNT]
        if role is None or role.holder != account_id:
            return
    key, tag, entries = _read_bucket(working_set, account_id, account.seed, digest)
    _write_bucket(working_set, key, (*entries, BlockablePayment(tag, asset, amount_minor)))


def allow_queued_payment_block(
    working_set: WorkingSet, payer_id: bytes, asset: str, amount_minor: int, digest: bytes
) -> None:
    """Let the attester block the amount of a queued payment that ends while it is paused.

    From level 9, the free funds must cover it now. None of them belong to an unfunded payment.
    """
    needs_funds = working_set.level.blocks_only_funded
    if not needs_funds or amount_minor <= _compute_free_minor(working_set, payer_id, asset):
        allow_attester_block(working_set, payer_id, asset, amount_minor, digest)


def _compute_free_minor(working_set: WorkingSet, account_id: bytes, asset: str) -> int:
    account = require_present(working_set.accounts[account_id], "a blocked account is missing")
    profile = working_set.controls.get_or_create_profile(account_id, asset)
    return account.balance(asset) - profile.blocked_minor


def may_block_any_reference(working_set: WorkingSet, block: Restrict) -> bool:
    """Return whether the attester needs no permission for a block on its bank's own account."""
    if not working_set.level.blocks_any_reference or not block.asset:
        return False
    return working_set.controls.get_or_create_profile(block.holder, block.asset).rules.screens


def is_increase_funded(
    working_set: WorkingSet, account_id: bytes, change: RestrictionChange
) -> bool:
    """Return whether the account's free funds cover what a change adds to a blocked amount."""
    if change.increase_minor <= 0:
        return True
    return change.increase_minor <= _compute_free_minor(working_set, account_id, change.after.asset)


def use_attester_block(working_set: WorkingSet, block: Restrict) -> RejectReason | None:
    """Use up the permission for a block whose reference is a payment's digest, or return why not.

    The block must fit into the free balance, or it would stop money that has not arrived yet.
    """
    holder = require_present(working_set.accounts[block.holder], "a blocked account is missing")
    former_seeds = _read_former_seeds(working_set, block.holder, holder.seed)
    working_set.meter.work += WORK_BLOCKABLE * len(former_seeds)
    for seed in (holder.seed, *former_seeds):
        key, tag, entries = _read_bucket(working_set, block.holder, seed, block.reference)
        if permission := next(
            (entry for entry in entries if entry[:2] == (tag, block.asset)), None
        ):
            break
    if permission is None or block.amount_minor > permission.amount_minor:
        return RejectReason.NOT_PERMITTED
    if block.amount_minor > _compute_free_minor(working_set, block.holder, block.asset):
        return RejectReason.INSUFFICIENT_FUNDS
    _write_bucket(working_set, key, tuple(entry for entry in entries if entry is not permission))
    return None


def _read_bucket(
    working_set: WorkingSet, account_id: bytes, seed: bytes, digest: bytes
) -> tuple[bytes, bytes, tuple[BlockablePayment, ...]]:
    """Return the key of a payment's bucket, the payment's tag, and the bucket's entries."""
    hashed = _ENTRY.hash(seed + digest)
    bucket = int.from_bytes(hashed[-2:], "big") % BUCKETS
    key = BLOCKABLE + account_id + bucket.to_bytes(2, "big")
    stored = working_set.record(key)
    entries = () if stored is None else BLOCKABLE_RECORD.decode_trusted(stored).entries
    return key, hashed[:16], entries


def _write_bucket(
    working_set: WorkingSet, key: bytes, entries: tuple[BlockablePayment, ...]
) -> None:
    working_set.meter.work += WORK_BLOCKABLE
    if entries:
        record = BlockableRecord(1, entries[-BUCKET_ENTRIES_MAX:])
        working_set.written_records[key] = BLOCKABLE_RECORD.encode(record)
    else:
        working_set.delete(key)
