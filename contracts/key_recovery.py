"""Decides the actions with which a bank's root account gets new keys that it did not sign for.

The governor proposes keys, and installs them after a delay unless the bank has objected. The rules
must hold against two attackers:

- A hostile governor can admit banks, assign roles and suspend. Only an endorser that the bank
  itself appointed can therefore override an objection. An objection outlasts new proposals, and
  a suspended bank can still make one.
- A thief with the root keys can object and appoint. A change of endorser therefore takes as long as
  a recovery, and suspension cancels it.

`tallystick.network.proofs.bank_records.apply_recovery_change` computes the resulting record.
"""

from tallystick.common.errors import require_present
from tallystick.contracts.accounts import install_keys
from tallystick.contracts.authorization import ROOT_SERIAL
from tallystick.contracts.bank_status import get_bank_flags, is_suspended
from tallystick.contracts.key_history import read_recovery
from tallystick.contracts.queues.former_accounts import retire_settlement_account
from tallystick.contracts.reviewers import get_appointment
from tallystick.contracts.roles import get_governor_bank, is_governor, scoped_role_key
from tallystick.contracts.state import Account, WorkingSet
from tallystick.network.proofs.bank_records import Endorser, KeyProposal, RecoveryRecord
from tallystick.network.proofs.governance_records import (
    APPOINTMENT,
    ATTESTER,
    OUTGOING_AUTHOR,
    ROLE,
    AppointmentRecord,
    RoleRecord,
    appointment_key,
)
from tallystick.network.proofs.signing_limits import limit_signers_key, signing_limits_key
from tallystick.network.proofs.state_records import KEY_ORIGIN
from tallystick.network.wire.genesis import account_id
from tallystick.network.wire.ids import ParticipantId
from tallystick.network.wire.reason_codes import RejectReason
from tallystick.network.wire.transactions import NO_ACCOUNT, ChangeBank, ReplaceKeys
from tallystick.network.wire.transactions.banks import BankAction


def find_recovery_error(
    working_set: WorkingSet, change: ChangeBank, sender: Account
) -> RejectReason | None:
    """Return why a recovery action on an existing bank is rejected, or None if it settles."""
    action = change.action
    recovery = read_recovery(working_set, change.bank)
    if action == BankAction.ENDORSE_KEYS:
        return _find_endorsement_error(working_set, change, recovery)
    if action in (BankAction.OBJECT, BankAction.WITHDRAW_OBJECTION, BankAction.APPOINT_ENDORSER):
        is_bank_root = sender.participant == change.bank and sender.serial == ROOT_SERIAL
        if not is_bank_root:
            return RejectReason.NOT_PERMITTED
        is_appointment = action == BankAction.APPOINT_ENDORSER
        return _find_appointment_error(working_set, change) if is_appointment else None
    if not is_governor(working_set, change.account):
        return RejectReason.NOT_PERMITTED
    if action == BankAction.COMPLETE_RECOVERY:
        return _find_completion_error(working_set, change, recovery)
    if action == BankAction.WITHDRAW_PROPOSAL and recovery.proposal is None:
        return RejectReason.NO_PROPOSAL
    return None


def install_recovered_keys(working_set: WorkingSet, change: ChangeBank) -> None:
    """Give the root account the proposed keys, and remove any signing limits that a thief set."""
    root_id = account_id(working_set.chain, ParticipantId(change.bank), ROOT_SERIAL)
    root = require_present(working_set.accounts[root_id], "a bank has no root account")
    replacement = ReplaceKeys(
        chain=change.chain,
        lane=change.lane,
        account=change.account,
        id=change.id,
        valid_until_ms=change.valid_until_ms,
        payload_root=change.payload_root,
        holder=root_id,
        keys=change.keys,
        threshold=change.threshold,
    )
    working_set.delete(signing_limits_key(root_id))
    if working_set.level.names_signers:
        working_set.delete(limit_signers_key(root_id))
    install_keys(working_set, replacement, root)
    if working_set.level.binds_grants:
        working_set.delete(KEY_ORIGIN + root_id)
        _revoke_grants(working_set, change)


