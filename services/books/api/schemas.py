"""Pydantic models for the books service's JSON responses. The OpenAPI document is generated from
them.

Amounts are strings of minor units, because numbers above 2**53 lose precision in some languages;
`exponent` gives the decimal places. Bytes are lowercase hex, and times are Unix milliseconds. A
position (`place`) such as `48210-17` never changes, and serves as both a paging cursor and a stream
offset.
"""

from typing import Annotated, Any, Literal, TypeAlias

from pydantic import BaseModel, ConfigDict, Field, StringConstraints

from tallystick.server.http.schemas import Document, Hex

Minor: TypeAlias = Annotated[str, StringConstraints(pattern=r"^-?[0-9]{1,38}$")]
PlaceText: TypeAlias = Annotated[str, StringConstraints(pattern=r"^[0-9]{1,13}-[0-9]{1,7}$")]
CursorText: TypeAlias = Annotated[
    str, StringConstraints(pattern=r"^[0-9]{1,13}-[0-9]{1,7}\.[0-9]{1,2}$")
]
StatusName: TypeAlias = Literal["settled", "rejected", "expired", "queued", "held", "unknown"]
KindName: TypeAlias = Literal[
    "open_account",
    "issue",
    "transfer",
    "change_members",
    "activate_spare",
    "replace_keys",
    "raise_level",
    "change",
    "payment",
    "decide",
    "attest",
    "appoint",
    "change_policy",
    "link_customer",
    "restrict",
    "seize",
    "instruction",
    "resolve",
    "redeem",
    "manage_queue",
    "set_calendar",
    "extend_day",
    "replace_seed",
    "set_signing_limits",
    "unknown",
]


def optional_field() -> Any:
    """Declare a field that is absent from the JSON unless it has a value."""
    return Field(default=None, exclude_if=lambda value: value is None)


class Model(BaseModel):
    """Base class for immutable JSON objects that reject unknown fields."""

    model_config = ConfigDict(extra="forbid", frozen=True)


class AsOf(Model):
    """The latest block that the response reflects."""

    height: int
    time_ms: int


class Party(Model):
    """An account with its bank's number and name. If the account does not exist, the number is null
    and the name is empty.
    """

    account: Hex
    participant: int | None
    bank: str


class Finding(Model):
    """The result of evaluating one AML rule on a payment."""

    rule: str
    version: int
    decision: Literal["ALLOW", "REPORT", "HOLD", "REJECT"]
    observed_minor: Minor
    threshold_minor: Minor
    headroom_minor: Minor
    measure: str | None = optional_field()
    """For a limit row, its measure; `restriction` for a restriction. The next fields need it."""
    unit: str | None = optional_field()
    """The unit of the three numbers: `minor`, `count` or `basis_points`."""
    source: Literal["network", "bank", "account"] | None = optional_field()
    per_customer: bool | None = optional_field()
    window_s: int | None = optional_field()


class _Outcome(Model):
    place: PlaceText
    time_ms: int
    """Time of the block that contains the payment."""
    status: StatusName
    reason: str | None
    """Why the payment did not settle; null if it settled or you may not see the reason."""
    advice: str | None
    """Recommended next step for a payment that did not settle."""
    id: Hex
    reference: str | None
    """The reference assigned by the payer's bank. Visible only to that bank and the payer."""
    request: Hex | None
    """The commitment of the payment request being paid, or the root of the payment message that
    both banks hold; null if there is neither.
    """
    refunds: PlaceText | None
    """The position of the payment that this one refunds in whole or in part; null if it is not a
    refund.
    """
    findings: list[Finding]
    is_marker: Literal[True] | None = optional_field()
    """Present only for a marker of the ISO 20022 gateway, which is bookkeeping and not a payment.
    Its payee, asset and amount are placeholders.
    """


class Line(_Outcome):
    """A payment from the perspective of one account, as used in histories, statements, streams and
    webhooks.
    """

    account: Hex
    other: Party | None
    """The counterparty; null for an issuance or a redemption."""
    asset: str
    exponent: int
    moved_minor: Minor
    """The change in balance: negative for a debit, 0 if no funds moved."""
    balance_minor: Minor
    """The account's balance after the payment."""
    amount_minor: Minor
    """The amount of the payment, whether or not it settled. For a capture, the amount captured."""
    kind: Literal["instruction", "seize", "redeem"] | None = optional_field()
    """Absent for a plain payment or an issuance, as are the next fields."""
    leg: int | None = optional_field()
    side: Literal["payer", "payee"] | None = optional_field()
    reserved_change_minor: Minor | None = optional_field()
    """For the payer, the change in reserved funds. Released funds are not income."""
    cursor: CursorText | None = optional_field()
    """The entry's own position, if the account has several entries with this `place`."""


class Event(Line):
    """A history entry as sent in an event stream."""

    receipt: Document | None
    """The receipt, in the format that `tallystick receipt verify` accepts. Included only with
    `?receipts=true`, and only if you may read it.
    """


