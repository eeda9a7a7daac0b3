"""How a `Restrict`, a screening hit and a seizure change an account's restrictions.

`tallystick.contracts.restrictions` decides whether they are permitted. The books service applies
the same functions to derive the restrictions in force from certified blocks.

With `per_asset` (from level 7), one reference can block an amount in each asset. Without it, a
reference has a single restriction.
"""

from collections.abc import Sequence
from typing import Final, NamedTuple

from msgspec.structs import replace

from tallystick.contracts.aml.control_state import ControlState
from tallystick.contracts.aml.measures.definition import Attempt
from tallystick.contracts.aml.profile import STOPS_DEBITS
from tallystick.network.proofs.control_records import Restriction
from tallystick.network.wire.digest import ZERO
from tallystick.network.wire.transactions import Restrict, Seize
from tallystick.network.wire.transactions.controls import RestrictionFlag

_BLOCK: Final = int(RestrictionFlag.BLOCK_AMOUNT)
_UNRESTRICTED: Final = Restriction(False, ZERO, 0, "", 0, 0, b"")


class RestrictionChange(NamedTuple):
    """The arguments of `ControlState.replace_restriction`."""

    before: Restriction | None
    after: Restriction


def plan_restriction_changes(
    state: ControlState, restrict: Restrict, height: int, *, per_asset: bool
) -> list[RestrictionChange]:
    """Return the changes that add and lift flags under the transaction's reference.

    A blocked amount replaces the one in the same asset. Lifting the flag frees every asset.
    """
    entries = state.find_restrictions(restrict.by_authority, restrict.reference)
    main = _find_main_entry(entries)
    blocking = main
    if per_asset and restrict.asset:
        by_asset = {entry.asset: entry for entry in entries}
        blocking = by_asset.get(restrict.asset) or by_asset.get("")
    empty = replace(_UNRESTRICTED, by_authority=restrict.by_authority, reference=restrict.reference)
    changes = []
    for previous in (*entries, None):
        updated = previous or empty
        added = restrict.add & ~_BLOCK if previous is main else 0
        added |= restrict.add & _BLOCK if previous is blocking else 0
        if not (added or updated.flags & restrict.lift):
            continue
        if (added | restrict.lift) & _BLOCK:
            updated = replace(updated, asset=restrict.asset, amount_minor=restrict.amount_minor)
        flags = (updated.flags | added) & ~restrict.lift
        updated = replace(updated, flags=flags, height=height, account=restrict.account)
        changes.append(RestrictionChange(previous, updated))
    return changes


def _find_main_entry(entries: Sequence[Restriction]) -> Restriction | None:
    """Return the restriction that has or receives a reference's flags other than BLOCK_AMOUNT."""
    return max(entries, key=lambda entry: entry.flags & ~_BLOCK, default=None)


def plan_screening_block(
    state: ControlState,
    asset: str,
    attempt: Attempt,
    free_minor: int,
    height: int,
    *,
    is_pooled: bool,
    per_asset: bool,
) -> RestrictionChange | None:
    """Return the change that blocks a payment's amount, as far as `free_minor` covers it, or None
    if nothing changes.

    Attempts to pay one payee share one restriction, which blocks the largest of their amounts. If
    the account has no room for another restriction, all of its debits are stopped.

    A bank's own account (`is_pooled`) pays for many customers. Each hit on it gets a restriction of
    its own, and a hit for which there is no room blocks nothing.
    """
    block_key = attempt.counterparty, asset
    candidates = () if is_pooled else state.restrictions
    previous = next(
        (
            restriction
            for restriction in candidates
            if (restriction.creditor, restriction.asset) == block_key
        ),
        None,
    )
    blocked_minor = 0 if previous is None else previous.amount_minor
    amount_minor = min(attempt.amount_minor, blocked_minor + free_minor)
    if amount_minor <= blocked_minor:
        return None
    entries = state.find_restrictions(False, attempt.digest)
    is_reference_used = any(entry.asset == asset or not per_asset for entry in entries)
    if previous is not None:
        updated = replace(previous, amount_minor=amount_minor)
    elif state.can_add_restriction(False) and not is_reference_used:
        updated = Restriction(
            False, attempt.digest, _BLOCK, asset, amount_minor, 0, b"", attempt.counterparty
        )
    elif is_pooled:
        return None
    else:
        previous = _find_main_entry(state.find_restrictions(False, ZERO))
        base = previous or _UNRESTRICTED
        updated = replace(base, flags=base.flags | int(RestrictionFlag.NO_DEBITS))
    return RestrictionChange(previous, replace(updated, height=height))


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