def _revoke_grants(working_set: WorkingSet, change: ChangeBank) -> None:
    """Vacate every role and reviewer that the lost or stolen keys appointed.

    Controls stay in force: restrictions, pauses, limit rows and dual approval thresholds. The
    attester's record is marked, so that a payment without a screening result cannot settle.
    """
    bank = change.bank
    provenance = working_set.height, change.account, change.id
    retire_settlement_account(working_set, bank)
    for role in working_set.level.bank_roles:
        key = scoped_role_key(bank, role)
        if working_set.record(key) is not None:
            recovered_ms = working_set.time_ms if role == ATTESTER else 0
            vacated = RoleRecord(1, NO_ACCOUNT, recovered_ms, *provenance)
            working_set.written_records[key] = ROLE.encode(vacated)
    working_set.delete(scoped_role_key(bank, OUTGOING_AUTHOR))
    if (appointment := get_appointment(working_set, bank)) is not None:
        record = AppointmentRecord(1, (), appointment.two_above, *provenance)
        working_set.written_records[appointment_key(bank)] = APPOINTMENT.encode(record)
    working_set.controls.invalidate()
    working_set.queues.stopped_accounts_cache.clear()


def _find_appointment_error(working_set: WorkingSet, change: ChangeBank) -> RejectReason | None:
    if is_suspended(working_set, change.bank):
        return RejectReason.BANK_SUSPENDED
    if change.endorser == NO_ACCOUNT:
        return None
    endorser = working_set.accounts[change.endorser]
    if endorser is None:
        return RejectReason.UNKNOWN_HOLDER
    is_eligible = _is_third_party(working_set, endorser.participant, change.bank)
    return None if is_eligible else RejectReason.ENDORSER_NOT_INDEPENDENT


def _find_endorsement_error(
    working_set: WorkingSet, change: ChangeBank, recovery: RecoveryRecord
) -> RejectReason | None:
    endorser = recovery.get_endorser(working_set.time_ms)
    if endorser is None or endorser.account != change.account:
        return RejectReason.NOT_PERMITTED
    if _find_matching_proposal(working_set, change, recovery) is None:
        return RejectReason.NO_PROPOSAL
    if not is_suspended(working_set, change.bank):
        return RejectReason.BANK_NOT_SUSPENDED
    return _find_independence_error(working_set, endorser, change.bank)


def _find_completion_error(
    working_set: WorkingSet, change: ChangeBank, recovery: RecoveryRecord
) -> RejectReason | None:
    """Return why a bank's key recovery cannot be completed, or None if it can."""
    proposal = _find_matching_proposal(working_set, change, recovery)
    if proposal is None:
        return RejectReason.NO_PROPOSAL
    if recovery.has_objected:
        # An endorsement exists only during a suspension, in which the endorser cannot change.
        endorser = recovery.get_endorser(working_set.time_ms)
        if endorser is None or not proposal.is_endorsed:
            return RejectReason.RECOVERY_OBJECTED
        if error := _find_independence_error(working_set, endorser, change.bank):
            return error
    return RejectReason.RECOVERY_TOO_EARLY if working_set.time_ms < proposal.not_before_ms else None


def _find_matching_proposal(
    working_set: WorkingSet, change: ChangeBank, recovery: RecoveryRecord
) -> KeyProposal | None:
    proposal = recovery.get_open_proposal(working_set.time_ms)
    if proposal is None or (proposal.keys, proposal.threshold) != (change.keys, change.threshold):
        return None
    return proposal


def _find_independence_error(
    working_set: WorkingSet, endorser: Endorser, bank: int
) -> RejectReason | None:
    """Reject an endorser that the governor may have controlled since its appointment.

    The governor could have recovered the endorser's bank, or have been that bank itself and passed
    the role to a bank that it admitted.
    """
    account = require_present(working_set.accounts[endorser.account], "an endorser has no account")
    history = read_recovery(working_set, account.participant)
    was_controlled = max(history.recovered_ms, history.governed_ms) >= endorser.appointed_ms
    if was_controlled or not _is_third_party(working_set, account.participant, bank):
        return RejectReason.ENDORSER_NOT_INDEPENDENT
    return None


def _is_third_party(working_set: WorkingSet, endorser_bank: int, bank: int) -> bool:
    is_active = not get_bank_flags(working_set, endorser_bank)
    return is_active and endorser_bank not in (bank, get_governor_bank(working_set))
