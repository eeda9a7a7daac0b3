"""Contracts that open accounts and replace their keys.

The ledger derives an account id from (participant, serial), so the id cannot be chosen and does not
change with the keys. After a key replacement, a payment signed with the old keys is rejected with
WRONG_KEYS and does not use up its id, so it can be signed again with the new keys and the same id.
Keys and threshold are validated before ordering, by the transaction's `find_field_error`.

Accounts cannot be closed. Tier changes are handled in `tallystick.contracts.governance`.
"""

from msgspec.structs import replace

from tallystick.contracts import outcomes
from tallystick.contracts.authorization import ROOT_SERIAL, may_replace_keys
from tallystick.contracts.key_history import read_recovery, record_key_replacement, write_recovery
from tallystick.contracts.key_origins import is_signed_by_two_people, record_key_origin
from tallystick.contracts.limit_author import update_notice_for_new_keys
from tallystick.contracts.outcomes import Decision, settled
from tallystick.contracts.roles import get_role_holder, is_governor, may_act_for_bank
from tallystick.contracts.signing_limits import has_signing_limits
from tallystick.contracts.state import Account, WorkingSet
from tallystick.network.proofs.governance_records import ACCOUNT_OPENER, FREEZE_AUTHORITY, SUCCESSOR
from tallystick.network.proofs.signing_limits import signing_limits_key
from tallystick.network.wire.genesis import account_id
from tallystick.network.wire.ids import ParticipantId
from tallystick.network.wire.transactions import OpenAccount, ReplaceKeys


def open_account(working_set: WorkingSet, transaction: OpenAccount, opener: Account) -> Decision:
    """Open an empty account at the bank whose root account or account opener is the sender.

    Returns a settled decision with the new account id, or a rejection with NOT_PERMITTED.
    """
    if not may_act_for_bank(working_set, transaction.account, opener, ACCOUNT_OPENER):
        return outcomes.NOT_PERMITTED
    participant = working_set.get_participant(opener.participant)
    serial = participant.next_serial
    new_account_id = account_id(working_set.chain, ParticipantId(opener.participant), serial)
    account = Account(
        participant=opener.participant,
        serial=serial,
        tier=transaction.tier,
        threshold=transaction.threshold,
        keys=transaction.keys,
        seed=transaction.seed,
    )
    working_set.add_account(new_account_id, account)
    working_set.participants[opener.participant] = replace(participant, next_serial=serial + 1)
    return settled(opened=new_account_id)


def replace_keys(working_set: WorkingSet, transaction: ReplaceKeys, sender: Account) -> Decision:
    """Replace an account's signing keys and signature threshold, effective from the next
    transaction.

    Rejects with NOT_PERMITTED if that account (`transaction.holder`) does not exist or the sender
    (`sender`) may not change it. A root account needs two signatures to change an account with
    signing limits, or one key could give itself the account. A threshold of 1 removes the limits.
    """
    holder = working_set.accounts[transaction.holder]
    if holder is None or not may_replace_keys(sender, holder):
        return outcomes.NOT_PERMITTED
    if sender is not holder and _takes_over_role(working_set, transaction):
        return outcomes.NOT_PERMITTED
    if holder.threshold > 1 and has_signing_limits(working_set, transaction.holder):
        if sender is not holder and not is_signed_by_two_people(working_set, transaction):
            return outcomes.NOT_PERMITTED
        if transaction.threshold == 1:
            working_set.delete(signing_limits_key(transaction.holder))
    if working_set.level.changes_banks and holder.serial == ROOT_SERIAL:
        recovery = read_recovery(working_set, holder.participant)
        new_recovery = recovery.with_keys_replaced(working_set.time_ms)
        if new_recovery != recovery:
            write_recovery(working_set, holder.participant, new_recovery)
    record_key_origin(working_set, transaction)
    install_keys(working_set, transaction, holder)
    return outcomes.SETTLED


def install_keys(working_set: WorkingSet, transaction: ReplaceKeys, holder: Account) -> None:
    """Apply an authorized key replacement to its account, `holder`."""
    if working_set.level.independent_approvals:
        record_key_replacement(working_set, transaction, holder)
    holder.keys, holder.threshold = transaction.keys, transaction.threshold
    working_set.changed_accounts[transaction.holder] = holder
    working_set.rekeyed.append(transaction.holder)
    if working_set.level.controls:
        update_notice_for_new_keys(working_set, transaction, holder.participant)


def _takes_over_role(working_set: WorkingSet, replacement: ReplaceKeys) -> bool:
    """Return whether a bank would gain a network role by replacing the keys of an account it hosts.

    If such an account loses its keys, the governor assigns the role to another account. A governor
    without a successor has no such remedy, so its bank can still replace its keys.
    """
    level = working_set.level
    holder = replacement.holder
    if level.controls and holder == get_role_holder(working_set, FREEZE_AUTHORITY):
        return True
    if not level.independent_approvals or is_governor(working_set, replacement.account):
        return False
    if is_governor(working_set, holder):
        return get_role_holder(working_set, SUCCESSOR) is not None
    return any(holder == get_role_holder(working_set, role) for role in level.roles)
