"""How a `Restrict`, a screening hit and a seizure change an account's restrictions.

`tallystick.contracts.restrictions` decides whether they are permitted. The books service applies
the same functions to derive the restrictions in force from certified blocks.

With `per_asset` (from level 7), one reference can block an amount in each asset. Without it, a
reference has a single restriction.

With `count` (from level 10), `state` may lack blocks under other references. `count` is then the
number of all the bank's restrictions on the account.
"""

from collections.abc import Sequence
from typing import Final, NamedTuple

from msgspec.structs import replace

from tallystick.contracts.aml.control_state import ControlState
from tallystick.contracts.aml.measures.definition import Attempt
from tallystick.contracts.aml.profile import STOPS_DEBITS
from tallystick.network.proofs.control_records import Restriction
from tallystick.network.wire import bounds
from tallystick.network.wire.bounds import AMOUNT_MINOR_MAX
from tallystick.network.wire.digest import ZERO, Tag
from tallystick.network.wire.transactions import Restrict, Seize
from tallystick.network.wire.transactions.controls import RestrictionFlag

_BLOCK: Final = int(RestrictionFlag.BLOCK_AMOUNT)
_UNRESTRICTED: Final = Restriction(False, ZERO, 0, "", 0, 0, b"")

OVERFLOW_REFERENCE: Final = Tag(b"tallystick/overflow-block").hash(b"")
"""The reference of the block that adds up the amounts for which an account has no more room."""


class RestrictionChange(NamedTuple):
    """The arguments of `ControlState.replace_restriction`."""

    before: Restriction | None
    after: Restriction

    @property
    def is_relaxation(self) -> bool:
        """Whether the change lifts a flag or lowers a blocked amount."""
        before, after = self.before or _UNRESTRICTED, self.after
        return bool(before.flags & ~after.flags) or after.amount_minor < before.amount_minor

    @property
    def increase_minor(self) -> int:
        """What the change adds to a blocked amount. It is negative if the change frees money."""
        return self.after.amount_minor - (self.before or _UNRESTRICTED).amount_minor


def plan_restriction_changes(
    state: ControlState, tx: Restrict, height: int, *, per_asset: bool
) -> list[RestrictionChange]:
    """Return the changes that add and lift flags under the transaction's reference.

    A blocked amount replaces the one in the same asset. Lifting the flag frees every asset.
    """
    entries = state.find_restrictions(tx.by_authority, tx.reference)
    main_entry = _find_main_restriction(entries)
    blocking_entry = main_entry
    if per_asset and tx.asset:
        by_asset = {entry.asset: entry for entry in entries}
        blocking_entry = by_asset.get(tx.asset) or by_asset.get("")
    blank_entry = replace(_UNRESTRICTED, by_authority=tx.by_authority, reference=tx.reference)
    changes = []
    # The final None stands for a new entry, which takes the flags that no existing entry does.
    for old_entry in (*entries, None):
        new_entry = old_entry or blank_entry
        added_flags = 0
        if old_entry is main_entry:
            added_flags |= tx.add & ~_BLOCK
        if old_entry is blocking_entry:
            added_flags |= tx.add & _BLOCK
        if not (added_flags or new_entry.flags & tx.lift):
            continue
        if (added_flags | tx.lift) & _BLOCK:
            new_entry = replace(new_entry, asset=tx.asset, amount_minor=tx.amount_minor)
        flags = (new_entry.flags | added_flags) & ~tx.lift
        new_entry = replace(new_entry, flags=flags, height=height, account=tx.account)
        changes.append(RestrictionChange(old_entry, new_entry))
    return changes


def _find_main_restriction(entries: Sequence[Restriction]) -> Restriction | None:
    """Return the restriction that has or receives a reference's flags other than BLOCK_AMOUNT."""
    return max(entries, key=lambda entry: entry.flags & ~_BLOCK, default=None)


def needs_separate_record(count: int | None, is_pooled: bool) -> bool:
    """Return whether a new block of the attester or the ledger gets a record of its own."""
    if count is None or not is_pooled:
        return False
    return bounds.RESTRICTIONS_MAX <= count < bounds.POOLED_BLOCKS_MAX


def _has_room_for_block(state: ControlState, count: int | None, is_pooled: bool) -> bool:
    if count is None:
        return state.can_add_restriction(by_authority=False, is_pooled=is_pooled)
    return count < (bounds.POOLED_BLOCKS_MAX if is_pooled else bounds.RESTRICTIONS_MAX)


