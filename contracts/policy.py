"""The contract that sets limit rows and bank roles.

A bank's rows only add to the network's, so a bank can tighten a limit but never loosen one.
"""

from msgspec.structs import replace

from tallystick.contracts import outcomes
from tallystick.contracts.aml.measures import MEASURES, find_row_error
from tallystick.contracts.attestations import is_endorsed
from tallystick.contracts.authorization import ROOT_SERIAL
from tallystick.contracts.governance import apply_change, find_authority_error
from tallystick.contracts.incoming_log import ensure_incoming_log
from tallystick.contracts.limit_author import update_notice_for_role_changes
from tallystick.contracts.outcomes import Decision, rejected_decision
from tallystick.contracts.queues.former_accounts import (
    can_replace_settlement_account,
    retire_settlement_account,
)
from tallystick.contracts.reviewers import can_review, may_manage_account
from tallystick.contracts.roles import get_limit_author
from tallystick.contracts.state import Account, WorkingSet, decode_record
from tallystick.network.proofs.control_records import (
    NO_POLICY,
    POLICY_RECORD,
    PolicyRecord,
    StoredLimitSet,
    bank_role_key,
    limit_set_digest,
    policy_key,
)
from tallystick.network.proofs.governance_records import (
    ROLE,
    SETTLEMENT_ACCOUNT,
    RoleRecord,
    setting_digest,
)
from tallystick.network.wire.reason_codes import RejectReason
from tallystick.network.wire.transactions import NO_ACCOUNT, ChangePolicy
from tallystick.network.wire.transactions.controls import LimitSet


def change_policy(working_set: WorkingSet, transaction: ChangePolicy, sender: Account) -> Decision:
    """Apply a change of the network's or a bank's policy atomically, or reject it.

    Authorization is checked first, including ENDORSEMENT_MISSING. Limit sets can then be rejected
    with UNKNOWN_ASSET, UNKNOWN_RULE and STALE. The rest is as in `governance.apply_change`.
    """
    bank = sender.participant if transaction.for_bank else None
    if transaction.for_bank:
        error = _find_bank_change_error(working_set, transaction, sender)
    else:
        error = find_authority_error(working_set, transaction)
    for limit_set in transaction.limit_sets:
        error = error or _find_limit_set_error(working_set, transaction, bank, limit_set)
    if error is not None:
        return rejected_decision(error)
    provenance = working_set.height, transaction.account, transaction.id
    if bank is None:
        decision = apply_change(working_set, transaction, sender)
        if decision.reason:
            return decision
    else:
        update_notice_for_role_changes(working_set, transaction, bank)
        for role in transaction.roles:
            if role.role == SETTLEMENT_ACCOUNT:
                retire_settlement_account(working_set, bank)
            role_record = RoleRecord(1, role.holder, 0, *provenance)
            working_set.written_records[bank_role_key(bank, role.role)] = ROLE.encode(role_record)
        working_set.queues.stopped_accounts_cache.clear()
    _apply_limit_sets(working_set, transaction, bank)
    return outcomes.SETTLED


def _apply_limit_sets(working_set: WorkingSet, transaction: ChangePolicy, bank: int | None) -> None:
    """Store a validated change's limit sets, and start the log and counters that they need."""
    for limit_set in transaction.limit_sets:
        stored_set = StoredLimitSet(
            limit_set.rows,
            working_set.height,
            working_set.time_ms,
            transaction.account,
            transaction.id,
        )
        _write_limit_set(working_set, bank, limit_set, stored_set)
    rows = (row for limit_set in transaction.limit_sets for row in limit_set.rows)
    if any(MEASURES[row.measure].incoming for row in rows):
        ensure_incoming_log(working_set)
    working_set.controls.invalidate()
    for limit_set in transaction.limit_sets:
        if limit_set.holder != NO_ACCOUNT:
            # This starts the customer's counters now, so that its other accounts feed them.
            working_set.controls.get_or_create_profile(limit_set.holder, limit_set.asset)


def _find_bank_change_error(
    working_set: WorkingSet, transaction: ChangePolicy, sender: Account
) -> RejectReason | None:
    """Check a bank's change. Its root account assigns its roles, and its reviewers set its rows."""
    bank = sender.participant
    sender_id = transaction.account
    if not can_review(working_set, sender_id, sender):
        return RejectReason.NOT_PERMITTED
    if transaction.roles and sender.serial != ROOT_SERIAL:
        return RejectReason.NOT_PERMITTED
    for limit_set in transaction.limit_sets:
        holder_id = limit_set.holder
        if holder_id != NO_ACCOUNT and not may_manage_account(
            working_set, sender_id, sender, holder_id
        ):
            return RejectReason.NOT_PERMITTED
    author = get_limit_author(working_set, bank)
    endorser = author if transaction.limit_sets else None
    if endorser is not None and not is_endorsed(working_set, transaction, endorser):
        return RejectReason.ENDORSEMENT_MISSING
    for role in transaction.roles:
        if role.role not in working_set.level.bank_roles:
            return RejectReason.UNKNOWN_ROLE
        holder = working_set.accounts[role.holder]
        if role.holder != NO_ACCOUNT and (holder is None or holder.participant != bank):
            return RejectReason.UNKNOWN_HOLDER
        role_record = decode_record(ROLE, working_set.record(bank_role_key(bank, role.role)))
        if role.replaces != setting_digest(role_record):
            return RejectReason.STALE
        if role.role == SETTLEMENT_ACCOUNT and not can_replace_settlement_account(
            working_set, bank
        ):
            return RejectReason.TOO_MANY_ACCOUNTS
    return None


def _find_limit_set_error(
    working_set: WorkingSet, transaction: ChangePolicy, bank: int | None, limit_set: LimitSet
) -> RejectReason | None:
    is_new_asset = any(asset.code == limit_set.asset for asset in transaction.assets)
    if working_set.assets[limit_set.asset] is None and not is_new_asset:
        return RejectReason.UNKNOWN_ASSET
    if any(find_row_error(row, working_set.level.measures) for row in limit_set.rows):
        return RejectReason.UNKNOWN_RULE
    if limit_set.holder == NO_ACCOUNT:
        current_set = _read_policy(working_set, bank, limit_set.asset).tiers[limit_set.tier]
    else:
        account_state = working_set.controls.get_account_state(limit_set.holder)
        current_set = account_state.get_limit_set(limit_set.asset)
    return None if limit_set.replaces == limit_set_digest(current_set) else RejectReason.STALE


def _read_policy(working_set: WorkingSet, bank: int | None, asset: str) -> PolicyRecord:
    return decode_record(POLICY_RECORD, working_set.record(policy_key(bank, asset))) or NO_POLICY


def _write_limit_set(
    working_set: WorkingSet, bank: int | None, limit_set: LimitSet, stored: StoredLimitSet
) -> None:
    if limit_set.holder != NO_ACCOUNT:
        working_set.controls.get_account_state(limit_set.holder).set_limits(limit_set.asset, stored)
        return
    policy = _read_policy(working_set, bank, limit_set.asset)
    tiers = (*policy.tiers[: limit_set.tier], stored, *policy.tiers[limit_set.tier + 1 :])
    working_set.written_records[policy_key(bank, limit_set.asset)] = POLICY_RECORD.encode(
        replace(policy, tiers=tiers)
    )
