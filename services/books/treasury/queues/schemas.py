"""The responses about queues, liquidity, gridlock and business calendars."""

from typing import Annotated, TypeAlias

from msgspec import Struct

from tallystick.network.proofs.history_entries import Hex, Minor, Party, PlaceText, openapi_enum
from tallystick.services.database.view_models import AsOf

PhaseName: TypeAlias = Annotated[
    str,
    openapi_enum("continuous", "open", "after_customer_cutoff", "after_interbank_cutoff", "closed"),
]


class QueuedPayment(Struct, frozen=True, kw_only=True):
    """A payment in a bank's queue. `Resolve` and `ManageQueue` transactions identify a queued
    payment by payer, id and digest."""

    place: PlaceText
    time_ms: int
    digest: Hex
    id: Hex
    reference: str | None
    payer: Party
    payee: Party
    amount_minor: Minor
    priority: Annotated[str, openapi_enum("normal", "high", "urgent")]
    earliest_ms: int | None
    settle_by_ms: int
    waiting_for: Annotated[
        str, openapi_enum("earliest_time", "restriction", "earlier_payment", "funds")
    ]


class PaymentQueue(Struct, frozen=True, kw_only=True):
    """All of a bank's queued payments in one asset, in queue order."""

    asset: str
    exponent: int
    payments: list[QueuedPayment]
    as_of: AsOf


class FundsNeeded(Struct, frozen=True, kw_only=True):
    """The additional funds needed to settle queued payments, with and without netting."""

    gross_minor: Minor
    netted_minor: Minor | None
    """Null on a shard, because a shard does not store the other banks' queues."""


class QueueSummary(Struct, frozen=True, kw_only=True):
    """An account's queued payments. A payment counts as `timed` until its earliest settlement time,
    and as `due` afterwards."""

    due: int
    timed: int
    due_minor: Minor
    timed_minor: Minor
    blocked_minor: Minor
    is_restricted: bool
    """Whether a restriction stops the payments, regardless of the account's funds."""
    release_next: FundsNeeded
    release_all: FundsNeeded


class CurvePoint(Struct, frozen=True, kw_only=True):
    """An account's balance at one time. Payments netted together produce a single data point."""

    time_ms: int
    balance_minor: Minor


class AccountLiquidity(Struct, frozen=True, kw_only=True):
    """A settlement account's liquidity position on a business date."""

    account: Party
    opening_minor: Minor
    received_minor: Minor
    paid_minor: Minor
    balance_minor: Minor
    lowest_minor: Minor
    curve: list[CurvePoint]
    queue: QueueSummary | None
    """Null for a past date."""


class Liquidity(Struct, frozen=True, kw_only=True):
    """The positions of a bank's settlement accounts in one asset."""

    asset: str
    exponent: int
    date: str
    first_height: int
    last_height: int
    has_ended: bool
    accounts: list[AccountLiquidity]
    as_of: AsOf


class Shortfall(Struct, frozen=True, kw_only=True):
    """An account whose queued payments are due but cannot be settled, even with netting."""

    account: Party
    payments: int
    outgoing_minor: Minor
    incoming_minor: Minor
    funds_minor: Minor
    short_minor: Minor
    """Outgoing payments minus incoming payments and funds; 0 if the account only awaits others."""
    oldest_ms: int
    is_restricted: bool


class Gridlock(Struct, frozen=True, kw_only=True):
    """The queued payments in one asset that are due but cannot be settled, even with netting."""

    asset: str
    exponent: int
    payments: int
    settling: int
    """The number of other queued payments, which netting can settle."""
    amount_minor: Minor
    short_minor: Minor
    settling_minor: Minor
    accounts: list[Shortfall]


class Gridlocks(Struct, frozen=True, kw_only=True):
    """A gridlock summary for each asset in which queued payments are due for settlement."""

    assets: list[Gridlock]
    as_of: AsOf


class BusinessDay(Struct, frozen=True, kw_only=True):
    """A business day, including any extension of its opening hours."""

    date: str
    open_ms: int
    customer_cutoff_ms: int
    interbank_cutoff_ms: int
    close_ms: int


class BusinessCalendar(Struct, frozen=True, kw_only=True):
    """An asset's business days in a period, with the current business date and phase of the day."""

    asset: str
    date: str
    phase: PhaseName
    until_ms: int | None
    """The end of the last planned business day, by which the issuer must renew the calendar."""
    days: list[BusinessDay]
    as_of: AsOf
