"""The contracts that restrict accounts and customers, and that seize restricted money.

A bank's reviewers restrict its own accounts. The freeze authority restricts any account, and only
it can lift its orders. `tallystick.contracts.clearance` applies restrictions to payments.
"""

from tallystick.contracts import outcomes
from tallystick.contracts.aml.control_state import ControlState
from tallystick.contracts.aml.measures.definition import Attempt
from tallystick.contracts.aml.profile import STOPS_CREDITS, STOPS_DEBITS, Profile
from tallystick.contracts.aml.restriction_changes import (
    after_restrict,
    after_screening_hit,
    after_seizure,
    seizure_grounds,
)
from tallystick.contracts.attestations import is_endorsed
from tallystick.contracts.authorization import ROOT_SERIAL
from tallystick.contracts.outcomes import Decision, rejected
from tallystick.contracts.reviewers import may_decide, may_manage
from tallystick.contracts.roles import holder_of, is_banks_own
from tallystick.contracts.state import Account, WorkingSet
from tallystick.network.proofs.control_records import Restriction
from tallystick.network.proofs.governance_records import FREEZE_AUTHORITY
from tallystick.network.wire.digest import ZERO
from tallystick.network.wire.reason_codes import RejectReason
from tallystick.network.wire.transactions import Restrict, Seize


def restrict(working: WorkingSet, wish: Restrict, sender: Account) -> Decision:
    """Add flags to a restriction or lift them.

    Rejects with the first that applies of NOT_PERMITTED, UNKNOWN_HOLDER, NO_CUSTOMER,
    UNKNOWN_ASSET, NO_RESTRICTION and TOO_MANY_RESTRICTIONS.
    """
    holder = _target(working, wish, sender)
    if isinstance(holder, Decision):
        return holder
    state = working.controls.of_account(wish.holder)
    if wish.whole_customer:
        if not state.customer:
            return rejected(RejectReason.NO_CUSTOMER)
        state = working.controls.of_customer(holder.participant, state.customer)
    if wish.asset and working.assets[wish.asset] is None:
        return outcomes.UNKNOWN_ASSET
    before = state.restriction(wish.by_authority, wish.reference)
    if not (wish.add or (before is not None and before.flags & wish.lift)):
        return rejected(RejectReason.NO_RESTRICTION)
    # A bank's plain restriction always fits, so screening hits cannot prevent a freeze.
    if before is None and wish.reference != ZERO and not state.has_room(wish.by_authority):
        return rejected(RejectReason.TOO_MANY_RESTRICTIONS)
    state.put_restriction(after_restrict(state, wish, working.height))
    working.controls.invalidate()
    return outcomes.SETTLED


def _target(working: WorkingSet, wish: Restrict | Seize, sender: Account) -> Account | Decision:
    """Return the account to restrict or debit, or the rejection if the sender may not do so."""
    holder = working.accounts[wish.holder]
    if wish.by_authority:
        if wish.account != holder_of(working, FREEZE_AUTHORITY):
            return outcomes.NOT_PERMITTED
        return holder or rejected(RejectReason.UNKNOWN_HOLDER)
    # A root account is never restricted by its own bank, but it must be able to resolve the
    # screening hits on its payments, such as those of the ISO 20022 gateway.
    adds = isinstance(wish, Restrict) and wish.add
    if holder is None or (holder.serial == ROOT_SERIAL and adds):
        return outcomes.NOT_PERMITTED
    permitted = may_manage(working, wish.account, sender, wish.holder)
    return holder if permitted else outcomes.NOT_PERMITTED


def block_screening_hit(
    working: WorkingSet, profile: Profile, attempt: Attempt, free_minor: int
) -> None:
    """Block the amount of a payment with a screening hit; see `after_screening_hit`."""
    state, is_pooled = profile.own, is_banks_own(working, profile.name)
    hit = after_screening_hit(state, profile.asset, attempt, free_minor, working.height, is_pooled)
    if hit is not None:
        state.put_restriction(hit)
        working.controls.invalidate()


