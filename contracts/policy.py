"""The contracts that set limit rows and bank roles, and that group accounts into customers.

A bank's rows only add to the network's, so a bank can tighten a limit but never loosen one.
"""

from msgspec.structs import replace

from tallystick.contracts import outcomes
from tallystick.contracts.aml.measures import MEASURES, row_fault
from tallystick.contracts.attestations import is_endorsed
from tallystick.contracts.authorization import ROOT_SERIAL
from tallystick.contracts.governance import authority_fault, change
from tallystick.contracts.incoming_log import start_log
from tallystick.contracts.limit_author import before_role_changes
from tallystick.contracts.outcomes import Decision, rejected
from tallystick.contracts.reviewers import may_decide, may_manage
from tallystick.contracts.roles import limit_author_of
from tallystick.contracts.state import Account, WorkingSet, decode_record
from tallystick.network.proofs.control_records import (
    NO_POLICY,
    POLICY_RECORD,
    PolicyRecord,
    StoredLimitSet,
    bank_role_key,
    policy_key,
    set_digest,
)
from tallystick.network.proofs.governance_records import ROLE, RoleRecord, replaced
from tallystick.network.wire import bounds
from tallystick.network.wire.errors import present
from tallystick.network.wire.reason_codes import RejectReason
from tallystick.network.wire.transactions import NO_ACCOUNT, ChangePolicy, LinkCustomer
from tallystick.network.wire.transactions.controls import LimitSet


def change_policy(working: WorkingSet, wish: ChangePolicy, sender: Account) -> Decision:
    """Apply a change of the network's or a bank's policy atomically, or reject it.

    Authorization is checked first, including ENDORSEMENT_MISSING. Limit sets can then be rejected
    with UNKNOWN_ASSET, UNKNOWN_RULE and STALE. The rest is as in `governance.change`.
    """
    bank = sender.participant if wish.for_bank else None
    fault = _bank_fault(working, wish, sender) if wish.for_bank else authority_fault(working, wish)
    for each in wish.limit_sets:
        fault = fault or _set_fault(working, wish, bank, each)
    if fault is not None:
        return rejected(fault)
    signed = working.height, wish.account, wish.id
    if bank is None:
        made = change(working, wish, sender)
        if made.reason:
            return made
    else:
        before_role_changes(working, wish, bank)
        for role in wish.roles:
            given = RoleRecord(1, role.holder, 0, *signed)
            working.written[bank_role_key(bank, role.role)] = ROLE.encode(given)
        working.queues.stopped.clear()
    for each in wish.limit_sets:
        stored = StoredLimitSet(each.rows, working.height, working.time_ms, wish.account, wish.id)
        _write_set(working, bank, each, stored)
    if any(MEASURES[row.measure].incoming for each in wish.limit_sets for row in each.rows):
        start_log(working)
    working.controls.invalidate()
    for each in wish.limit_sets:
        if each.holder != NO_ACCOUNT:
            # This starts the customer's counters now, so that its other accounts feed them.
            working.controls.full_profile(each.holder, each.asset)
    return outcomes.SETTLED


def _bank_fault(working: WorkingSet, wish: ChangePolicy, sender: Account) -> RejectReason | None:
    """Check a bank's change. Its root account assigns its roles, and its reviewers set its rows."""
    bank = sender.participant
    if not may_decide(working, wish.account, sender) or (
        wish.roles and sender.serial != ROOT_SERIAL
    ):
        return RejectReason.NOT_PERMITTED
    holders = [each.holder for each in wish.limit_sets if each.holder != NO_ACCOUNT]
    if not all(may_manage(working, wish.account, sender, each) for each in holders):
        return RejectReason.NOT_PERMITTED
    author = limit_author_of(working, bank)
    if wish.limit_sets and author is not None and not is_endorsed(working, wish, author):
        return RejectReason.ENDORSEMENT_MISSING
    for role in wish.roles:
        if role.role not in working.level.bank_roles:
            return RejectReason.UNKNOWN_ROLE
        holder = working.accounts[role.holder]
        if role.holder != NO_ACCOUNT and (holder is None or holder.participant != bank):
            return RejectReason.UNKNOWN_HOLDER
        current = decode_record(ROLE, working.record(bank_role_key(bank, role.role)))
        if role.replaces != replaced(current):
            return RejectReason.STALE
    return None


def _set_fault(
    working: WorkingSet, wish: ChangePolicy, bank: int | None, new: LimitSet
) -> RejectReason | None:
    if working.assets[new.asset] is None and all(each.code != new.asset for each in wish.assets):
        return RejectReason.UNKNOWN_ASSET
    if any(row_fault(row, working.level.measures) for row in new.rows):
        return RejectReason.UNKNOWN_RULE
    if new.holder == NO_ACCOUNT:
        current = _policy(working, bank, new.asset).tiers[new.tier]
    else:
        current = working.controls.of_account(new.holder).limit_set(new.asset)
    return None if new.replaces == set_digest(current) else RejectReason.STALE


def _policy(working: WorkingSet, bank: int | None, asset: str) -> PolicyRecord:
    return decode_record(POLICY_RECORD, working.record(policy_key(bank, asset))) or NO_POLICY


def _write_set(
    working: WorkingSet, bank: int | None, new: LimitSet, stored: StoredLimitSet
) -> None:
    if new.holder != NO_ACCOUNT:
        working.controls.of_account(new.holder).set_limits(new.asset, stored)
        return
    policy = _policy(working, bank, new.asset)
    tiers = (*policy.tiers[: new.tier], stored, *policy.tiers[new.tier + 1 :])
    working.written[policy_key(bank, new.asset)] = POLICY_RECORD.encode(
        replace(policy, tiers=tiers)
    )


def link_customer(working: WorkingSet, wish: LinkCustomer, sender: Account) -> Decision:
    """Assign accounts of the sender's bank to a customer, and add their totals to the customer's.

    An account never leaves its customer, or regrouping would reset a total or escape a restriction.
    Linking it to the same customer again has no effect. Rejects with the first that applies of
    NOT_PERMITTED, ALREADY_LINKED, TOO_MANY_ACCOUNTS and TOO_MANY_COUNTERS.
    """
    controls = working.controls
    for name in wish.holders:
        holder = working.accounts[name]
        is_customer = holder is not None and holder.serial != ROOT_SERIAL
        if not (is_customer and may_manage(working, wish.account, sender, name)):
            return outcomes.NOT_PERMITTED
    states = {name: controls.of_account(name) for name in wish.holders}
    if any(state.customer not in (b"", wish.customer) for state in states.values()):
        return rejected(RejectReason.ALREADY_LINKED)
    customer = controls.of_customer(sender.participant, wish.customer)
    joining = [name for name in wish.holders if not states[name].customer]
    if len(customer.members) + len(joining) > bounds.CUSTOMER_ACCOUNTS_MAX:
        return rejected(RejectReason.TOO_MANY_ACCOUNTS)
    counters = sum(states[name].count_counters() for name in joining)
    if working.level.cost > 1 and counters > bounds.LINKED_COUNTERS_MAX:
        return rejected(RejectReason.TOO_MANY_COUNTERS)
    for name in joining:
        holder = present(working.accounts[name], "an account to link does not exist")
        controls.link(name, wish.customer, dict(holder.balances))
    return outcomes.SETTLED
