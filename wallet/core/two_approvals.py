"""Predicts whether two keys of one account count as two people.

The ledger's rule is `tallystick.contracts.attestations.has_two_approvals`. The wallet checks it
before sending, because a rejection would use up the transaction's id.
"""

from collections.abc import Awaitable, Callable, Collection

from tallystick.network.proofs.governance_records import GOVERNOR, KEY_ORIGIN_RECORD, KEYS, ROLE
from tallystick.network.proofs.state_records import ProvenRecord
from tallystick.network.wire.transactions import ExtendDay, Seize


async def can_keys_approve_alone(
    transaction: Seize | ExtendDay,
    keys: Collection[bytes],
    *,
    is_root: bool,
    founding_governor: bytes,
    read_record: Callable[[str], Awaitable[ProvenRecord]],
) -> bool:
    """Return whether two or more `keys` of the sender can approve a transaction on their own."""
    by_authority = isinstance(transaction, Seize) and transaction.by_authority
    if not by_authority and (is_root or isinstance(transaction, Seize)):
        return is_root and await _has_established_keys(transaction.account, read_record)
    role = (await read_record(f"role/{GOVERNOR}")).value
    governor = founding_governor if role is None else ROLE.decode(role).holder
    if transaction.account == governor:
        return await _has_established_keys(governor, read_record)
    if not by_authority:
        return False
    keys_record = await read_record("authority-keys")
    if keys_record.value is None:
        return False
    authority_keys = set(KEYS.decode(keys_record.value).keys)
    return len(authority_keys.intersection(keys)) >= 2


async def _has_established_keys(
    account: bytes, read_record: Callable[[str], Awaitable[ProvenRecord]]
) -> bool:
    record = await read_record(f"key-origin/{account.hex()}")
    if record.value is None:
        return True
    return KEY_ORIGIN_RECORD.decode(record.value).one_person_until_ms <= record.block.header.time_ms
