"""Pydantic models of the response that describes an account's limit rows and restrictions."""

from typing import Literal, TypeAlias

from pydantic import BaseModel, ConfigDict

from tallystick.server.http.schemas import Hex

Action: TypeAlias = Literal["allow", "report", "hold", "reject"]


class _Model(BaseModel):
    model_config = ConfigDict(extra="forbid", frozen=True)


class LimitUsage(_Model):
    """A limit row that applies to the account. Quantities are in `unit`."""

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
    """The action if the measure needs an attestation and there is none."""
    wait_ms: int
    visible: bool
    used: int | None
    """The total or balance so far. Null for a measure that a service attests to."""
    headroom: int | None
    counted_since_ms: int | None
    """When the row's counter started. Null if it has none, and in responses to customers."""


class ReservedFunds(_Model):
    """The funds of the account's pending payments in one asset, which its balance excludes."""

    asset: str
    amount_minor: int


class DeferredAmount(_Model):
    """What the account reserved or queued in one hour. It counts towards the 24-hour limit."""

    asset: str
    hour: int
    """The number of hours since the Unix epoch."""
    amount_minor: int


class RestrictionInForce(_Model):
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


class IncomingPaymentFinding(_Model):
    """A limit row of the account that reported or rejected an incoming payment."""

    height: int
    payment: Hex
    """The payment's digest."""
    asset: str
    rule: int
    action: Action
    window_s: int
    observed: int
    threshold: int


class ConfidentialControls(_Model):
    """The controls that only the account's bank and supervisors may know."""

    customer: Hex | None
    customer_accounts: list[Hex]
    restrictions: list[RestrictionInForce]
    incoming: list[IncomingPaymentFinding]
    """The latest findings, oldest first."""
    incoming_total: int


class LimitsResponse(_Model):
    """An account's limit rows as of the last certified block. The response has no proof."""

    account: Hex
    height: int
    time_ms: int
    limits: list[LimitUsage]
    """Every row that applies. A token bound to accounts gets only the visible ones."""
    reserved: list[ReservedFunds]
    deferred: list[DeferredAmount]
    """The part of the 24-hour total that the account's record omits."""
    confidential: ConfidentialControls | None
    """Always null for a token bound to accounts."""