def plan_screening_block(
    state: ControlState,
    asset: str,
    attempt: Attempt,
    free_minor: int,
    height: int,
    *,
    is_pooled: bool,
    per_asset: bool,
    overflows: bool = False,
    only_funded: bool = False,
    count: int | None = None,
) -> RestrictionChange | None:
    """Return the change that blocks a payment's amount, as far as `free_minor` covers it, or None
    if nothing changes.

    Attempts to pay one payee share one restriction, which blocks the largest of their amounts. If
    the account has no room for another restriction, all of its debits are stopped.

    A bank's own account (`is_pooled`) pays for many customers. Each hit on it gets a restriction of
    its own, and a hit for which there is no room blocks nothing, unless it `overflows` (level 8).
    With `only_funded` (level 9), neither does a hit on a payment that its free funds do not cover.
    """
    if is_pooled and only_funded and free_minor < attempt.amount_minor:
        return None
    if is_pooled and overflows:
        covered = replace(attempt, amount_minor=min(attempt.amount_minor, free_minor))
        return plan_payment_block(state, asset, covered, height, is_pooled=True, count=count)
    block_key = attempt.counterparty, asset
    candidates = () if is_pooled else state.restrictions
    matches = (entry for entry in candidates if (entry.creditor, entry.asset) == block_key)
    old_entry = next(matches, None)
    blocked_minor = 0 if old_entry is None else old_entry.amount_minor
    amount_minor = min(attempt.amount_minor, blocked_minor + free_minor)
    if amount_minor <= blocked_minor:
        return None
    entries = state.find_restrictions(by_authority=False, reference=attempt.digest)
    is_reference_used = any(entry.asset == asset or not per_asset for entry in entries)
    if old_entry is not None:
        new_entry = replace(old_entry, amount_minor=amount_minor)
    elif _has_room_for_block(state, count, is_pooled=False) and not is_reference_used:
        new_entry = Restriction(
            False, attempt.digest, _BLOCK, asset, amount_minor, 0, b"", attempt.counterparty
        )
    elif is_pooled:
        return None
    else:
        # No separate block can be added, so stop all debits instead.
        old_entry = _find_main_restriction(
            state.find_restrictions(by_authority=False, reference=ZERO)
        )
        base_entry = old_entry or _UNRESTRICTED
        new_entry = replace(base_entry, flags=base_entry.flags | int(RestrictionFlag.NO_DEBITS))
    return RestrictionChange(old_entry, replace(new_entry, height=height))


def plan_payment_block(
    state: ControlState,
    asset: str,
    attempt: Attempt,
    height: int,
    *,
    is_pooled: bool,
    count: int | None = None,
) -> RestrictionChange | None:
    """Return the change that blocks one payment's amount under its digest, unless it is blocked.

    From level 8, this serves paused payments that end, and hits on a bank's own account. An amount
    that finds no room is added to the asset's overflow block. The ledger takes over a block that an
    account placed under the same reference, so that an attester can no longer lift it.

    A separate record names no payee. Otherwise later attempts would have to find and share it once
    the account is no longer the settlement account.
    """

    def find_block(reference: bytes) -> Restriction | None:
        entries = state.find_restrictions(by_authority=False, reference=reference)
        return next((entry for entry in entries if entry.asset == asset), None)

    reference, payee, amount_minor = attempt.digest, attempt.counterparty, attempt.amount_minor
    old_entry = find_block(reference)
    if old_entry is None and not _has_room_for_block(state, count, is_pooled):
        reference, payee = OVERFLOW_REFERENCE, b""
        if (old_entry := find_block(reference)) is not None:
            amount_minor = min(amount_minor + old_entry.amount_minor, AMOUNT_MINOR_MAX)
    if old_entry is not None and old_entry.account:
        amount_minor = max(amount_minor, old_entry.amount_minor)
    elif amount_minor <= (0 if old_entry is None else old_entry.amount_minor):
        return None
    if old_entry is None and needs_separate_record(count, is_pooled):
        payee = b""
    elif old_entry is not None and count is not None:
        payee = old_entry.creditor
    flags = _BLOCK if old_entry is None else old_entry.flags
    new_entry = Restriction(False, reference, flags, asset, amount_minor, height, b"", payee)
    return RestrictionChange(old_entry, new_entry)


def covers_seizure(state: ControlState, seizure: Seize) -> bool:
    """Return whether the seizure's reference blocks its amount or stops debits in `state`."""
    return any(
        entry.flags & STOPS_DEBITS
        or (entry.asset == seizure.asset and entry.amount_minor >= seizure.amount_minor)
        for entry in state.find_restrictions(seizure.by_authority, seizure.reference)
    )


def plan_seizure_deduction(state: ControlState, seizure: Seize) -> RestrictionChange | None:
    """Return the change that deducts a covered seizure from its asset's block, if there is one."""
    entries = state.find_restrictions(seizure.by_authority, seizure.reference)
    previous = next((entry for entry in entries if entry.asset == seizure.asset), None)
    if previous is None:
        return None
    if previous.amount_minor > seizure.amount_minor:
        updated = replace(previous, amount_minor=previous.amount_minor - seizure.amount_minor)
    else:
        updated = replace(previous, flags=previous.flags & ~_BLOCK, asset="", amount_minor=0)
    return RestrictionChange(previous, updated)
