"""The shapes of every JSON answer of the books, as pydantic models; the OpenAPI document is generated from them.

Amounts are strings of minor units, since other languages' numbers change above 2**53; `exponent` says how people write them. Bytes are
lower-case hex, times milliseconds since 1970. A place such as `48210-17` is a cursor and the position in a stream, for ever.
"""

from typing import Annotated, Literal, TypeAlias

from pydantic import BaseModel, ConfigDict, StringConstraints

from tallystick.server.http.schemas import Document, Hex

Minor: TypeAlias = Annotated[str, StringConstraints(pattern=r"^-?[0-9]{1,38}$")]
PlaceText: TypeAlias = Annotated[str, StringConstraints(pattern=r"^[0-9]{1,13}-[0-9]{1,7}$")]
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
    "unknown",
]


class Model(BaseModel):
    """A JSON object that takes no fields but its own."""

    model_config = ConfigDict(extra="forbid", frozen=True)


class AsOf(Model):
    """The newest block that the answer takes into account."""

    height: int
    time_ms: int


class Party(Model):
    """An account and its bank: number and name, null and empty where no such account exists."""

    account: Hex
    participant: int | None
    bank: str


class Finding(Model):
    """What one AML rule saw of a payment, and what it decided."""

    rule: str
    version: int
    decision: Literal["ALLOW", "REPORT", "HOLD", "REJECT"]
    observed_minor: Minor
    threshold_minor: Minor
    headroom_minor: Minor


class _Outcome(Model):
    place: PlaceText
    time_ms: int
    """Time of the block that holds the payment."""
    status: StatusName
    reason: str | None
    """Why it did not settle; null if it did, or if you may not see why."""
    advice: str | None
    """What to do now about a payment that did not settle."""
    id: Hex
    reference: str | None
    """What the payer's bank calls the payment; only that bank and the payer see it."""
    request: Hex | None
    """What it names: the commitment of the payment request that it pays, or the root of the message that both banks have of it; null for nothing."""
    refunds: PlaceText | None
    """The place of the payment that it gives back, in whole or in part; null for other payments."""
    findings: list[Finding]


class Line(_Outcome):
    """One payment as one account saw it: in histories, statements, streams and webhooks."""

    account: Hex
    other: Party | None
    """Who paid, or was paid; null for an issue."""
    asset: str
    exponent: int
    moved_minor: Minor
    """What the balance changed by: negative when money left, 0 when nothing moved."""
    balance_minor: Minor
    """The account's balance after the payment."""
    amount_minor: Minor
    """What the payment was about."""


class Event(Line):
    """A line as streams tell it."""

    receipt: Document | None
    """With `?receipts=true` alone: the file that `tallystick receipt verify` takes, for those who may have it."""


class Payment(_Outcome):
    """One transaction. Payee, asset and amount are null for kinds of transactions that have none."""

    kind: KindName
    payer: Party
    payee: Party | None
    asset: str | None
    exponent: int | None
    amount_minor: Minor | None


class OnePayment(Payment):
    """A payment that was asked for."""

    as_of: AsOf


class PageOfLines(Model):
    """One page of an account's history."""

    lines: list[Line]
    as_of: AsOf
    next: PlaceText | None
    """Ask again with it as `before` (or as `after`, oldest first); null: that was all."""
    searched_to: PlaceText | None
    """Set if the search ended early, after as many rows as one answer may cost: it came to this place, and `next` goes on there."""


class PageOfPayments(Model):
    """One page of what a search found."""

    payments: list[Payment]
    as_of: AsOf
    next: PlaceText | None
    searched_to: PlaceText | None


class Ruled(Model):
    """What somebody decided about a payment that waits."""

    place: PlaceText
    time_ms: int
    officer: Party


class Usual(Model):
    """What the payer sent of the asset in the `days` before, in at most 200 payments."""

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
    """A payment that waits for a person, or did."""

    payment: Payment
    digest: Hex
    """What a decision names."""
    until_ms: int
    """If nobody has decided by then, the money is free again."""
    ended: Payment | None
    """Its final outcome; null while it waits."""
    decisions: list[Ruled]
    """For the payer's bank and supervisors, oldest first."""
    usual: Usual | None
    """For them as well, while it waits."""
    since_held: list[PayerActivity] | None
    """For the payer's bank and supervisors, while the payment is held."""


