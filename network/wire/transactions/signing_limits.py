"""The transactions that let one key of a multi-signature account pay alone."""

from typing import Annotated

from msgspec import Meta, Struct

from tallystick.network.wire import bounds
from tallystick.network.wire.transactions.envelope import (
    Amount,
    AssetCode,
    Envelope,
    KeyBytes,
    Witnesses,
    is_ascending,
)


class SigningLimit(Struct, array_like=True, frozen=True, forbid_unknown_fields=True, gc=False):
    """How much of one asset an account can pay with a single signature."""

    asset: AssetCode
    per_payment_minor: Amount
    per_day_minor: Amount
    """The total of all single-signature debits in 24 hours, whichever keys signed them."""


class SetSigningLimits(Envelope, frozen=True, tag=25):
    """A transaction that replaces the signing limits of the sender, a multi-signature account.

    This transaction always requires the account's full signature threshold.
    """

    limits: Annotated[tuple[SigningLimit, ...], Meta(max_length=bounds.SIGNING_LIMITS_MAX)]
    """The limits, sorted by asset. A debit in an unlisted asset needs the full signature threshold.
    """
    witnesses: Witnesses = ()

    def find_field_error(self) -> str | None:
        if not is_ascending(limit.asset for limit in self.limits):
            return "limits must be sorted by asset, with no duplicates"
        if any(limit.per_payment_minor > limit.per_day_minor for limit in self.limits):
            return "a limit per payment must not exceed the limit per 24 hours"
        return None


class SetLimitSigners(Envelope, frozen=True, tag=29):
    """A transaction that names the keys that may use the sender's signing limits.

    This transaction always requires the account's full signature threshold.
    """

    keys: Annotated[tuple[KeyBytes, ...], Meta(max_length=bounds.SIGNATURES_MAX)]
    """Keys of the account, in ascending order. If empty, every key may use the limits."""
    witnesses: Witnesses = ()

    def find_field_error(self) -> str | None:
        return (
            None if is_ascending(self.keys) else "keys must be unique and sorted in ascending order"
        )
