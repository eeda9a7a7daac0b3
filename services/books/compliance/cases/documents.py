"""The responses of the case routes. Each struct encodes its JSON and defines its OpenAPI schema."""

from typing import Annotated, TypeAlias

from msgspec import UNSET, Struct, UnsetType

from tallystick.network.proofs.history_entries import Hex, Minor, openapi_enum
from tallystick.services.books.api.documents import Payment
from tallystick.services.compliance.alerts import AlertSide, AlertSource
from tallystick.services.compliance.cases.store import EventKind
from tallystick.services.compliance.cases.views import CaseOutcome, LedgerEventKind
from tallystick.services.database.view_models import AsOf

HitState: TypeAlias = Annotated[str, openapi_enum("open", "cleared", "confirmed")]


class CaseAlertCount(Struct, frozen=True, kw_only=True):
    """The number of alerts in a case that came from one rule, sanctions list or fraud model."""

    source: AlertSource
    title: str
    alerts: int


class CaseCustomer(Struct, frozen=True, kw_only=True):
    """One of your bank's customers."""

    id: Hex
    """Their ledger account, or the `customer` of their payments through the gateway."""
    name: str
    """For a ledger account, only exports include the name."""


class CaseSummary(Struct, frozen=True, kw_only=True):
    """The current state of a compliance case."""

    number: int
    account: Hex | None
    """The account on which the case was opened. Null if the screened party has no account."""
    opened_ms: int
    version: int
    """The number of the last event in the case's history."""
    owner: str | None
    deadline_ms: int
    outcome: CaseOutcome | None
    """Null while the case is open."""
    closed_ms: int | None
    counts: list[CaseAlertCount]
    screened_name: str | None
    """For a case without an account, the name that caused the first sanctions hit."""
    customer_name: str | UnsetType = UNSET
    """The customer's name, for a payment hub customer without a ledger account. Exports include the
    name of any customer, if the bank knows it.
    """
    customers: list[CaseCustomer] = []
    """Your own customers in the case. Several may have paid one listed party."""


class PageOfCaseSummaries(Struct, frozen=True, kw_only=True):
    """One page of cases. Open cases are listed by deadline, and other lists are newest first."""

    cases: list[CaseSummary]
    total: int
    next: str | None
    """Pass this as `cursor` to get the next page."""
    as_of: AsOf


class CaseAlertFact(Struct, frozen=True, kw_only=True):
    """A labelled value that explains an alert."""

    label: str
    value: str


class CaseAlert(Struct, frozen=True, kw_only=True):
    """An alert from the fraud model, a monitoring rule or sanctions screening."""

    id: str
    source: AlertSource
    title: str
    raised_ms: int
    account: Hex | None
    side: AlertSide | None
    reasons: list[str]
    facts: list[CaseAlertFact]
    screened_name: str | None
    hit: Hex | None
    """The id of the sanctions hit. Each payment that a hit stops raises another alert."""
    hit_state: HitState | None
    payment: Payment | None
    ended: Payment | None
    """The final outcome, if the payment was held and the hold has ended."""


class CaseListVersion(Struct, frozen=True, kw_only=True):
    """The version of a sanctions list that was active when a hit was found."""

    name: str
    version: int
    published: str
    """The list's publication date, or empty if it has none."""
    digest: Hex


class CaseFreezeOrder(Struct, frozen=True, kw_only=True):
    """Who froze a customer, and why."""

    author: str | None
    """Null for a freeze from release 0.6.0 or earlier, whose author is in the access log."""
    reason: str


class CaseHit(Struct, frozen=True, kw_only=True):
    """A sanctions hit, whose alerts describe the screened party and the matching list entries."""

    id: Hex
    state: HitState
    screened_name: str
    found_ms: int
    lists: list[CaseListVersion]
    alerts: list[str]
    first_approver: str | None
    """The first of two officers who must clear the hit."""
    accounts: list[Hex]
    """The party's accounts at your bank."""
    unfrozen_accounts: list[Hex]
    """The entries of `accounts` that can still be debited."""
    is_freeze_declined: bool
    freeze_refusal: str | None = None
    """The reason code of the last freeze or unfreeze request that the ledger rejected."""
    freeze_order: CaseFreezeOrder | None = None
    """Set if the hit records a freeze that your bank ordered."""


class CaseStoppedPayment(Struct, frozen=True, kw_only=True):
    """A payment with a sanctions hit. Outgoing payments appear only until the hit is enforced."""

    reference: Hex
    """The payment's digest, under which its amount is blocked."""
    alert: str
    """Pass this as `alert` to return the payment, or to waive its outstanding step."""
    hits: list[Hex]
    side: AlertSide
    account: Hex
    """The account on your bank's side of the payment."""
    asset: str
    exponent: int
    amount_minor: Minor
    state: str
    """`stopped`, `held`, `released`, `returning`, `return_sent` or `returned`."""
    phase: str
    """The exact state, such as `blocking`, `needs_lift` or `conflict`."""
    status: str
    outstanding: str | None
    """The step still pending on the ledger, and why. Unless waived, it keeps the case open."""
    is_waived: bool
    approved_action: str | None
    """The action (`return` or `waive`) that `first_approver` approved, pending a second officer."""
    first_approver: str | None