class Cases(Model):
    """Payments that wait, oldest first."""

    cases: list[Case]
    total: int
    """The number of cases on all pages."""
    next: PlaceText | None
    """Pass this as `after` to get the next page; null on the last page."""
    as_of: AsOf


class Balance(Model):
    """What an account held of one asset."""

    asset: str
    exponent: int
    balance_minor: Minor
    since: PlaceText | None
    """The last payment that changed it."""


class Balances(Model):
    """An account's balances at one height."""

    account: Hex
    height: int
    balances: list[Balance]
    as_of: AsOf


class Account(Model):
    """An account whose history you may ask for."""

    account: Hex
    participant: int
    bank: str
    serial: int
    """0: the bank's root account."""
    tier: int


class Accounts(Model):
    """One page of the accounts that you may ask for: each bank's root account first, then in the order in which they were opened."""

    accounts: list[Account]
    next: Hex | None
    """Ask again with it as `after`; null: that was all."""
    as_of: AsOf


class Totals(Model):
    """A period in one asset: opening + in - out = closing."""

    asset: str
    exponent: int
    opening_minor: Minor
    in_minor: Minor
    out_minor: Minor
    closing_minor: Minor
    payments: int
    lowest_minor: Minor
    lowest_at: PlaceText | None


class Statement(Model):
    """An account's statement: its totals, then every line in ledger order."""

    account: Hex
    first_height: int
    last_height: int
    """`first_height` - 1 if no block falls into the period."""
    as_of: AsOf
    totals: list[Totals]
    lines: list[Line]


class Decision(Model):
    """One thing that people have changed."""

    kind: Literal["limit", "tier", "asset", "role"]
    from_height: int
    """The first block in which it holds."""
    asset: str | None
    exponent: int | None
    rule: str | None
    """Of a limit: R01 for one payment, R04 for 24 hours."""
    tier: int | None
    """Of a limit: for accounts of which tier."""
    account: Hex | None
    """Whose tier it is."""
    role: str | None
    before: str | None
    """Minor units of a limit, a tier, or the account that had the role; null if there was none."""
    after: str
    """The same since then; of a new asset how much there may be."""


class SignedChange(Model):
    """One signed transaction with all that it changed."""

    place: PlaceText
    time_ms: int
    account: Party
    """Whose keys signed."""
    keys: list[Hex]
    """Those that did."""
    id: Hex
    """With the account it names the receipt that proves the change."""
    decisions: list[Decision]


class Changes(Model):
    """One page of what people have changed, the newest first."""

    changes: list[SignedChange]
    next: PlaceText | None
    as_of: AsOf


class ProofsMade(Model):
    """Proofs of a period that is over: they are there once `reached` is `last_height`."""

    first_height: int
    last_height: int
    reached: int
    """How far the blocks have been executed again."""
    why: str
    """Why there will be none; empty otherwise."""


class ProofsKept(Model):
    """From now on the books keep proofs of this account, from which they make statements that verify offline."""

    account: Hex
    kept: Literal[True]
    made: ProofsMade | None
    """With `?period=` alone."""


class Alarm(Model):
    """Something that an operator must look at."""

    kind: str
    since_ms: int
    height: int
    about: str
    sentence: str


class Status(Model):
    """How far the books have come, and whether they are ready."""

    name: str
    network: str
    chain: int
    genesis_hash: Hex
    version: str
    time_zone: str
    """In which a day begins at midnight."""
    height: int
    time_ms: int
    lag_ms: int
    """Age of the newest block here."""
    ready: bool
    missing: list[str]
    """Why they are not ready, one sentence each."""
    alarms: list[Alarm]
    """Alarms that have not ended; empty without the scope `read:all`."""


class Ready(Model):
    """Whether the database answers and its newest block is recent."""

    ready: bool
    missing: list[str]
    lag_ms: int | None
    """Age of the newest block here; null while nobody knows."""
