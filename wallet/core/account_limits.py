"""Computes from verified state records how much an account can still send, and which rule limits
it.

The wallet evaluates the rules itself instead of trusting a node. R01 limits each payment, and R04
limits the total over 24 hours. The ledger tracks that total in hourly buckets of block time, so the
window spans up to 25 hours. The caller fetches the records.
"""

from collections.abc import Mapping
from dataclasses import dataclass, replace
from decimal import Decimal
from enum import StrEnum
from operator import itemgetter
from typing import TYPE_CHECKING, Final, TypeAlias

import msgspec

from tallystick.common.time_units import HOUR_MS
from tallystick.network.proofs.governance_records import Limit, decode_limits, limits_in_force
from tallystick.network.proofs.hex_repr import format_repr
from tallystick.network.proofs.state_records import ProvenRecord
from tallystick.network.wire import bounds
from tallystick.network.wire.errors import Refused
from tallystick.network.wire.ids import AccountId
from tallystick.network.wire.reason_codes import RejectReason
from tallystick.network.wire.transactions.controls import Period
from tallystick.wallet.core import account_record
from tallystick.wallet.core.tx_builder import Terms

if TYPE_CHECKING:
    from tallystick.contracts.aml.measures.definition import Measure

WINDOW_HOURS: Final = 25
"""Number of hourly buckets that count towards the 24-hour limit, including the current partial
hour.
"""

PER_PAYMENT_RULE, REVIEW_RULE, ROLLING_RULE = 1, 2, 4
"""Rule numbers of the per-payment, manual review and 24-hour limits."""


class Bound(StrEnum):
    """The constraint that limits an account's next payment."""

    BALANCE = "balance"
    CAP = "R01"
    """The per-payment limit."""
    ROLLING = "R04"
    """The rolling 24-hour limit."""
    NO_RULE = "no rule"
    """No limit is set for this asset and tier, so no payment is allowed."""
    LIMIT_ROW = "limit row"
    """A visible limit row. See `Limits.rules`."""


BOUND_DESCRIPTIONS: Final[Mapping[Bound, str]] = {
    Bound.BALANCE: "the available balance",
    Bound.CAP: "the limit for one payment",
    Bound.ROLLING: "the limit for 24 hours",
    Bound.NO_RULE: "no limit is set for this asset, so payments are not allowed",
    Bound.LIMIT_ROW: "a limit on the account or its owner",
}


@dataclass(frozen=True, slots=True)
class RuleUsage:
    """An AML rule (limit row) that applies to an account, as reported by one node without proof.

    Attributes:
        asset: The asset code.
        source: The rule's scope: "network", "bank", or "account" for this account alone.
        measure: The measure's name, such as "sent_amount".
        unit: The unit of the quantities: the asset code, "%", or empty for a count.
        period: "payment", "hour", "day", "week" or "month".
        per_customer: Whether the limit applies to all of a customer's accounts combined.
        threshold: The limit.
        action: "report", "hold" or "reject".
        visible: Whether the rule may be shown to the customer. Never disclose a hidden rule.
        used: The total or balance so far. `used` is None if the rule checks an attested value, such
            as a fraud score.
        headroom: The amount remaining before the rule's action is triggered.
        counted_since_ms: When counting began; earlier payments are not included. The value is None
            if the rule keeps no running total, or if the access token is restricted to certain
            accounts.
    """

    asset: str
    source: str
    measure: str
    unit: str
    period: str
    per_customer: bool
    threshold: Decimal
    action: str
    visible: bool
    used: Decimal | None
    headroom: Decimal | None
    counted_since_ms: int | None

    @property
    def subject(self) -> str:
        """What the row measures, such as "amount sent per customer in 31 days"."""
        from tallystick.contracts.aml.explanations import format_row_measure

        measure = _find_measure(self.measure)
        period = Period.__members__.get(self.period.upper())
        if measure is None or period is None:
            return f"{self.measure} per {self.period}"
        return format_row_measure(measure, period, self.per_customer)