def seize(working: WorkingSet, wish: Seize, sender: Account) -> Decision:
    """Move restricted money to another account. No limit applies, and nothing is counted.

    Rejects with the first that applies of NOT_PERMITTED, UNKNOWN_HOLDER, ENDORSEMENT_MISSING,
    UNKNOWN_ASSET, UNKNOWN_CREDITOR, SAME_ACCOUNT, NO_RESTRICTION, INSUFFICIENT_FUNDS,
    NOT_A_BLOCKED_ACCOUNT and UNDER_ORDER.
    """
    holder = _target(working, wish, sender)
    if isinstance(holder, Decision):
        return holder
    if not _has_two_signers(working, wish, sender):
        return rejected(RejectReason.ENDORSEMENT_MISSING)
    asset, creditor = wish.asset, working.accounts[wish.creditor]
    if working.assets[asset] is None:
        return outcomes.UNKNOWN_ASSET
    if creditor is None or creditor is holder:
        return outcomes.UNKNOWN_CREDITOR if creditor is None else outcomes.SAME_ACCOUNT
    profile = working.controls.full_profile(wish.holder, asset)
    grounds = _grounds(profile, wish)
    if grounds is None:
        return rejected(RejectReason.NO_RESTRICTION)
    spare_minor = holder.balance(asset) - wish.amount_minor
    if spare_minor < 0:
        return rejected(RejectReason.INSUFFICIENT_FUNDS)
    fault = None if wish.by_authority else _bank_fault(working, wish, profile, spare_minor)
    if fault is not None:
        return rejected(fault)
    _reduce_block(working, wish, *grounds)
    working.add_balance(wish.holder, asset, -wish.amount_minor)
    # The hourly totals leave this debit out, so statements prove it with these counters.
    holder.began += 1
    holder.ended += 1
    working.add_balance(wish.creditor, asset, wish.amount_minor)
    return outcomes.SETTLED


def _has_two_signers(working: WorkingSet, wish: Seize, sender: Account) -> bool:
    if len(wish.witnesses) >= 2:
        return True
    second = working.accounts[wish.cosigner]
    if second is None or second.participant != sender.participant:
        return False
    return may_decide(working, wish.cosigner, second) and is_endorsed(working, wish, wish.cosigner)


def _grounds(profile: Profile, wish: Seize) -> tuple[ControlState, Restriction] | None:
    """Return the restriction that covers a seizure, and the controls that contain it."""
    for state in filter(None, (profile.own, profile.customer)):
        if (found := seizure_grounds(state, wish)) is not None:
            return state, found
    return None


def _bank_fault(
    working: WorkingSet, wish: Seize, profile: Profile, spare_minor: int
) -> RejectReason | None:
    target = working.controls.profiles[wish.creditor, wish.asset]
    if target is None or target.bank != profile.bank or not target.flags & STOPS_DEBITS:
        return RejectReason.NOT_A_BLOCKED_ACCOUNT
    orders = _orders(profile)
    ordered_minor = sum(each.amount_minor for each in orders if each.asset == wish.asset)
    if spare_minor < ordered_minor or any(each.flags & STOPS_DEBITS for each in orders):
        return RejectReason.UNDER_ORDER
    refuses = any(each.flags & STOPS_CREDITS for each in _orders(target))
    return RejectReason.UNDER_ORDER if refuses else None


def _orders(profile: Profile) -> list[Restriction]:
    """Return the freeze authority's restrictions on an account and its customer."""
    states = filter(None, (profile.own, profile.customer))
    return [each for state in states for each in state.restrictions if each.by_authority]


def _reduce_block(
    working: WorkingSet, wish: Seize, state: ControlState, found: Restriction
) -> None:
    if (left := after_seizure(found, wish)) is not None:
        state.put_restriction(left)
        working.controls.invalidate()
