"""The contracts that restrict accounts and customers, and that seize restricted money.

A bank's reviewers restrict its own accounts, and from level 7 so does its attester. The freeze
authority restricts any account, and only it can lift its orders.
`tallystick.contracts.clearance` applies restrictions to payments.
"""

from collections.abc import Iterable, Sequence
from typing import Final

from msgspec.structs import replace

from tallystick.common.errors import require_present
from tallystick.contracts import outcomes
from tallystick.contracts.aml.controls import Credit
from tallystick.contracts.aml.measures.definition import Attempt
from tallystick.contracts.aml.profile import STOPS_CREDITS, STOPS_DEBITS, Profile
from tallystick.contracts.aml.restriction_changes import (
    OVERFLOW_REFERENCE,
    RestrictionChange,
    covers_seizure,
    needs_separate_record,
    plan_restriction_changes,
    plan_screening_block,
    plan_seizure_deduction,
)
from tallystick.contracts.attestations import has_two_approvals
from tallystick.contracts.authorization import ROOT_SERIAL
from tallystick.contracts.bank_status import find_inactive_reason, is_suspended
from tallystick.contracts.blocked_amounts import (
    charge_for_restrictions,
    is_increase_funded,
    may_block_any_reference,
    use_attester_block,
)
from tallystick.contracts.key_history import get_confirmed_authority_keys
from tallystick.contracts.key_origins import has_established_keys, is_counted_as_root
from tallystick.contracts.outcomes import Decision, rejected_decision
from tallystick.contracts.restriction_store import RestrictionStore
from tallystick.contracts.reviewers import (
    Signer,
    are_duties_separated,
    can_review,
    get_signer,
    is_same_customer,
    is_same_person,
    may_manage_account,
)
from tallystick.contracts.roles import (
    get_bank_role_holder,
    get_role_holder,
    is_bank_attester,
    is_bank_own_account,
    is_governor,
)
from tallystick.contracts.second_approvals import approve_change
from tallystick.contracts.state import Account, WorkingSet
from tallystick.network.proofs.bank_records import BankFlag
from tallystick.network.proofs.control_records import Restriction
from tallystick.network.proofs.governance_records import FREEZE_AUTHORITY, SETTLEMENT_ACCOUNT
from tallystick.network.wire.digest import ZERO
from tallystick.network.wire.genesis import account_id
from tallystick.network.wire.ids import ParticipantId
from tallystick.network.wire.reason_codes import RejectReason
from tallystick.network.wire.transactions import Restrict, Seize
from tallystick.network.wire.transactions.controls import RestrictionFlag

_FREEZE: Final = int(RestrictionFlag.NO_DEBITS | RestrictionFlag.NO_CREDITS)


def apply_restriction(working_set: WorkingSet, transaction: Restrict, sender: Account) -> Decision:
    """Add flags to a restriction or lift them.

    Rejects with the first that applies of NOT_PERMITTED, UNKNOWN_HOLDER, NO_CUSTOMER,
    UNKNOWN_ASSET, NO_RESTRICTION and TOO_MANY_RESTRICTIONS. A relaxation can then get
    BANK_SUSPENDED or SECOND_APPROVAL_NEEDED, and an attester's block on its bank's own account
    NOT_PERMITTED or INSUFFICIENT_FUNDS. Raising a separately stored block also needs free funds.
    """
    holder = _get_target_if_authorized(working_set, transaction, sender)
    is_refused = isinstance(holder, Decision)
    is_attester = is_refused and _may_attester_restrict(working_set, transaction, sender)
    if is_attester:
        holder = working_set.accounts[transaction.holder] or holder
    if isinstance(holder, Decision):
        return holder
    charge_for_restrictions(working_set, transaction.holder)
    state = working_set.controls.get_account_state(transaction.holder)
    if transaction.whole_customer:
        if not state.customer:
            return rejected_decision(RejectReason.NO_CUSTOMER)
        state = working_set.controls.get_customer_state(holder.participant, state.customer)
    store = RestrictionStore(working_set, transaction.holder, state, transaction.reference)
    if _conflicts_with_totals(store, transaction):
        return outcomes.NOT_PERMITTED
    changes = plan_restriction_changes(
        store.view, transaction, working_set.height, per_asset=working_set.level.binding_orders
    )
    if is_attester and not _may_attester_change(working_set, transaction, store, changes):
        return outcomes.NOT_PERMITTED
    if transaction.asset and working_set.assets[transaction.asset] is None:
        return outcomes.UNKNOWN_ASSET
    if not changes:
        return rejected_decision(RejectReason.NO_RESTRICTION)
    if is_attester:
        changes = [_keep_owner(change) for change in changes]
    error = _store_if_allowed(working_set, transaction, sender, store, changes, is_attester)
    return rejected_decision(error) if error else outcomes.SETTLED


