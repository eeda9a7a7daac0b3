"""Looks up the accounts that hold network-wide administrative roles, such as the network's
governor, its compliance authority and the governor's designated successor.

A role is held by one account, whose threshold determines how many signatures are required. By
default, the governor is the root account of the participant named in the genesis document, and the
governor also holds the compliance role.

The roles' permissions are enforced in `tallystick.contracts.governance`,
`tallystick.contracts.membership` and `tallystick.contracts.upgrade`.
"""

from functools import lru_cache

from tallystick.common.errors import require_present
from tallystick.contracts.authorization import ROOT_SERIAL
from tallystick.contracts.state import MEMBERS_KEY, MEMBERSHIP, Account, WorkingSet, decode_record
from tallystick.network.proofs.control_records import bank_role_key
from tallystick.network.proofs.governance_records import (
    ATTESTER,
    COMPLIANCE,
    GOVERNOR,
    GOVERNOR_ACTIVITY,
    GOVERNOR_ACTIVITY_KEY,
    LIMIT_AUTHOR,
    OUTGOING_AUTHOR,
    ROLE,
    SETTLEMENT_ACCOUNT,
    GovernorActivityRecord,
    RoleRecord,
    required_limits_endorser,
    role_key,
)
from tallystick.network.wire import bounds
from tallystick.network.wire.genesis import account_id
from tallystick.network.wire.ids import ParticipantId
from tallystick.network.wire.transactions import NO_ACCOUNT


@lru_cache(maxsize=256)  # every assessed payment reads the same few roles several times
def _decode_role(value: bytes | None) -> RoleRecord | None:
    return decode_record(ROLE, value)


def get_role_holder(working_set: WorkingSet, role: str) -> bytes | None:
    """Return the id of the account that currently holds `role`, or None if it is unassigned."""
    record = _decode_role(working_set.record(role_key(role)))
    if record is not None:
        return None if record.holder == NO_ACCOUNT else record.holder
    if role == GOVERNOR:
        membership = decode_record(MEMBERSHIP, working_set.state.record(MEMBERS_KEY))
        bank = require_present(membership, "the ledger has no validator set record").governor
        return account_id(working_set.chain, ParticipantId(bank), 0)
    return get_role_holder(working_set, GOVERNOR) if role == COMPLIANCE else None


def get_bank_role_holder(working_set: WorkingSet, bank: int, role: str) -> bytes | None:
    record = _decode_role(working_set.record(bank_role_key(bank, role)))
    return None if record is None or record.holder == NO_ACCOUNT else record.holder


def is_bank_attester(working_set: WorkingSet, sender_id: bytes, sender: Account) -> bool:
    return sender_id == get_bank_role_holder(working_set, sender.participant, ATTESTER)


def may_act_for_bank(
    working_set: WorkingSet, account_id: bytes, account: Account, role: str
) -> bool:
    """Return whether an account is its bank's root account, or holds the bank's delegated role."""
    if account.serial == ROOT_SERIAL:
        return True
    return account_id == get_bank_role_holder(working_set, account.participant, role)


def scoped_role_key(bank: int | None, role: str) -> bytes:
    """Return the state key of a bank's role, or of the network's for None."""
    return role_key(role) if bank is None else bank_role_key(bank, role)


def get_limit_author(working_set: WorkingSet, bank: int | None) -> bytes | None:
    """Return the account that must endorse changes of a bank's limits, or of the network's for
    None. See `required_limits_endorser`.
    """
    role, outgoing = (
        _decode_role(working_set.record(scoped_role_key(bank, role_name)))
        for role_name in (LIMIT_AUTHOR, OUTGOING_AUTHOR)
    )
    return required_limits_endorser(role, outgoing, working_set.time_ms)


def is_bank_own_account(working_set: WorkingSet, holder_id: bytes) -> bool:
    """Return whether an existing account is its bank's root account or settlement account."""
    account = require_present(
        working_set.accounts[holder_id], "the role of a missing account was looked up"
    )
    if account.serial == ROOT_SERIAL:
        return True
    return holder_id == get_bank_role_holder(working_set, account.participant, SETTLEMENT_ACCOUNT)


def may_reserve(working_set: WorkingSet, payer_id: bytes, payer: Account) -> bool:
    """Return whether one more of the account's payments can be held or reserve funds.

    Queued payments do not count, or a full queue would prevent the deal that funds it.
    """
    level, pending_count = working_set.level, payer.began - payer.ended
    excess = pending_count - bounds.WAITING_MAX
    if excess >= 0 and level.raises_pooled_holds and is_bank_own_account(working_set, payer_id):
        excess = pending_count - bounds.POOLED_WAITING_MAX
    return excess < 0 or (level.queues and excess < working_set.queues.count_queued(payer_id))


def is_governor(working_set: WorkingSet, account: bytes) -> bool:
    return account == get_role_holder(working_set, GOVERNOR)


def get_governor_bank(working_set: WorkingSet) -> int:
    governor_id = require_present(
        get_role_holder(working_set, GOVERNOR), "the ledger has no governor"
    )
    return require_present(
        working_set.accounts[governor_id], "the governor has no account"
    ).participant


def record_governor_activity(working_set: WorkingSet) -> None:
    """Record the time of the network governor's latest action, so that a designated successor can
    take over only after a period of inactivity.

    Does nothing at protocol levels that do not support a successor.
    """
    if "life" in dict(working_set.level.records):
        working_set.written_records[GOVERNOR_ACTIVITY_KEY] = GOVERNOR_ACTIVITY.encode(
            GovernorActivityRecord(1, working_set.time_ms)
        )
