"""How a `Restrict`, a screening hit and a seizure change an account's restrictions.

`tallystick.contracts.restrictions` decides whether they are permitted. The books service applies
the same functions to derive the restrictions in force from certified blocks.
"""

from typing import Final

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


def after_restrict(state: ControlState, wish: Restrict, height: int) -> Restriction:
    """Return the restriction that `wish` names, with its flags added and lifted."""
    after = state.restriction(wish.by_authority, wish.reference) or replace(
        _UNRESTRICTED, by_authority=wish.by_authority, reference=wish.reference
    )
    if (wish.add | wish.lift) & _BLOCK:
        after = replace(after, asset=wish.asset, amount_minor=wish.amount_minor)
    flags = (after.flags | wish.add) & ~wish.lift
    return replace(after, flags=flags, height=height, account=wish.account)


def after_screening_hit(
    state: ControlState, asset: str, attempt: Attempt, free_minor: int, height: int, is_pooled: bool
) -> Restriction | None:
    """Return the restriction that blocks a payment's amount, as far as `free_minor` covers it, or
    None if nothing changes.

    Attempts to pay one payee share one restriction, which blocks the largest of their amounts. If
    the account has no room for another restriction, all of its debits are stopped.

    A bank's own account (`is_pooled`) pays for many customers. Each hit on it gets a restriction of
    its own, and a hit for which there is no room blocks nothing.
    """
    place = attempt.counterparty, asset
    shared = () if is_pooled else state.restrictions
    earlier = next((r for r in shared if (r.creditor, r.asset) == place), None)
    blocked_minor = 0 if earlier is None else earlier.amount_minor
    amount_minor = min(attempt.amount_minor, blocked_minor + free_minor)
    if amount_minor <= blocked_minor:
        return None
    if earlier is not None:
        hit = replace(earlier, amount_minor=amount_minor)
    elif state.has_room(False) and state.restriction(False, attempt.digest) is None:
        hit = Restriction(
            False, attempt.digest, _BLOCK, asset, amount_minor, 0, b"", attempt.counterparty
        )
    elif is_pooled:
        return None
    else:
        plain = state.restriction(False, ZERO) or _UNRESTRICTED
        hit = replace(plain, flags=plain.flags | int(RestrictionFlag.NO_DEBITS))
    return replace(hit, height=height)


def seizure_grounds(state: ControlState, wish: Seize) -> Restriction | None:
    """Return the restriction in `state` that covers a seizure, if any."""
    found = state.restriction(wish.by_authority, wish.reference)
    if found is None:
        return None
    covers = found.asset == wish.asset and found.amount_minor >= wish.amount_minor
    return found if covers or found.flags & STOPS_DEBITS else None


def after_seizure(grounds: Restriction, wish: Seize) -> Restriction | None:
    """Return the restriction without the seized amount, or None if it blocks none of that asset."""
    if grounds.asset != wish.asset:
        return None
    if grounds.amount_minor > wish.amount_minor:
        return replace(grounds, amount_minor=grounds.amount_minor - wish.amount_minor)
    return replace(grounds, flags=grounds.flags & ~_BLOCK, asset="", amount_minor=0)
