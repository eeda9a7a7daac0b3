"""Pydantic models of the response that describes an account's limit rows and restrictions."""

from typing import Literal, TypeAlias

from tallystick.server.http.schemas import Hex, Model

Action: TypeAlias = Literal["allow", "report", "hold", "reject"]


class LimitUsage(Model):
    """A limit that applies to the account. Quantities are expressed in `unit`."""

    asset: str
    source: Literal["network", "bank", "account"]
    measure: str
    """The measure's name in change files, such as `sent_amount`."""
    unit: str
    """`minor`, `count` or `basis_points`."""
    period: Literal["payment", "hour", "day", "week", "month"]
    per_customer: bool
    threshold: int
    action: Action
    if_missing: Action
    """The action to take if a required attestation is missing."""
    wait_ms: int
    visible: bool
    used: int | None
    """The total or balance so far. Null for a measure that a service attests to."""
    headroom: int | None
    counted_since_ms: int | None
    """When the limit's counter started. Null if there is no counter or the caller is a customer."""


class ReservedFunds(Model):
    """The funds reserved for pending payments in one asset. The account's balance excludes them."""

    asset: str
    amount_minor: int


class DeferredAmount(Model):
    """The amount reserved or queued in one hour, which counts towards the account's 24-hour
    limit."""

    asset: str
    hour: int
    """The number of hours since the Unix epoch."""
    amount_minor: int


class RestrictionInForce(Model):
    """A restriction on the account or on its customer."""

    whole_customer: bool
    by_authority: bool
    reference: Hex
    flags: list[str]
    """Any of `review`, `no_debits`, `no_credits`, `closed` and `block_amount`."""
    asset: str | None
    amount_minor: int
    height: int
    set_by: Hex | None
    """The account that last changed the restriction. Null if a screening hit created it."""
    creditor: Hex | None
    """For a screening hit, the payee of the rejected payment."""


class IncomingPaymentFinding(Model):
    """A record of an incoming payment that was reported or rejected under the account's limits."""

    height: int
    payment: Hex
    """The payment's digest."""
    asset: str
    rule: int
    action: Action
    window_s: int
    observed: int
    threshold: int


class ConfidentialControls(Model):
    """The controls that are visible only to the account's bank and regulators."""

    customer: Hex | None
    customer_accounts: list[Hex]
    restrictions: list[RestrictionInForce]
    incoming: list[IncomingPaymentFinding]
    """The latest findings, oldest first."""
    incoming_total: int


class LimitsResponse(Model):
    """An account's limits as of the last certified block. The response has no proof."""

    account: Hex
    height: int
    time_ms: int
    limits: list[LimitUsage]
    """All applicable limits. A token restricted to specific accounts gets only the visible
    limits."""
    reserved: list[ReservedFunds]
    deferred: list[DeferredAmount]
    """The part of the 24-hour total that the account's record omits."""
    confidential: ConfidentialControls | None
    """Always null if the token is restricted to specific accounts."""