@dataclass(frozen=True, slots=True)
class AssetLimit:
    """An account's sending limits for one asset.

    Attributes:
        asset: The asset code.
        balance: The account's balance.
        in_24_hours: The rolling 24-hour limit, or None if none is set.
    """

    asset: str
    next_payment: Decimal
    """The largest payment that would settle now."""
    bound: Bound
    """The constraint that determines `next_payment`."""
    balance: Decimal
    one_payment: Decimal | None
    """The per-payment limit, or None if none is set."""
    in_24_hours: Decimal | None
    sent: Decimal
    """The amount that currently counts towards the 24-hour limit, including authorizations, deals
    and queued payments.
    """
    asks_up_to: Decimal | None
    """The largest over-limit payment that can be held for review, or None if over-limit payments
    are always rejected.
    """
    more_at_ms: int | None
    """When part of the 24-hour limit next becomes available again, in Unix milliseconds. None if
    the limit is entirely unused.
    """

    def __str__(self) -> str:
        return f"{self.next_payment} {self.asset}: {BOUND_DESCRIPTIONS[self.bound]}"


@dataclass(frozen=True, slots=True)
class Limits:
    """An account's sending limits as of a specific finalized block.

    Attributes:
        account: The account id.
        tier: The account's tier.
        height: Height of the block.
        time_ms: Time of the block, in Unix milliseconds.
    """

    account: AccountId
    tier: int
    height: int
    time_ms: int
    assets: Mapping[str, AssetLimit]
    """Limits by asset code, for each asset with a non-zero balance."""
    proofs: tuple[ProvenRecord, ProvenRecord]
    """Proofs of the account record and the rules record. `record_to_bytes` encodes them as
    verifiable files.
    """
    rules: tuple[RuleUsage, ...] = ()
    """The AML rules. A token bound to accounts gets only the rules visible to customers."""

    __repr__ = format_repr

    def __str__(self) -> str:
        return "\n".join(map(str, self.assets.values())) or "this account has no funds"


@dataclass(frozen=True, slots=True)
class ReportedUsage:
    """What one node reports about an account's limits, without proof."""

    rules: tuple[RuleUsage, ...] = ()
    deferred: tuple[tuple[str, int, int], ...] = ()
    """(asset code, hour number, minor units) of authorizations, deals and queued payments. They
    count towards the 24-hour limit, but the account's record omits them.
    """

    def headroom_minor(self, asset: str, terms: Terms) -> int | None:
        """Return the largest payment that the visible rows allow, or None if they allow any.

        Hidden rows and restrictions never change the result, so an app may show it to the customer.
        """
        headrooms = []
        for rule in self.rules:
            if not rule.visible or rule.asset != asset:
                continue
            measure = _find_measure(rule.measure)
            if measure is None or measure.incoming or rule.headroom is None:
                continue
            if not rule.headroom:
                headrooms.append(0)
            elif rule.unit == asset:
                headrooms.append(terms.minor(rule.headroom, asset))
        return min(headrooms, default=None)


def compute_limits(
    account: AccountId,
    record: ProvenRecord,
    rules: ProvenRecord,
    terms: Terms,
    usage: ReportedUsage,
    *,
    with_unfunded: bool = False,
) -> Limits:
    """Compute an account's limits from its verified account and rules records, and its reported
    usage. Raises `Refused(UNKNOWN_ACCOUNT)` if the account does not exist.

    `with_unfunded` includes the assets in which the account has no balance.
    """
    if record.value is None:
        raise Refused(RejectReason.UNKNOWN_ACCOUNT)
    header = record.block.header
    account_state = account_record.decode_account_record(record.value)
    active_limits = limits_in_force(decode_limits(rules.value), header.height + 1)
    tier_limits = {
        (limit.asset, limit.rule): limit
        for limit in active_limits
        if limit.tier == account_state.tier
    }
    sent_by_asset = {
        asset: _decode_hourly_totals(window, header.time_ms) for asset, window in account_state.sent
    }
    for asset, hour, amount_minor in usage.deferred:
        sent_by_hour = sent_by_asset.setdefault(asset, {})
        sent_by_hour[hour] = sent_by_hour.get(hour, 0) + amount_minor
    asset_limits = {}
    balances = dict.fromkeys(terms.exponents if with_unfunded else (), 0)
    for asset, balance_minor in (balances | dict(account_state.balances)).items():
        if balance_minor or with_unfunded:
            sent_by_hour = sent_by_asset.get(asset, {})
            asset_limit = _compute_asset_limit(
                asset, balance_minor, tier_limits, sent_by_hour, terms
            )
            asset_limits[asset] = _apply_row_limits(asset_limit, usage, terms)
    proofs = record, rules
    return Limits(
        account,
        account_state.tier,
        header.height,
        header.time_ms,
        asset_limits,
        proofs,
        usage.rules,
    )


