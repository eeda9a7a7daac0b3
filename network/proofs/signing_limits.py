"""The state record of an account's signing limits, and the rule for what one key can sign alone.

The ledger (`tallystick.contracts.signing_limits`), the nodes' admission check and the SDK all use
`find_signing_limit_error`, so a client's prediction matches the ledger's decision.
"""

from collections.abc import Callable
from typing import Annotated, Final, Literal

from msgspec import Meta, Struct

from tallystick.common.time_units import HOUR_MS
from tallystick.network.proofs.payment_refs import is_marker
from tallystick.network.proofs.pending_records import PENDING_RECORD, PendingState, pending_key
from tallystick.network.proofs.state_records import LIMIT_SIGNERS_KEY, SIGNING_LIMITS_KEY
from tallystick.network.wire import bounds
from tallystick.network.wire.codec import Codec
from tallystick.network.wire.transactions import (
    Amount,
    Bytes16,
    Decide,
    KeyBytes,
    Resolve,
    Ruling,
    SigningLimit,
    TimeMs,
    Transaction,
)
from tallystick.network.wire.transactions.instructions import ResolveAction

HOURS_COUNTED: Final = 25
"""The current hour is incomplete, so a debit counts for between 24 and 25 hours."""


class LimitUsage(Struct, array_like=True, frozen=True, forbid_unknown_fields=True, gc=False):
    """A signing limit with the single-signature debits that count towards it."""

    limit: SigningLimit
    hourly_totals: Annotated[tuple[tuple[TimeMs, Amount], ...], Meta(max_length=HOURS_COUNTED)] = ()
    """(hours since the Unix epoch, minor units) for each recent hour with a debit, oldest first."""

    def used_minor(self, time_ms: int) -> int:
        """Return the total that counts towards the 24-hour limit at a block time."""
        return sum(self._recent_totals(time_ms).values())

    def with_debit(self, amount_minor: int, time_ms: int) -> "LimitUsage":
        """Return a copy that also counts a debit at a block time."""
        totals = self._recent_totals(time_ms)
        hour = time_ms // HOUR_MS
        totals[hour] = totals.get(hour, 0) + amount_minor
        return LimitUsage(self.limit, tuple(totals.items()))

    def _recent_totals(self, time_ms: int) -> dict[int, int]:
        expired_hour = time_ms // HOUR_MS - HOURS_COUNTED
        return {hour: total for hour, total in self.hourly_totals if hour > expired_hour}


class SigningLimitsRecord(Struct, array_like=True, frozen=True, forbid_unknown_fields=True):
    """The state record of an account's signing limits. Its key is `signing-limits/` ‖ account.

    It exists only while the account has a threshold above 1 and at least one limit.
    """

    format: Literal[1]
    usages: Annotated[tuple[LimitUsage, ...], Meta(max_length=bounds.SIGNING_LIMITS_MAX)]
    """Sorted by asset."""
    salt: Bytes16
    """Keeps other banks from guessing the amounts from the hash in a neighbour's state proof."""


SIGNING_LIMITS: Final = Codec(SigningLimitsRecord, bytes_max=8_192)


class LimitSignersRecord(Struct, array_like=True, frozen=True, forbid_unknown_fields=True):
    """The keys that may use an account's signing limits. Its key is `limit-signers/` ‖ account."""

    format: Literal[1]
    keys: Annotated[tuple[KeyBytes, ...], Meta(min_length=1, max_length=bounds.SIGNATURES_MAX)]
    salt: Bytes16


LIMIT_SIGNERS: Final = Codec(LimitSignersRecord, bytes_max=512)


def limit_signers_key(account: bytes) -> bytes:
    return LIMIT_SIGNERS_KEY + account


def may_use_limits(value: bytes | None, key: bytes) -> bool:
    """Return whether an account's `limit-signers` record, if it has one, names one of its keys."""
    return value is None or key in LIMIT_SIGNERS.decode_trusted(value).keys


def signing_limits_key(account: bytes) -> bytes:
    return SIGNING_LIMITS_KEY + account


def decode_limit_usages(value: bytes | None) -> dict[str, LimitUsage]:
    """Return the limits in a certified record by asset code, or none if there is no record."""
    usages = () if value is None else SIGNING_LIMITS.decode_trusted(value).usages
    return {usage.limit.asset: usage for usage in usages}


def find_signing_limit_error(
    value: bytes | None, transaction: Transaction, time_ms: int | None
) -> str | None:
    """Return why one key of a multi-signature account cannot sign a transaction, or None if it can.

    Args:
        value: The sender's `signing-limits` record, or None if it has none.
        transaction: The transaction. Its signatures are ignored.
        time_ms: The block time, or None to skip the 24-hour limit for a transaction that has
            already been counted or will not be.
    """
    totals = transaction.totals_by_asset()
    usages = decode_limit_usages(value)
    # A marker moves nothing, and a gateway rejects payments with it.
    if usages and is_marker(transaction):
        return None
    if not totals:
        return "only payments and redemptions can be signed with one key"
    for asset, amount_minor in totals.items():
        usage = usages.get(asset)
        if usage is None:
            return f"the account has no signing limit for {asset}"
        if amount_minor > usage.limit.per_payment_minor:
            return f"the amount exceeds the account's signing limit per payment in {asset}"
        if time_ms is None:
            continue
        if usage.used_minor(time_ms) + amount_minor > usage.limit.per_day_minor:
            return f"the amount exceeds what is left of the 24-hour signing limit in {asset}"
    return None


def is_one_key_cancellation(
    transaction: Transaction, bank: int, read_record: Callable[[bytes], bytes | None]
) -> bool:
    """Return whether one key of an account with signing limits can sign this, from level 8.

    It can cancel the account's held and queued payments, which only returns money to the account.
    Other parties rely on an authorization or a side of a deal, so those need the threshold.
    """
    if isinstance(transaction, Decide):
        return transaction.verdict == Ruling.CANCEL
    if not isinstance(transaction, Resolve) or transaction.action != ResolveAction.CANCEL:
        return False
    if transaction.payer != transaction.account:
        return False
    stored = read_record(pending_key(bank, transaction.payer, transaction.payment_id))
    state = PendingState.ENDED if stored is None else PENDING_RECORD.decode_trusted(stored).state
    return state not in (PendingState.CAPTURE, PendingState.COUNTERPARTY)
