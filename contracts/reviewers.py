"""Manages the reviewers of a bank's held payments: its root account and the accounts it appoints.

Their decisions are applied in `tallystick.contracts.holds` and `tallystick.contracts.resolutions`.
"""

from collections.abc import Iterable, Sequence
from typing import NamedTuple

from tallystick.common.errors import require_present
from tallystick.contracts import outcomes
from tallystick.contracts.authorization import ROOT_SERIAL
from tallystick.contracts.key_history import include_former_keys
from tallystick.contracts.key_origins import (
    are_both_the_root,
    count_as_root,
    is_signed_by_two_people,
)
from tallystick.contracts.outcomes import Decision
from tallystick.contracts.state import Account, WorkingSet, decode_record
from tallystick.network.proofs.governance_records import (
    APPOINTMENT,
    FORMER_THRESHOLDS,
    FORMER_THRESHOLDS_RECORD,
    NOTICE_MS,
    AppointmentRecord,
    FormerThresholds,
    appointment_key,
    setting_digest,
)
from tallystick.network.proofs.hold_records import FirstApproval
from tallystick.network.wire import genesis
from tallystick.network.wire.ids import ParticipantId
from tallystick.network.wire.transactions import (
    Appoint,
    Decide,
    Instruction,
    Payment,
    Resolve,
    Transaction,
    TwoAbove,
)


class Signer(NamedTuple):
    """An account, and those of its keys that stand for the person who acted."""

    account: bytes
    keys: Iterable[bytes]


def get_signer(transaction: Transaction) -> Signer:
    return Signer(transaction.account, tuple(witness.key for witness in transaction.witnesses))


def get_appointment(working_set: WorkingSet, participant: int) -> AppointmentRecord | None:
    """Return the bank's current reviewer appointment, or None if it has made none."""
    return decode_record(APPOINTMENT, working_set.record(appointment_key(participant)))


def can_review(working_set: WorkingSet, account_id: bytes, account: Account) -> bool:
    """Return whether the account with id `account_id` may review its own bank's held payments."""
    if account.serial == ROOT_SERIAL:
        return True
    appointment = get_appointment(working_set, account.participant)
    return appointment is not None and account_id in appointment.deciders


def list_reviewers(working_set: WorkingSet, bank: int) -> list[bytes]:
    """Return a bank's root account and its appointed reviewers, each once."""
    root_id = genesis.account_id(working_set.chain, ParticipantId(bank), ROOT_SERIAL)
    appointment = get_appointment(working_set, bank)
    return list(dict.fromkeys((root_id, *(appointment.deciders if appointment else ()))))


def are_duties_separated(working_set: WorkingSet, bank: int) -> bool:
    """Return whether dual approval, at any amount, covers a bank's restrictions and links."""
    if not working_set.level.separates_duties:
        return False
    appointment = get_appointment(working_set, bank)
    return bool(
        (appointment and appointment.two_above) or _read_former_thresholds(working_set, bank)
    )


def may_manage_account(
    working_set: WorkingSet, account_id: bytes, account: Account, holder: bytes
) -> bool:
    """Return whether the account `account_id` may set the limits, restrictions and customer of
    `holder`.

    A reviewer may do so for the bank's accounts, except its root account and those of the
    reviewer's own customer.
    """
    target = working_set.accounts[holder]
    if target is None or target.participant != account.participant:
        return False
    if account.serial == ROOT_SERIAL:
        return True
    if target.serial == ROOT_SERIAL or not can_review(working_set, account_id, account):
        return False
    return not is_same_customer(working_set, account_id, holder)


def is_same_customer(working_set: WorkingSet, first: bytes, second: bytes) -> bool:
    """Return whether two accounts are the same, or are linked to one customer of one bank."""
    if first == second or not working_set.level.controls:
        return first == second
    customer = working_set.controls.get_account_state(first).customer
    if not customer:
        return False
    bank = require_present(
        working_set.accounts[first], "a customer's account does not exist"
    ).participant
    return second in working_set.controls.get_customer_state(bank, customer).members


def is_same_person(working_set: WorkingSet, first: Signer, second: Signer) -> bool:
    """Return whether two signers have a customer or a key in common, and so count as one person.

    From level 7, this includes the keys that either account had before it replaced them itself.
    """
    if is_same_customer(working_set, first.account, second.account):
        return True
    return not include_former_keys(working_set, *first).isdisjoint(
        include_former_keys(working_set, *second)
    )


def are_two_approvers(working_set: WorkingSet, first: Signer, second: Signer) -> bool:
    """Return whether two signers satisfy a rule that needs two people."""
    if is_same_person(working_set, first, second):
        return False
    return not are_both_the_root(working_set, first.account, second.account)