class CaseSigner(Struct, frozen=True, kw_only=True):
    """An account that signed a transaction."""

    account: Hex
    name: str
    """Its role, or empty. Only exports include a reviewer's name."""


class CaseLedgerEvent(Struct, frozen=True, kw_only=True):
    """A restriction, seizure or release of funds, or a decision on a held payment."""

    kind: LedgerEventKind
    time_ms: int
    place: str
    asset: str | None
    amount_minor: Minor | None
    signers: list[CaseSigner] = []


class CaseEvent(Struct, frozen=True, kw_only=True):
    """An entry in the history of a compliance case."""

    number: int
    kind: EventKind
    time_ms: int
    author: str | None
    """Null if the service caused the event."""
    value: str
    """The new owner, the deadline in Unix milliseconds, the outcome, or the digest of a held
    payment or a submitted transaction.
    """
    alert: str
    text: str


class CaseCounterparty(Struct, frozen=True, kw_only=True):
    """The settled payments with one counterparty, in one direction."""

    account: Hex | None
    """Null for issuances, and for a group of several accounts."""
    accounts: int
    total_minor: Minor
    payments: int
    has_alert: bool
    name: str | UnsetType = UNSET
    """In an export's `customer_flows`, the debtor or creditor behind `account`."""


class CaseAssetFlow(Struct, frozen=True, kw_only=True):
    """The customer's settled payments in one asset."""

    asset: str
    exponent: int
    received: list[CaseCounterparty]
    sent: list[CaseCounterparty]
    internal_minor: Minor
    """The total moved between the customer's own accounts."""


class CaseMoneyFlow(Struct, frozen=True, kw_only=True):
    """The customer's settled payments, starting 30 days before the case's first alert."""

    from_ms: int
    to_ms: int
    is_partial: bool
    """Whether only the newest 5,000 entries were summed."""
    assets: list[CaseAssetFlow]
    customer: Hex | UnsetType = UNSET
    """In `customer_flows`, the customer's id."""


class CaseFile(CaseSummary, frozen=True, kw_only=True):
    """A compliance case with its alerts, its history and the customer's flow of funds."""

    accounts: list[Hex]
    alerts: list[CaseAlert]
    other_cases: list[CaseSummary]
    history: list[CaseEvent]
    hits: list[CaseHit]
    ledger_events: list[CaseLedgerEvent]
    flow: CaseMoneyFlow
    as_of: AsOf
    stopped_payments: list[CaseStoppedPayment] = []
    customer_cases: list[CaseSummary] = []
    """Like `other_cases`, with the cases of the first three `customers`."""
    customer_flows: list[CaseMoneyFlow] = []
    """The flows of the first three `customers` by counterparty. `flow` is by ledger account."""
    statements: list[str] | UnsetType = UNSET
    """The text to sign for each clearance, return and waiver, once your bank has a signed log."""


class ScreeningChange(Struct, frozen=True, kw_only=True):
    """A change that weakens screening, and waits for two reviewers' signatures."""

    id: Hex
    statement: str
    """The text to sign."""
    signed_by: list[str]
    names: list[str]
    """Every listed name and identifier that the change removes or alters."""
    removals: list[str] = []
    """The entries that would no longer be listed."""
    corrections: list[str] = []
    """The entries that stay listed, with other names, details or ids."""


class ScreeningChanges(Struct, frozen=True, kw_only=True):
    """The changes of screening that wait for signatures."""

    changes: list[ScreeningChange]


class OpenHitMatch(Struct, frozen=True, kw_only=True):
    """A list entry that a hit's party matches."""

    list_name: str
    entry_id: str
    listed_name: str
    score: int
    reasons: list[str]
    facts: list[CaseAlertFact]


class OpenHit(Struct, frozen=True, kw_only=True):
    """A sanctions hit that awaits a decision."""

    id: Hex
    case: int
    found_ms: int
    screened_name: str
    facts: list[CaseAlertFact]
    matches: list[OpenHitMatch]
    can_batch: bool
    """False for a freeze or a missing message, which is decided in its case."""


class WaitingHitBatch(Struct, frozen=True, kw_only=True):
    """A batch of hits that one reviewer has signed."""

    hits: list[str]
    """The first 12 digits of each hit's id."""
    signed_by: str


class OpenHits(Struct, frozen=True, kw_only=True):
    """Up to 100 open hits."""

    hits: list[OpenHit]
    total: int
    next: int | None = None
    """Pass this as `offset` to get the next page."""
    batches: list[WaitingHitBatch] = []
    statement: str | None = None
    """With `ids`, once your bank has a signed log: the text to sign to clear these hits."""


class HitBatchResult(Struct, frozen=True, kw_only=True):
    """The result of a decision on several hits."""

    waiting: int
    """How many of the hits stay open until a second officer clears them."""


class OpenedCase(Struct, frozen=True, kw_only=True):
    """The case number of the new case, or of the customer's existing open case."""

    number: int


class CaseVersion(Struct, frozen=True, kw_only=True):
    """The new version number of a compliance case after an update."""

    version: int
