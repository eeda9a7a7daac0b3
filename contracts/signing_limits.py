"""Lets one key of a multi-signature account sign debits up to limits that the account has set.

The limits are an exception to the account's threshold, so any transaction type that this module
does not know needs the full threshold. A transaction that meets the threshold never reads them.

A debit counts when it is accepted, even if it is then held, queued or only authorized. Nothing is
ever subtracted.
"""

from typing import Final

from msgspec.structs import replace

from tallystick.common.errors import require_present
from tallystick.contracts import outcomes
from tallystick.contracts.authorization import has_single_signer, meets_threshold
from tallystick.contracts.outcomes import Decision
from tallystick.contracts.state import Account, WorkingSet
from tallystick.contracts.work_meter import SIGNING_LIMITS_BYTES_PER_UNIT
from tallystick.network.proofs.signing_limits import (
    LIMIT_SIGNERS,
    SIGNING_LIMITS,
    LimitSignersRecord,
    LimitUsage,
    SigningLimitsRecord,
    decode_limit_usages,
    find_signing_limit_error,
    is_one_key_cancellation,
    limit_signers_key,
    may_use_limits,
    signing_limits_key,
)
from tallystick.network.wire.digest import Tag
from tallystick.network.wire.transactions import SetLimitSigners, SetSigningLimits, Transaction

_SALT: Final = Tag(b"tallystick/signing-limits")


def set_signing_limits(
    working_set: WorkingSet, transaction: SetSigningLimits, sender: Account
) -> Decision:
    """Replace the sender's signing limits. An asset that stays listed keeps its 24-hour total.

    Rejects with NOT_PERMITTED if the sender's threshold is 1, because the limits would restrict
    nothing, or with UNKNOWN_ASSET.
    """
    if sender.threshold == 1:
        return outcomes.NOT_PERMITTED
    if any(working_set.assets[limit.asset] is None for limit in transaction.limits):
        return outcomes.UNKNOWN_ASSET
    key = signing_limits_key(transaction.account)
    old_usages = decode_limit_usages(_read_limits(working_set, transaction.account))
    totals = {asset: usage.hourly_totals for asset, usage in old_usages.items()}
    usages = tuple(LimitUsage(limit, totals.get(limit.asset, ())) for limit in transaction.limits)
    if usages:
        record = SigningLimitsRecord(1, usages, _derive_salt(working_set, transaction, sender))
        working_set.written_records[key] = SIGNING_LIMITS.encode(record)
    else:
        working_set.delete(key)
    working_set.rekeyed.append(transaction.account)
    return outcomes.SETTLED


def set_limit_signers(
    working_set: WorkingSet, transaction: SetLimitSigners, sender: Account
) -> Decision:
    """Name the keys that may use the sender's signing limits.

    The list outlasts new limits and new keys, so that neither lets another key pay alone. Rejects
    with NOT_PERMITTED if the sender's threshold is 1, or if a key is not the sender's.
    """
    if sender.threshold == 1 or not set(transaction.keys) <= set(sender.keys):
        return outcomes.NOT_PERMITTED
    key = limit_signers_key(transaction.account)
    if transaction.keys:
        record = LimitSignersRecord(
            1, transaction.keys, _derive_salt(working_set, transaction, sender)
        )
        working_set.written_records[key] = LIMIT_SIGNERS.encode(record)
    else:
        working_set.delete(key)
    working_set.rekeyed.append(transaction.account)
    return outcomes.SETTLED


def _derive_salt(working_set: WorkingSet, transaction: Transaction, sender: Account) -> bytes:
    return _SALT.hash(sender.seed + working_set.used_ids[transaction.account + transaction.id])[:16]


def is_authorized(working_set: WorkingSet, transaction: Transaction, sender: Account) -> bool:
    """Return whether a transaction meets its sender's threshold, or its key may sign it alone.

    This omits the 24-hour limit, towards which a pending payment has already been counted.
    """
    if meets_threshold(sender, transaction.witnesses):
        return True
    if not has_single_signer(sender, transaction.witnesses):
        return False
    if working_set.level.names_signers:
        signers_record = working_set.record(limit_signers_key(transaction.account))
        if not may_use_limits(signers_record, transaction.witnesses[0].key):
            return False
    return is_within_limits(working_set, transaction, sender, None)


def is_within_limits(
    working_set: WorkingSet, transaction: Transaction, sender: Account, time_ms: int | None
) -> bool:
    """Return whether the signing limits cover a transaction; with `time_ms`, also for 24 hours."""
    limits_record = _read_limits(working_set, transaction.account)
    may_cancel = limits_record is not None and working_set.level.guards_pending
    if may_cancel and is_one_key_cancellation(transaction, sender.participant, working_set.record):
        return True
    return find_signing_limit_error(limits_record, transaction, time_ms) is None


def record_single_signer_debit(working_set: WorkingSet, transaction: Transaction) -> None:
    """Add an accepted debit that one key signed to its sender's 24-hour totals."""
    raw_record = require_present(
        _read_limits(working_set, transaction.account), "one key signed without signing limits"
    )
    record = SIGNING_LIMITS.decode_trusted(raw_record)
    totals = transaction.totals_by_asset()
    usages = tuple(
        usage.with_debit(totals[usage.limit.asset], working_set.time_ms)
        if usage.limit.asset in totals
        else usage
        for usage in record.usages
    )
    key = signing_limits_key(transaction.account)
    working_set.written_records[key] = SIGNING_LIMITS.encode(replace(record, usages=usages))


def has_signing_limits(working_set: WorkingSet, account_id: bytes) -> bool:
    return working_set.record(signing_limits_key(account_id)) is not None


def _read_limits(working_set: WorkingSet, account_id: bytes) -> bytes | None:
    """Return an account's record, and charge for decoding it."""
    value = working_set.record(signing_limits_key(account_id))
    if value is not None:
        working_set.meter.work += 1 + len(value) // SIGNING_LIMITS_BYTES_PER_UNIT
    return value