def _conflicts_with_totals(store: RestrictionStore, transaction: Restrict) -> bool:
    """Return whether a bank names a total, or adds a flag to a block that payments never read."""
    if transaction.by_authority:
        return False
    adds_other_flag = transaction.add not in (0, RestrictionFlag.BLOCK_AMOUNT)
    if adds_other_flag and store.has_separate_block(transaction.reference):
        return True
    return store.is_total_reference(transaction.reference)


def _store_if_allowed(
    working_set: WorkingSet,
    transaction: Restrict,
    sender: Account,
    store: RestrictionStore,
    changes: Sequence[RestrictionChange],
    is_attester: bool,
) -> RejectReason | None:
    """Store an authorized sender's changes, or return why they lack room, funds or an approval."""
    holder_id, last_change = transaction.holder, changes[-1]
    is_pooled = (
        working_set.level.guards_pending
        and not transaction.whole_customer
        and is_bank_own_account(working_set, holder_id)
    )
    adds_separate = needs_separate_record(store.count, is_pooled) and (
        is_attester
        or _is_block_of_reviewing_attester(working_set, transaction, sender, last_change)
    )
    # A bank's plain restriction always fits, so screening hits cannot prevent a freeze.
    is_plain = transaction.reference == ZERO
    always_fits = is_plain and not store.view.find_restrictions(by_authority=False, reference=ZERO)
    needs_room = last_change.before is None and not (always_fits or adds_separate)
    if needs_room and not store.can_add_to_record(transaction.by_authority, is_pooled):
        return RejectReason.TOO_MANY_RESTRICTIONS
    needs_permission = is_attester and is_pooled and transaction.add
    needs_only_funds = needs_permission and may_block_any_reference(working_set, transaction)
    for change in changes:
        needs_funds = needs_only_funds or store.is_separate(change.before)
        if needs_funds and not is_increase_funded(working_set, holder_id, change):
            return RejectReason.INSUFFICIENT_FUNDS
    error = _approve_relaxation(working_set, transaction, sender, changes)
    if not error and needs_permission and not needs_only_funds:
        error = use_attester_block(working_set, transaction)
    if not error:
        store.apply(changes, adds_separate)
    return error


def _is_block_of_reviewing_attester(
    working_set: WorkingSet, transaction: Restrict, sender: Account, change: RestrictionChange
) -> bool:
    """Return whether a reviewer is also the attester, and blocks what it could block as such."""
    return (
        transaction.add == RestrictionFlag.BLOCK_AMOUNT
        and _may_attester_restrict(working_set, transaction, sender)
        and is_increase_funded(working_set, transaction.holder, change)
    )


def _may_attester_change(
    working_set: WorkingSet,
    transaction: Restrict,
    store: RestrictionStore,
    changes: Sequence[RestrictionChange],
) -> bool:
    """Return whether the attester may change what its reference already has.

    It changes only its own restrictions. From level 10, it can also add to the plain one, and raise
    any block on its bank's own account, so that a reviewer cannot occupy a reference first.
    """
    entries = store.view.find_restrictions(by_authority=False, reference=transaction.reference)
    is_own = all(entry.account == transaction.account for entry in entries)
    if is_own or transaction.reference == ZERO:
        return True
    return (
        may_block_any_reference(working_set, transaction)
        and is_bank_own_account(working_set, transaction.holder)
        and all(change.increase_minor > 0 for change in changes)
    )


def _keep_owner(change: RestrictionChange) -> RestrictionChange:
    """Return the attester's change without the takeover that would let it lift the restriction."""
    before, after = change
    return RestrictionChange(before, replace(after, account=(before or after).account))