def approve_release(
    working_set: WorkingSet,
    transaction: Decide | Resolve,
    sender: Account,
    payment: Payment | Instruction,
    amounts: Sequence[tuple[str, int]],
    earlier_approvals: Sequence[FirstApproval],
) -> Decision | FirstApproval | None:
    """Check a reviewer's release of a held payment that reserves `amounts`, by asset code.

    Returns None if the payment is released, the approval to store if a second one is needed, or a
    rejection. A reviewer cannot approve twice, or approve a payment that they signed or that comes
    from an account of their own customer.
    """
    reviewer = get_signer(transaction)
    payer = get_signer(payment)
    if is_same_person(working_set, reviewer, payer):
        return outcomes.OWN_PAYMENT
    appointment = get_appointment(working_set, sender.participant)
    if appointment is None:
        return None
    former = _read_former_thresholds(working_set, sender.participant)
    if not any(
        appointment.requires_dual_approval(asset, amount)
        or (former is not None and amount > former.get(asset, 0))
        for asset, amount in amounts
    ):
        return None
    valid_approvals = (
        approval
        for approval in earlier_approvals
        if _is_approval_valid(working_set, approval, payer)
    )
    first_approval = next(valid_approvals, None)
    if first_approval is None:
        return FirstApproval(transaction.account, tuple(reviewer.keys))
    first_reviewer = Signer(first_approval.account, first_approval.keys)
    if not are_two_approvers(working_set, first_reviewer, reviewer):
        return outcomes.SECOND_PERSON
    return None


def _is_approval_valid(working_set: WorkingSet, approval: FirstApproval, payer: Signer) -> bool:
    """Return whether the first approver is still a reviewer and its keys are still valid.

    From level 7, an approver who has since been linked to the payer no longer counts either.
    """
    approver = Signer(approval.account, approval.keys)
    if working_set.level.independent_approvals and is_same_person(working_set, approver, payer):
        return False
    account = require_present(
        working_set.accounts[approval.account],
        "the account that gave the first approval no longer exists",
    )
    are_keys_current = set(approval.keys) <= set(account.keys)
    has_valid_keys = are_keys_current and len(approval.keys) == account.threshold
    return has_valid_keys and can_review(working_set, approval.account, account)


def appoint_reviewers(working_set: WorkingSet, transaction: Appoint, sender: Account) -> Decision:
    """Replace the reviewers of the sender's bank, effective from the next transaction.

    Rejects with the first that applies of NOT_PERMITTED (also if a reviewer belongs to another bank
    or does not exist), UNKNOWN_ASSET and STALE.
    """
    reviewers = [working_set.accounts[account_id] for account_id in transaction.deciders]
    are_own_accounts = all(
        reviewer is not None and reviewer.participant == sender.participant
        for reviewer in reviewers
    )
    if sender.serial != ROOT_SERIAL or not are_own_accounts:
        return outcomes.NOT_PERMITTED
    if any(working_set.assets[threshold.asset] is None for threshold in transaction.two_above):
        return outcomes.UNKNOWN_ASSET
    current = get_appointment(working_set, sender.participant)
    if transaction.replaces != setting_digest(current):
        return outcomes.STALE
    if current is not None and working_set.level.binds_grants:
        _protect_dual_approval(working_set, transaction, sender.participant, current)
    provenance = working_set.height, transaction.account, transaction.id
    record = AppointmentRecord(1, transaction.deciders, transaction.two_above, *provenance)
    working_set.written_records[appointment_key(sender.participant)] = APPOINTMENT.encode(record)
    return outcomes.SETTLED


def _protect_dual_approval(
    working_set: WorkingSet, transaction: Appoint, bank: int, current: AppointmentRecord
) -> None:
    """Start the notice periods with which one person can change dual approval that is in force.

    Two people need none. Nor does the first appointment after a key recovery, which had its own.
    """
    key = FORMER_THRESHOLDS + bank.to_bytes(4, "big")
    follows_recovery = current.account != transaction.account
    if follows_recovery or is_signed_by_two_people(working_set, transaction):
        working_set.delete(key)
        return
    former = _read_former_thresholds(working_set, bank)
    if former is None and not current.two_above:
        return
    for account_id in transaction.deciders:
        if account_id not in current.deciders:
            count_as_root(working_set, account_id)
    old, new = _index_by_asset(current.two_above), _index_by_asset(transaction.two_above)
    if old and (not new or any(minor > old.get(asset, 0) for asset, minor in new.items())):
        strictest = tuple(
            TwoAbove(asset, minor if former is None else min(minor, former.get(asset, 0)))
            for asset, minor in old.items()
        )
        record = FormerThresholds(1, strictest, working_set.time_ms + NOTICE_MS)
        working_set.written_records[key] = FORMER_THRESHOLDS_RECORD.encode(record)


def _read_former_thresholds(working_set: WorkingSet, bank: int) -> dict[str, int] | None:
    """Return the replaced thresholds that still apply, by asset, or None if there are none."""
    if not working_set.level.binds_grants:
        return None
    stored = working_set.record(FORMER_THRESHOLDS + bank.to_bytes(4, "big"))
    record = decode_record(FORMER_THRESHOLDS_RECORD, stored)
    if record is None or record.until_ms <= working_set.time_ms:
        return None
    return _index_by_asset(record.two_above)


def _index_by_asset(thresholds: Iterable[TwoAbove]) -> dict[str, int]:
    return {threshold.asset: threshold.amount_minor for threshold in thresholds}