def _apply_row_limits(asset_limit: AssetLimit, usage: ReportedUsage, terms: Terms) -> AssetLimit:
    """Lower the next payment to what the visible rows allow."""
    headroom_minor = usage.headroom_minor(asset_limit.asset, terms)
    if headroom_minor is None:
        return asset_limit
    headroom = Decimal(terms.text(headroom_minor, asset_limit.asset))
    if headroom >= asset_limit.next_payment:
        return asset_limit
    return replace(asset_limit, next_payment=headroom, bound=Bound.LIMIT_ROW)


def _find_measure(name: str) -> "Measure | None":
    # Imported here, because loading the measure registry would slow down every command.
    from tallystick.contracts.aml.measures import MEASURES

    return next((measure for measure in MEASURES.values() if measure.name == name), None)


def _decode_hourly_totals(window: object, time_ms: int) -> dict[int, int]:
    """Return how much the account sent in each hour that still counts towards its rolling 24-hour
    limit. Amounts are in minor units, keyed by hour number.
    """
    hour, current_minor, _, earlier_hours = msgspec.convert(window, _Window)
    oldest_hour = time_ms // HOUR_MS - WINDOW_HOURS + 1
    return {
        hour_number: amount_minor
        for hour_number, amount_minor in (*earlier_hours, (hour, current_minor))
        if hour_number >= oldest_hour
    }


_Window: TypeAlias = tuple[int, int, int, tuple[tuple[int, int], ...]]
"""An AML window as encoded by `contracts.aml.rolling_window`: the latest hour, its amount, the
total of the earlier hours, and their individual amounts.
"""


def _compute_asset_limit(
    asset: str,
    balance_minor: int,
    limits: Mapping[tuple[str, int], Limit],
    sent_by_hour: Mapping[int, int],
    terms: Terms,
) -> AssetLimit:
    """Compute the largest next payment in one asset, and which limit determines it."""
    payment_limit = limits.get((asset, PER_PAYMENT_RULE))
    rolling_limit = limits.get((asset, ROLLING_RULE))
    review_limit = limits.get((asset, REVIEW_RULE))
    sent_minor = min(sum(sent_by_hour.values()), bounds.AMOUNT_MINOR_MAX)
    bound, next_payment_minor = Bound.NO_RULE, 0
    if payment_limit is not None and rolling_limit is not None:
        remaining_minor = max(0, rolling_limit.limit_minor - sent_minor)
        bound, next_payment_minor = min(
            (Bound.BALANCE, balance_minor),
            (Bound.CAP, payment_limit.limit_minor),
            (Bound.ROLLING, remaining_minor),
            key=itemgetter(1),
        )

    def to_decimal(minor: int) -> Decimal:
        return Decimal(terms.text(minor, asset))

    def limit_amount(limit: Limit | None) -> Decimal | None:
        return None if limit is None else to_decimal(limit.limit_minor)

    return AssetLimit(
        asset=asset,
        next_payment=to_decimal(next_payment_minor),
        bound=bound,
        balance=to_decimal(balance_minor),
        one_payment=limit_amount(payment_limit),
        in_24_hours=limit_amount(rolling_limit),
        sent=to_decimal(sent_minor),
        asks_up_to=limit_amount(review_limit),
        more_at_ms=(min(sent_by_hour) + WINDOW_HOURS) * HOUR_MS if sent_by_hour else None,
    )