def _approve_relaxation(
    working_set: WorkingSet,
    transaction: Restrict,
    sender: Account,
    changes: Sequence[RestrictionChange],
) -> RejectReason | None:
    """Return why a bank cannot relax its restriction yet, or None. See `approve_change`."""
    if transaction.by_authority or not working_set.level.separates_duties:
        return None
    sender_id, holder_id = transaction.account, transaction.holder
    needs_two = any(change.is_relaxation for change in changes)
    if needs_two and is_suspended(working_set, sender.participant):
        return RejectReason.BANK_SUSPENDED
    if transaction.reference != ZERO and is_bank_attester(working_set, sender_id, sender):
        # An attester that is also a reviewer would own a restriction after any change to it.
        is_foreign = any(before and before.account != after.account for before, after in changes)
        needs_two = is_foreign or (needs_two and is_counted_as_root(working_set, sender_id, sender))
    if not needs_two or not are_duties_separated(working_set, sender.participant):
        return None
    customer = working_set.controls.get_account_state(holder_id).customer
    steps = [(before, after.flags, after.asset, after.amount_minor) for before, after in changes]
    effect = "restrict", customer if transaction.whole_customer else holder_id, steps
    return approve_change(working_set, transaction, sender, effect, beneficiary=holder_id)


def _may_attester_restrict(working_set: WorkingSet, transaction: Restrict, sender: Account) -> bool:
    """Return whether the sender is the attester of the holder's bank, and acts on a hit.

    It must give a reference, except that from level 10 it can add a freeze to the plain one. From
    level 8, it can block an amount on the bank's own accounts, but cannot reach them through a
    customer.
    """
    holder = working_set.accounts[transaction.holder]
    if not working_set.level.pauses or transaction.by_authority:
        return False
    only_freezes = not transaction.lift and not transaction.add & ~_FREEZE
    if transaction.reference == ZERO and not (
        working_set.level.allows_plain_freeze and only_freezes
    ):
        return False
    if holder is None or holder.participant != sender.participant:
        return False
    if not working_set.level.guards_pending:
        is_permitted = not is_bank_own_account(working_set, transaction.holder)
    elif transaction.whole_customer:
        settlement_id = get_bank_role_holder(working_set, holder.participant, SETTLEMENT_ACCOUNT)
        is_permitted = not transaction.add or not (
            settlement_id and is_same_customer(working_set, transaction.holder, settlement_id)
        )
    else:
        only_blocks = transaction.add | transaction.lift == RestrictionFlag.BLOCK_AMOUNT
        is_permitted = only_blocks or not is_bank_own_account(working_set, transaction.holder)
    return is_permitted and is_bank_attester(working_set, transaction.account, sender)


def _get_target_if_authorized(
    working_set: WorkingSet, transaction: Restrict | Seize, sender: Account
) -> Account | Decision:
    """Return the account to restrict or debit, or the rejection if the sender may not do so."""
    holder = working_set.accounts[transaction.holder]
    if transaction.by_authority:
        if transaction.account != get_role_holder(working_set, FREEZE_AUTHORITY):
            return outcomes.NOT_PERMITTED
        return holder or rejected_decision(RejectReason.UNKNOWN_HOLDER)
    # A root account is never restricted by its own bank, but it must be able to resolve the
    # screening hits on its payments, such as those of the ISO 20022 gateway.
    adds_flags = isinstance(transaction, Restrict) and transaction.add
    if holder is None or (holder.serial == ROOT_SERIAL and adds_flags):
        return outcomes.NOT_PERMITTED
    is_permitted = may_manage_account(working_set, transaction.account, sender, transaction.holder)
    return holder if is_permitted else outcomes.NOT_PERMITTED