class Payment(_Outcome):
    """A transaction. The payee, asset and amount are null for transaction types that have none."""

    kind: KindName
    payer: Party
    payee: Party | None
    asset: str | None
    exponent: int | None
    amount_minor: Minor | None
    leg: int | None = optional_field()
    """For an instruction, the leg that this document describes."""


class PaymentMessage(Model):
    """The ISO 20022 message that instructed a payment, without the parties' names and accounts."""

    name: str
    """The message definition, such as `pacs.008.001.08`."""
    message_id: str | None
    end_to_end_id: str | None
    reference: str | None
    """The first creditor reference, invoice number or remittance text."""
    asset: str
    exponent: int
    amount_minor: Minor
    """The instructed amount. For a payment that the gateway rejected, only this is real."""


class FoundPayment(Payment):
    """A payment as returned by a search or a lookup."""

    uetr: str | None = optional_field()
    """The UETR from which the id was derived."""
    gateway_reason: str | None = optional_field()
    """For a marker that records a rejection by the gateway, the ISO 20022 reason code."""
    message: PaymentMessage | None = optional_field()
    """Present if your bank's gateway has the message and it has not been erased."""


class OnePayment(FoundPayment):
    """The response to a lookup of a single payment."""

    legs: list[Payment] | None = optional_field()
    """For an instruction, all legs that you may see."""
    as_of: AsOf


class PageOfLines(Model):
    """One page of an account's history."""

    lines: list[Line]
    as_of: AsOf
    next: PlaceText | None
    """Pass this as `before` (or as `after` when sorting oldest first) to get the next page; null on
    the last page.
    """
    searched_to: PlaceText | None
    """The position reached, if the search stopped early at its limit on scanned rows. `next`
    continues from there.
    """


class PageOfPayments(Model):
    """One page of payment search results."""

    payments: list[FoundPayment]
    as_of: AsOf
    next: PlaceText | None
    searched_to: PlaceText | None


class Ruled(Model):
    """A reviewer's decision on a held payment."""

    place: PlaceText
    time_ms: int
    officer: Party


class Usual(Model):
    """The payer's activity in this asset during the preceding `days` days, based on at most 200
    payments.
    """

    payments: int
    days: int
    largest_minor: Minor
    typical_minor: Minor
    to_this_payee: int


class PayerActivity(Model):
    """What the payer has sent in one asset since the payment was held."""

    asset: str
    exponent: int
    payments: int
    """Settled payments; at most the newest 1,000 are counted."""
    total_minor: Minor
    to_this_payee: int
    to_this_payee_minor: Minor
    is_partial: bool
    """True if there are more settled payments than were counted."""
    held: int
    """Later payments that are also held."""
    held_minor: Minor


class Case(Model):
    """A payment that is or was held for review."""

    payment: Payment
    digest: Hex
    """The transaction digest, by which a decision identifies the payment."""
    until_ms: int
    """When the hold expires. Without a decision by then, the reserved funds return to the payer."""
    ended: Payment | None
    """The final outcome; null while the payment is held."""
    decisions: list[Ruled]
    """Reviewers' decisions, oldest first. Visible to the payer's bank and supervisors."""
    usual: Usual | None
    """The payer's usual activity. Visible to the payer's bank and supervisors while the payment is
    held.
    """
    since_held: list[PayerActivity] | None
    """The payer's activity since the hold. Visible to the payer's bank and supervisors while the
    payment is held.
    """
    legs: list[Payment] | None = optional_field()
    """For an instruction, all of its legs."""


class Cases(Model):
    """One page of held payments, oldest first."""

    cases: list[Case]
    total: int
    """The number of cases on all pages."""
    next: PlaceText | None
    """Pass this as `after` to get the next page; null on the last page."""
    as_of: AsOf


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
    """An account whose history you may read."""

    account: Hex
    participant: int
    bank: str
    serial: int
    """The account's sequence number within its bank; 0 is the root account."""
    tier: int


class Accounts(Model):
    """One page of the accounts that you may read. Each bank's root account comes first, then its
    other accounts in the order opened.
    """

    accounts: list[Account]
    next: Hex | None
    """Pass this as `after` to get the next page; null on the last page."""
    as_of: AsOf


class Totals(Model):
    """A period's totals in one asset: opening + in - out - reserved change = closing. `in_minor`
    and `out_minor` count settled payments.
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
    """With `last_height`, this asset's own blocks. Absent unless a business calendar applies."""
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
    """A change to one limit, tier, asset or role."""

    kind: Literal["limit", "tier", "asset", "role"]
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
    """The new value, in the same format as `before`. For a new asset, its supply cap."""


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


class Ready(Model):
    """Whether the database responds and the latest indexed block is recent."""

    ready: bool
    missing: list[str]
    lag_ms: int | None
    """Age of the latest indexed block; null if unknown."""
