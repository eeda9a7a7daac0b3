"""Tracks where an account's keys came from, so that new keys do not count as a new person.

Any account can replace its own keys. From level 7, the ledger therefore keeps the keys that the
account had from its bank, and compares those too when a rule needs two people. It also stores the
keys that the freeze authority had when the governor assigned the role, and each bank's record
for `tallystick.contracts.key_recovery`.
"""

from collections.abc import Iterable
from typing import Final

from msgspec import msgpack

from tallystick.contracts.state import Account, WorkingSet, decode_record
from tallystick.network.proofs.bank_records import RECOVERY, RecoveryRecord, recovery_key
from tallystick.network.proofs.governance_records import (
    AUTHORITY_KEYS_KEY,
    KEYS,
    KeysRecord,
    former_keys_key,
)
from tallystick.network.wire.digest import Tag
from tallystick.network.wire.transactions import ReplaceKeys

_SIGNING_KEYS: Final = Tag(b"tallystick/signing-keys")


def record_key_replacement(
    working_set: WorkingSet, replacement: ReplaceKeys, holder: Account
) -> None:
    """Update the former keys of `holder`, whose keys are about to be replaced.

    Only the first replacement by the account itself stores keys, so further ones cannot displace
    them. A replacement by the bank's root account clears them.
    """
    record_key = former_keys_key(replacement.holder)
    former_keys: tuple[bytes, ...] = ()
    if replacement.account == replacement.holder:
        former_keys = _read_keys(working_set, record_key) or holder.keys
    working_set.written_records[record_key] = KEYS.encode(KeysRecord(1, former_keys))


def include_former_keys(
    working_set: WorkingSet, account_id: bytes, keys: Iterable[bytes]
) -> set[bytes]:
    """Return `keys` together with those that the account had before it replaced them itself."""
    if not working_set.level.independent_approvals:
        return set(keys)
    return {*keys, *_read_keys(working_set, former_keys_key(account_id))}


def keys_digest(account: Account) -> bytes:
    return _SIGNING_KEYS.hash(msgpack.encode((account.threshold, account.keys)))


def has_replaced_keys(working_set: WorkingSet, account_id: bytes) -> bool:
    """Return whether an account's keys have been replaced at level 7 or later."""
    key = former_keys_key(account_id)
    return working_set.level.independent_approvals and working_set.record(key) is not None


def confirm_authority_keys(working_set: WorkingSet, authority_id: bytes) -> None:
    """Store the keys of the account that the governor is making the freeze authority, if any."""
    authority = working_set.accounts[authority_id]
    keys = () if authority is None else authority.keys
    working_set.written_records[AUTHORITY_KEYS_KEY] = KEYS.encode(KeysRecord(1, keys))


def get_confirmed_authority_keys(working_set: WorkingSet) -> tuple[bytes, ...]:
    """Return the freeze authority's keys at its assignment, or none if that preceded level 7."""
    return _read_keys(working_set, AUTHORITY_KEYS_KEY)


def read_recovery(working_set: WorkingSet, bank: int) -> RecoveryRecord:
    """Return a bank's recovery record, which is empty if it has never had one."""
    return decode_record(RECOVERY, working_set.record(recovery_key(bank))) or RecoveryRecord(1)


def write_recovery(working_set: WorkingSet, bank: int, recovery: RecoveryRecord) -> None:
    working_set.written_records[recovery_key(bank)] = RECOVERY.encode(recovery)


def _read_keys(working_set: WorkingSet, key: bytes) -> tuple[bytes, ...]:
    record = decode_record(KEYS, working_set.record(key))
    return () if record is None else record.keys