def block_screening_hit(
    working_set: WorkingSet, profile: Profile, attempt: Attempt, free_minor: int
) -> None:
    """Block the amount of a payment with a screening hit; see `plan_screening_block`."""
    store = RestrictionStore(
        working_set, profile.name, profile.own, attempt.digest, OVERFLOW_REFERENCE
    )
    is_pooled = is_bank_own_account(working_set, profile.name)
    change = plan_screening_block(
        store.view,
        profile.asset,
        attempt,
        free_minor,
        working_set.height,
        is_pooled=is_pooled,
        per_asset=working_set.level.binding_orders,
        overflows=working_set.level.guards_pending,
        only_funded=working_set.level.blocks_only_funded,
        count=store.count,
    )
    charge_for_restrictions(working_set, profile.name)
    if change is None:
        return
    if change.after.flags & STOPS_DEBITS and is_suspended(working_set, profile.bank):
        return  # the suspension already stops new payments, so this would only stop captures
    store.apply_ledger_block(change, is_pooled)


def may_recall(
    working_set: WorkingSet, sender_id: bytes, payer_id: bytes, assets: Iterable[str]
) -> bool:
    """Return whether the sender may deny a payment that reserves `assets`, as freeze authority.

    From level 7, it may if one of its orders stops the payer's debits, or blocks more of such an
    asset than the payer has available. It cannot take back a payment of its own account. Links
    to customers are ignored, because the bank that hosts the authority could add one.
    """
    if not working_set.level.binding_orders:
        return False
    if sender_id != get_role_holder(working_set, FREEZE_AUTHORITY):
        return False
    sender = require_present(working_set.accounts[sender_id], "the freeze authority has no account")
    if sender_id == payer_id or is_suspended(working_set, sender.participant):
        return False
    payer = require_present(
        working_set.accounts[payer_id], "the payer of a pending payment does not exist"
    )
    for asset in assets:
        profile = working_set.controls.get_or_create_profile(payer_id, asset)
        if _is_blocked_by_legal_order(profile, payer.balance(asset)):
            return True
    return False


def seize_funds(working_set: WorkingSet, seizure: Seize, sender: Account) -> Decision:
    """Move restricted money to another account, whatever the holder's limits are.

    From level 7, a bank's seizure is subject to the network's rows for the creditor.

    Rejects with the first that applies of NOT_PERMITTED, UNKNOWN_HOLDER, ENDORSEMENT_MISSING,
    UNKNOWN_ASSET, UNKNOWN_CREDITOR, SAME_ACCOUNT, BANK_LEAVING or BANK_LEFT (the creditor's),
    NO_RESTRICTION, INSUFFICIENT_FUNDS, NOT_A_BLOCKED_ACCOUNT, UNDER_ORDER and SEIZURE_OVER_LIMIT.
    """
    holder = _get_target_if_authorized(working_set, seizure, sender)
    if isinstance(holder, Decision):
        return holder
    trusts_keys = _has_trusted_keys(working_set, seizure, sender)
    may_cosign = _may_cosign(working_set, seizure, sender)
    if not has_two_approvals(working_set, seizure, trusts_keys=trusts_keys, may_cosign=may_cosign):
        return rejected_decision(RejectReason.ENDORSEMENT_MISSING)

    asset = seizure.asset
    creditor = working_set.accounts[seizure.creditor]
    if working_set.assets[asset] is None:
        return outcomes.UNKNOWN_ASSET
    if creditor is None:
        return outcomes.UNKNOWN_CREDITOR
    if creditor is holder:
        return outcomes.SAME_ACCOUNT
    reason = find_inactive_reason(working_set, creditor.participant, ignored=BankFlag.SUSPENDED)
    if reason:
        return rejected_decision(reason)
    return _execute_seizure(working_set, seizure, holder)


