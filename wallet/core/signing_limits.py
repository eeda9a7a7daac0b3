"""Builds and describes `SetSigningLimits`, and presents the limits that an account has set."""

from collections.abc import Mapping
from dataclasses import dataclass
from decimal import Decimal
from typing import TypeAlias

from tallystick.network.proofs.signing_limits import LimitUsage
from tallystick.network.wire import bounds
from tallystick.network.wire.errors import bad_field_error
from tallystick.network.wire.transactions import SetLimitSigners, SetSigningLimits, SigningLimit
from tallystick.wallet.core.change_description import format_grouped_amount
from tallystick.wallet.core.tx_builder import Terms

LimitAmounts: TypeAlias = Mapping[str, tuple[str | Decimal, str | Decimal]]
"""The amounts per payment and per 24 hours, by asset code."""


@dataclass(frozen=True, slots=True)
class SigningAllowance:
    """How much of one asset a multi-signature account can pay with a single signature.

    Attributes:
        asset: The asset code.
        per_payment: The largest amount of one payment.
        per_day: The largest total in 24 hours, shared by all of the account's keys.
        used: The total of the single-signature debits in the last 24 hours.
        remaining: The unused part of `per_day`.
    """

    asset: str
    per_payment: Decimal
    per_day: Decimal
    used: Decimal
    remaining: Decimal


def build_allowance(usage: LimitUsage, terms: Terms, time_ms: int) -> SigningAllowance:
    """Convert a stored limit to decimal amounts, as of `time_ms`."""
    limit = usage.limit
    used_minor = usage.used_minor(time_ms)
    remaining_minor = max(0, limit.per_day_minor - used_minor)
    amounts = limit.per_payment_minor, limit.per_day_minor, used_minor, remaining_minor
    return SigningAllowance(
        limit.asset, *(Decimal(terms.text(amount_minor, limit.asset)) for amount_minor in amounts)
    )


def _is_pair(value: object) -> bool:
    return isinstance(value, tuple | list) and len(value) == 2


def parse_signing_limits(amounts: LimitAmounts, terms: Terms) -> tuple[SigningLimit, ...]:
    """Convert decimal amounts to the limits of a transaction. Raises `Refused` or `NotSent`."""
    if len(amounts) > bounds.SIGNING_LIMITS_MAX:
        raise bad_field_error(
            f"an account can have signing limits in at most {bounds.SIGNING_LIMITS_MAX} assets"
        )
    limits = []
    for asset, pair in amounts.items():
        if not _is_pair(pair):
            detail = f"give two amounts for {asset}: per payment and per 24 hours"
            raise bad_field_error(detail)
        code = terms.known_asset(asset)
        per_payment, per_day = pair
        limits.append(
            SigningLimit(code, terms.minor(per_payment, asset), terms.minor(per_day, asset))
        )
    return tuple(sorted(limits, key=lambda limit: limit.asset))


def describe_signing_limits(transaction: SetSigningLimits, terms: Terms) -> list[str]:
    """Describe what a change of signing limits asks for, one sentence per line."""
    account = f"account {transaction.account.hex()}"
    if not transaction.limits:
        return [f"Remove the signing limits of {account}: no key can pay alone."]
    lines = [f"Replace the signing limits of {account}. One key alone can pay:"]
    for limit in transaction.limits:
        per_payment = format_grouped_amount(limit.per_payment_minor, limit.asset, terms)
        per_day = format_grouped_amount(limit.per_day_minor, limit.asset, terms)
        lines.append(f"  up to {per_payment} per payment and {per_day} in 24 hours")
    lines.append("Everything else needs the account's full number of signatures.")
    return lines


def describe_limit_signers(transaction: SetLimitSigners) -> list[str]:
    """Describe which keys a transaction allows to use signing limits."""
    limits = f"the signing limits of account {transaction.account.hex()}"
    if not transaction.keys:
        return [f"Let every key use {limits}."]
    return [f"Let only these keys use {limits}:", *(f"  {key.hex()}" for key in transaction.keys)]
