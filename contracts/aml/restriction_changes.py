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


def after_restrict(
    state: ControlState, restrict: Restrict, height: int, *, per_asset: bool
) -> list[RestrictionChange]:
    """Return the changes that add and lift flags under the transaction's reference.

    A blocked amount replaces the one in the same asset. Lifting the flag frees every asset.
    """
    entries = state.restrictions_under(restrict.by_authority, restrict.reference)
    main = _main_entry(entries)
    blocking = main
    if per_asset and restrict.asset:
        by_asset = {entry.asset: entry for entry in entries}
        blocking = by_asset.get(restrict.asset) or by_asset.get("")
    empty = replace(_UNRESTRICTED, by_authority=restrict.by_authority, reference=restrict.reference)
    changes = []
    for before in (*entries, None):
        after = before or empty
        added = restrict.add & ~_BLOCK if before is main else 0
        added |= restrict.add & _BLOCK if before is blocking else 0
        if not (added or after.flags & restrict.lift):
            continue
        if (added | restrict.lift) & _BLOCK:
            after = replace(after, asset=restrict.asset, amount_minor=restrict.amount_minor)
        flags = (after.flags | added) & ~restrict.lift
        after = replace(after, flags=flags, height=height, account=restrict.account)
        changes.append(RestrictionChange(before, after))
    return changes


def _main_entry(entries: Sequence[Restriction]) -> Restriction | None:
    """Return the restriction that has or receives a reference's flags other than BLOCK_AMOUNT."""
    return max(entries, key=lambda entry: entry.flags & ~_BLOCK, default=None)


def after_screening_hit(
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
    place = attempt.counterparty, asset
    shared = () if is_pooled else state.restrictions
    before = next((r for r in shared if (r.creditor, r.asset) == place), None)
    blocked_minor = 0 if before is None else before.amount_minor
    amount_minor = min(attempt.amount_minor, blocked_minor + free_minor)
    if amount_minor <= blocked_minor:
        return None
    entries = state.restrictions_under(False, attempt.digest)
    is_taken = any(entry.asset == asset or not per_asset for entry in entries)
    if before is not None:
        after = replace(before, amount_minor=amount_minor)
    elif state.has_room(False) and not is_taken:
        after = Restriction(
            False, attempt.digest, _BLOCK, asset, amount_minor, 0, b"", attempt.counterparty
        )
    elif is_pooled:
        return None
    else:
        before = _main_entry(state.restrictions_under(False, ZERO))
        plain = before or _UNRESTRICTED
        after = replace(plain, flags=plain.flags | int(RestrictionFlag.NO_DEBITS))
    return RestrictionChange(before, replace(after, height=height))


def covers_seizure(state: ControlState, seizure: Seize) -> bool:
    """Return whether the seizure's reference blocks its amount or stops debits in `state`."""
    return any(
        entry.flags & STOPS_DEBITS
        or (entry.asset == seizure.asset and entry.amount_minor >= seizure.amount_minor)
        for entry in state.restrictions_under(seizure.by_authority, seizure.reference)
    )


def after_seizure(state: ControlState, seizure: Seize) -> RestrictionChange | None:
    """Return the change that deducts a covered seizure from its asset's block, if there is one."""
    entries = state.restrictions_under(seizure.by_authority, seizure.reference)
    before = next((entry for entry in entries if entry.asset == seizure.asset), None)
    if before is None:
        return None
    if before.amount_minor > seizure.amount_minor:
        after = replace(before, amount_minor=before.amount_minor - seizure.amount_minor)
    else:
        after = replace(before, flags=before.flags & ~_BLOCK, asset="", amount_minor=0)
    return RestrictionChange(before, after)
