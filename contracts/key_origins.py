"""Tracks who introduced an account's keys, so that one person cannot supply a second, from level 8.

Whatever one person introduces counts as that person for a notice period: a second key of their own
account, new keys of another account, or a new reviewer. It works at once wherever one person is
enough. After the period, others have had time to see it and to react.
"""

from typing import Final

from msgspec.structs import replace

from tallystick.common.errors import require_present
from tallystick.contracts.authorization import ROOT_SERIAL
from tallystick.contracts.state import Account, WorkingSet, decode_record
from tallystick.network.proofs.governance_records import (
    KEY_ORIGIN_RECORD,
    NOTICE_MS,
    KeyOrigin,
)
from tallystick.network.proofs.state_records import KEY_ORIGIN
from tallystick.network.wire.transactions import ReplaceKeys, Transaction

_ESTABLISHED: Final = KeyOrigin()


def read_key_origin(working_set: WorkingSet, account_id: bytes) -> KeyOrigin:
    """Return an account's record, which is empty if it has none or the level keeps none."""
    if not working_set.level.binds_grants:
        return _ESTABLISHED
    stored = working_set.record(KEY_ORIGIN + account_id)
    return decode_record(KEY_ORIGIN_RECORD, stored) or _ESTABLISHED


def has_established_keys(working_set: WorkingSet, account_id: bytes) -> bool:
    """Return whether two keys of an account can count as two people."""
    return read_key_origin(working_set, account_id).one_person_until_ms <= working_set.time_ms


def is_signed_by_two_people(working_set: WorkingSet, transaction: Transaction) -> bool:
    """Return whether at least two established keys of the sender signed a transaction."""
    return len(transaction.witnesses) >= 2 and has_established_keys(
        working_set, transaction.account
    )


def is_counted_as_root(working_set: WorkingSet, account_id: bytes, account: Account) -> bool:
    """Return whether an account is its bank's root account, or still counts as it."""
    until_ms = read_key_origin(working_set, account_id).same_as_root_until_ms
    return account.serial == ROOT_SERIAL or working_set.time_ms < until_ms


def are_both_the_root(working_set: WorkingSet, first_id: bytes, second_id: bytes) -> bool:
    """Return whether each account is one bank's root account, or still counts as it."""
    if not working_set.level.binds_grants:
        return False
    banks = set()
    for account_id in (first_id, second_id):
        account = require_present(working_set.accounts[account_id], "an approver has no account")
        if not is_counted_as_root(working_set, account_id, account):
            return False
        banks.add(account.participant)
    return len(banks) == 1


def record_key_origin(working_set: WorkingSet, replacement: ReplaceKeys) -> None:
    """Record who is about to replace an account's keys."""
    if not working_set.level.binds_grants:
        return
    until_ms = working_set.time_ms + NOTICE_MS
    if replacement.account != replacement.holder:
        if is_signed_by_two_people(working_set, replacement):
            until_ms = 0
        _write(
            working_set, replacement.holder, KeyOrigin(1, working_set.time_ms, until_ms, until_ms)
        )
    elif len(replacement.witnesses) < 2 <= replacement.threshold:
        origin = read_key_origin(working_set, replacement.holder)
        _write(working_set, replacement.holder, replace(origin, one_person_until_ms=until_ms))


def count_as_root(working_set: WorkingSet, account_id: bytes) -> None:
    """Start the notice period of a reviewer whom one person at the root account has appointed."""
    origin = read_key_origin(working_set, account_id)
    _write(
        working_set,
        account_id,
        replace(origin, same_as_root_until_ms=working_set.time_ms + NOTICE_MS),
    )


def _write(working_set: WorkingSet, account_id: bytes, origin: KeyOrigin) -> None:
    working_set.written_records[KEY_ORIGIN + account_id] = KEY_ORIGIN_RECORD.encode(origin)