def _execute_seizure(working_set: WorkingSet, seizure: Seize, holder: Account) -> Decision:
    """Move the funds of an approved seizure, if a restriction and the balance cover them."""
    asset = seizure.asset
    charge_for_restrictions(working_set, seizure.holder)
    profile = working_set.controls.get_or_create_profile(seizure.holder, asset)
    states = filter(None, (profile.own, profile.customer))
    stores = (
        RestrictionStore(working_set, seizure.holder, state, seizure.reference) for state in states
    )
    store = next((store for store in stores if covers_seizure(store.view, seizure)), None)
    if store is None:
        return rejected_decision(RejectReason.NO_RESTRICTION)
    remaining_minor = holder.balance(asset) - seizure.amount_minor
    if remaining_minor < 0:
        return rejected_decision(RejectReason.INSUFFICIENT_FUNDS)
    if not seizure.by_authority:
        error = _find_bank_seizure_error(working_set, seizure, profile, remaining_minor)
        if error is not None:
            return rejected_decision(error)
    if working_set.level.binding_orders and not seizure.by_authority:
        credit = Credit(seizure.holder, seizure.creditor, asset, seizure.amount_minor)
        digest = working_set.used_ids[seizure.account + seizure.id]
        if not working_set.controls.admit_seized_funds(credit, digest):
            return rejected_decision(RejectReason.SEIZURE_OVER_LIMIT)

    if (change := plan_seizure_deduction(store.view, seizure)) is not None:
        store.apply([change])
    working_set.add_balance(seizure.holder, asset, -seizure.amount_minor)
    # The hourly totals leave this debit out, so statements prove it with these counters.
    holder.began += 1
    holder.ended += 1
    working_set.add_balance(seizure.creditor, asset, seizure.amount_minor)
    return outcomes.SETTLED


def _has_trusted_keys(working_set: WorkingSet, seizure: Seize, sender: Account) -> bool:
    """Return whether the sender is the appointing account, or signed with two confirmed keys."""
    if not seizure.by_authority:
        return sender.serial == ROOT_SERIAL and has_established_keys(working_set, seizure.account)
    if working_set.level.binds_grants and is_governor(working_set, seizure.account):
        return has_established_keys(working_set, seizure.account)  # it can confirm its own keys
    confirmed = set(get_confirmed_authority_keys(working_set)).intersection(
        get_signer(seizure).keys
    )
    return len(confirmed) >= 2 or is_governor(working_set, seizure.account)


def _may_cosign(working_set: WorkingSet, seizure: Seize, sender: Account) -> bool:
    """Return whether the cosigner is a reviewer or the root account of the sender's bank.

    From level 7, the governor can cosign for the freeze authority, and a reviewer cannot if the
    authority could have appointed it.
    """
    cosigner = working_set.accounts[seizure.cosigner]
    if cosigner is None:
        return False
    if seizure.by_authority and working_set.level.independent_approvals:
        if is_governor(working_set, seizure.cosigner):
            return True
        root_id = account_id(working_set.chain, ParticipantId(sender.participant), ROOT_SERIAL)
        root_account = require_present(working_set.accounts[root_id], "a bank has no root")
        root = Signer(root_id, root_account.keys)
        is_root_governor = is_governor(working_set, root_id)
        is_governor_involved = is_root_governor or is_governor(working_set, seizure.account)
        if not is_governor_involved and is_same_person(working_set, root, get_signer(seizure)):
            return False
    is_colleague = cosigner.participant == sender.participant
    return is_colleague and can_review(working_set, seizure.cosigner, cosigner)


def _find_bank_seizure_error(
    working_set: WorkingSet, transaction: Seize, profile: Profile, remaining_minor: int
) -> RejectReason | None:
    target = working_set.controls.profiles[transaction.creditor, transaction.asset]
    if target is None or target.bank != profile.bank or not target.flags & STOPS_DEBITS:
        return RejectReason.NOT_A_BLOCKED_ACCOUNT
    if working_set.level.binding_orders and target.customer is not None:
        return RejectReason.NOT_A_BLOCKED_ACCOUNT
    if _is_blocked_by_legal_order(profile, remaining_minor):
        return RejectReason.UNDER_ORDER
    refuses_credits = any(order.flags & STOPS_CREDITS for order in _list_authority_orders(target))
    return RejectReason.UNDER_ORDER if refuses_credits else None


def _is_blocked_by_legal_order(profile: Profile, available_minor: int) -> bool:
    """Return whether orders stop an account's debits, or block more than `available_minor`."""
    orders = _list_authority_orders(profile)
    ordered_minor = sum(order.amount_minor for order in orders if order.asset == profile.asset)
    return available_minor < ordered_minor or any(order.flags & STOPS_DEBITS for order in orders)


def _list_authority_orders(profile: Profile) -> list[Restriction]:
    """Return the freeze authority's restrictions on an account and its customer."""
    states = filter(None, (profile.own, profile.customer))
    return [
        restriction
        for state in states
        for restriction in state.restrictions
        if restriction.by_authority
    ]
