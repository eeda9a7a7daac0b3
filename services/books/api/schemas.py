"""Pydantic models for the books service's JSON responses. The OpenAPI document is generated from
them. A response that is encoded from a struct has its model derived from that struct.

Amounts are strings of minor units, because numbers above 2**53 lose precision in some languages;
`exponent` gives the decimal places. Bytes are lowercase hex, and times are Unix milliseconds. A
position (`place`) such as `48210-17` never changes, and serves as both a paging cursor and a stream
offset.
"""

from typing import Annotated, Literal, TypeAlias

from pydantic import StringConstraints

from tallystick.network.proofs import history_entries
from tallystick.server.http.schemas import Hex, Model
from tallystick.services.books.api import documents
from tallystick.services.books.api.struct_models import derived_from, optional_field
from tallystick.services.database import view_models

Minor: TypeAlias = Annotated[str, StringConstraints(pattern=r"^-?[0-9]{1,38}$")]
PlaceText: TypeAlias = Annotated[str, StringConstraints(pattern=r"^[0-9]{1,13}-[0-9]{1,7}$")]
CursorText: TypeAlias = Annotated[
    str, StringConstraints(pattern=r"^[0-9]{1,13}-[0-9]{1,7}\.[0-9]{1,2}$")
]


@derived_from(view_models.AsOf)
class AsOf(Model): ...


@derived_from(history_entries.Party)
class Party(Model): ...


@derived_from(history_entries.Finding)
class Finding(Model): ...


@derived_from(history_entries.Line)
class Line(Model): ...


@derived_from(documents.Payment)
class Payment(Model): ...


class Balance(Model):
    """An account's balance in one asset."""

    asset: str
    exponent: int
    balance_minor: Minor
    since: PlaceText | None
    """The position of the last payment that changed the balance."""
    reserved_minor: Minor | None = optional_field()
    """Funds reserved for pending payments, which `balance_minor` excludes. Absent if 0."""


class Balances(Model):
    """An account's balances at one height."""

    account: Hex
    height: int
    balances: list[Balance]
    as_of: AsOf


class Account(Model):
    """An account whose history you have access to."""

    account: Hex
    participant: int
    bank: str
    serial: int
    """The account's sequence number within its bank; 0 is the root account."""
    tier: int


class Accounts(Model):
    """One page of the accounts that you have access to. Each bank's root account comes first,
    followed by its other accounts in order of creation.
    """

    accounts: list[Account]
    next: Hex | None
    """Pass this as `after` to get the next page; null on the last page."""
    as_of: AsOf


class Totals(Model):
    """A period's totals in one asset: opening + in - out - reserved change = closing. `in_minor`
    and `out_minor` are the totals of settled incoming and outgoing payments.
    """

    asset: str
    exponent: int
    opening_minor: Minor
    in_minor: Minor
    out_minor: Minor
    closing_minor: Minor
    payments: int
    lowest_minor: Minor
    lowest_at: PlaceText | None
    reserved_change_minor: Minor | None = optional_field()
    """The increase in the funds reserved for pending payments. Absent if 0."""
    first_height: int | None = optional_field()
    """The first block of the period for this asset. Absent unless a business calendar applies."""
    last_height: int | None = optional_field()


class Statement(Model):
    """An account statement: the totals, followed by every entry in ledger order."""

    account: Hex
    first_height: int
    last_height: int
    """Equals `first_height` - 1 if the period contains no block."""
    as_of: AsOf
    totals: list[Totals]
    lines: list[Line]


class Decision(Model):
    """A change to one limit, tier, asset, role or bank."""

    kind: Literal["limit", "tier", "asset", "role", "bank"]
    from_height: int
    """The first block in which the change applies."""
    asset: str | None
    exponent: int | None
    rule: str | None
    """For a limit, its rule: R01 (per payment) or R04 (per 24 hours)."""
    tier: int | None
    """For a limit, the account tier to which it applies."""
    account: Hex | None
    """For a tier change, the affected account."""
    role: str | None
    before: str | None
    """The previous limit in minor units, tier, or role holder's account; null if there was none."""
    after: str
    """The new value, in the same format as `before`. For an asset, its supply cap."""
    setting: str | None = None
    """For a change to a bank or to an asset's issuer, the setting that changed, such as "bank-a:
    status". `before` and `after` are then text.
    """


class SignedChange(Model):
    """A signed governance transaction and the changes that it made."""

    place: PlaceText
    time_ms: int
    account: Party
    """The account that signed the transaction."""
    keys: list[Hex]
    """The public keys that signed the transaction."""
    id: Hex
    """The transaction id. Together with the account, it identifies the receipt that proves the
    change.
    """
    decisions: list[Decision]


class Changes(Model):
    """One page of governance changes, newest first."""

    changes: list[SignedChange]
    next: PlaceText | None
    as_of: AsOf


class ProofsMade(Model):
    """Progress of proof generation for a past period. The proofs are ready when `reached` equals
    `last_height`.
    """

    first_height: int
    last_height: int
    reached: int
    """The height up to which blocks have been replayed."""
    why: str
    """Why proof generation failed; empty otherwise."""


class ProofsKept(Model):
    """Confirmation that the books service now stores proofs for this account, for statements that
    can be verified offline.
    """

    account: Hex
    kept: Literal[True]
    made: ProofsMade | None
    """Set only if the request specified a period."""


class Alarm(Model):
    """An alert that requires an operator's attention."""

    kind: str
    since_ms: int
    height: int
    about: str
    sentence: str


class Status(Model):
    """The indexing progress and readiness of the books service."""

    name: str
    network: str
    chain: int
    genesis_hash: Hex
    version: str
    time_zone: str
    """The time zone that determines when each day starts."""
    height: int
    time_ms: int
    lag_ms: int
    """Age of the latest indexed block."""
    ready: bool
    missing: list[str]
    """The reasons why the service is not ready."""
    alarms: list[Alarm]
    """Open alerts; empty without the scope `read:all`."""
    gaps: list[list[int]] = []
    """The first and last block of each range that is missing from the index."""


class Ready(Model):
    """Whether the database responds and the latest indexed block is recent."""

    ready: bool
    missing: list[str]
    lag_ms: int | None
    """Age of the latest indexed block; null if unknown."""
