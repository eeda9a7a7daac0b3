"""Result types of the case queries, and the display names of their values."""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from enum import StrEnum
from heapq import merge
from typing import Final

from tallystick.services.compliance.alerts import AlertDetails, AlertSide, AlertSource
from tallystick.services.compliance.cases.store import EventKind
from tallystick.services.compliance.screening.hits import (
    FREEZE_MATCH,
    FreezeState,
    HitState,
    ListMatch,
    ScreenedParty,
)
from tallystick.services.compliance.screening.lists import ListVersion
from tallystick.services.compliance.stops.decisions import Phase
from tallystick.services.compliance.stops.views import PaymentState
from tallystick.services.database.cursor import LedgerPosition
from tallystick.services.database.payment_messages import MessageParty
from tallystick.services.database.queries.customer_names import NamedCustomer
from tallystick.services.database.view_models import AsOf, Asset, Balance, IndexedPayment, Party


class CaseOutcome(StrEnum):
    """The decision that closes a case."""

    NOT_SUSPICIOUS = "not_suspicious"
    MONITOR = "monitor"
    FRAUD = "fraud"
    REPORTED = "reported"
    SANCTIONS_MATCH = "sanctions_match"
    FALSE_POSITIVE = "false_positive"


class LedgerEventKind(StrEnum):
    """What the ledger has done to a case's accounts, amounts and held payments."""

    FROZEN = "frozen"
    UNFROZEN = "unfrozen"
    SEIZED = "seized"
    RELEASED = "released"
    RESTRICTED = "restricted"
    UNRESTRICTED = "unrestricted"
    HOLD_APPROVED = "hold_approved"
    HOLD_DENIED = "hold_denied"
    HOLD_CANCELLED = "hold_cancelled"


OUTCOME_NAMES: Final[Mapping[str, str]] = {
    CaseOutcome.NOT_SUSPICIOUS: "Not suspicious",
    CaseOutcome.MONITOR: "Keep monitoring",
    CaseOutcome.FRAUD: "Fraud confirmed",
    CaseOutcome.REPORTED: "Reported to the authorities",
    CaseOutcome.SANCTIONS_MATCH: "Sanctions match",
    CaseOutcome.FALSE_POSITIVE: "False positive",
}
SOURCE_NAMES: Final[Mapping[str, str]] = {
    AlertSource.MODEL: "Fraud model",
    AlertSource.RULE: "Monitoring rule",
    AlertSource.SANCTIONS: "Sanctions",
}
EVENT_NAMES: Final[Mapping[str, str]] = {
    EventKind.OPENED: "Case opened",
    EventKind.ALERT: "Alert added",
    EventKind.NOTE: "Note",
    EventKind.ASSIGNED: "Owner changed",
    EventKind.DEADLINE: "Deadline changed",
    EventKind.DECIDED: "Case closed",
    EventKind.REOPENED: "Case reopened",
    EventKind.HIT_CLEARED: "Sanctions hit cleared",
    EventKind.HIT_CONFIRMED: "Sanctions hit confirmed",
    EventKind.SEIZURE: "Seizure prepared",
    EventKind.CLEAR_APPROVED: "First approval to clear a hit",
    EventKind.FREEZE_DECLINED: "Freeze declined",
    EventKind.RETURN_APPROVED: "First approval to return a payment",
    EventKind.RETURN_ORDERED: "Return of a payment ordered",
    EventKind.WAIVER_APPROVED: "First approval to waive a step",
    EventKind.STEP_WAIVED: "Outstanding step waived",
    EventKind.FREEZE_ORDERED: "Freeze ordered",
    EventKind.HOLD_RELEASE: "Release of a held payment submitted",
    EventKind.HOLD_DENIAL: "Denial of a held payment submitted",
    EventKind.RESTRICTION: "Restriction submitted",
    EventKind.LIFT: "Lift of a restriction submitted",
    LedgerEventKind.RESTRICTED: "Restriction added",
    LedgerEventKind.UNRESTRICTED: "Restriction lifted",
    LedgerEventKind.HOLD_APPROVED: "Release of a held payment approved",
    LedgerEventKind.HOLD_DENIED: "Held payment denied",
    LedgerEventKind.HOLD_CANCELLED: "Held payment cancelled",
    LedgerEventKind.FROZEN: "Accounts frozen",
    LedgerEventKind.UNFROZEN: "Freeze lifted",
    LedgerEventKind.SEIZED: "Amount seized",
    LedgerEventKind.RELEASED: "Amount released",
}
_FREEZE_EVENT_NAMES: Final[Mapping[str, str]] = {
    EventKind.CLEAR_APPROVED: "First approval to unfreeze",
    EventKind.HIT_CLEARED: "Unfreezing approved",
    EventKind.HIT_CONFIRMED: "Freeze confirmed",
}


@dataclass(frozen=True, slots=True)
class AlertCount:
    """The number of alerts in a case that came from one rule, sanctions list or fraud model."""

    source: AlertSource
    title: str
    alerts: int

    @property
    def is_freeze(self) -> bool:
        """Whether the alerts come from the bank's own freeze."""
        return self.source is AlertSource.SANCTIONS and self.title == FREEZE_MATCH.list_name

    @property
    def label(self) -> str:
        """The title as pages show it. Hits without a list have capitalized titles."""
        if self.is_freeze:
            return "Freeze"
        is_list = self.source is AlertSource.SANCTIONS and self.title.islower()
        return f"List: {self.title}" if is_list else self.title


@dataclass(frozen=True, slots=True)
class CaseSummary:
    """The current state of a case."""

    number: int
    customer: Party | None
    """The account with which the case began, or None for a screened name without an account."""
    opened_ms: int
    version: int
    """The number of the last event in the case's history."""
    owner: str | None
    deadline_ms: int
    outcome: CaseOutcome | None
    closed_ms: int | None
    counts: tuple[AlertCount, ...]
    screened_name: str = ""
    """The name in its first hit, if the case has no account."""
    hub_customer_name: str = ""
    """The customer of the payment hub in its first alert, if the case has no account."""
    customers: tuple[NamedCustomer, ...] = ()
    """The bank's own customers. Several may have paid one listed party."""

    @property
    def name(self) -> str:
        """The name of the customer or screened party, or "" if the bank does not know it."""
        if self.customer is not None:
            return self.customer.name
        if self.customers and not self.counts:
            return self.customers[0].name  # An officer opened the case.
        return self.hub_customer_name or self.screened_name

    @property
    def alerts(self) -> int:
        """The total number of alerts."""
        return sum(count.alerts for count in self.counts)

    def is_overdue(self, now_ms: int) -> bool:
        """Return whether the case is open after its deadline."""
        return self.closed_ms is None and self.deadline_ms < now_ms


@dataclass(frozen=True, slots=True)
class CaseList:
    """One page of cases."""

    cases: tuple[CaseSummary, ...]
    total: int
    """The number of matching cases on all pages."""
    next: str | None
    as_of: AsOf


@dataclass(frozen=True, slots=True)
class AlertView:
    """An alert with its payment."""

    id: str
    case_number: int | None
    source: AlertSource
    title: str
    raised_ms: int
    account: bytes | None
    side: AlertSide | None
    details: AlertDetails
    payment: IndexedPayment | None
    """None if there is no payment, or the bank may not see it, or it has not been ordered."""
    ended: IndexedPayment | None
    """The final outcome, if the payment was held and the hold has ended."""
    hit_state: HitState | None
    """The state of its sanctions hit, which several alerts may share."""

    @property
    def is_freeze(self) -> bool:
        """Whether it comes from the bank's own freeze."""
        return AlertCount(self.source, self.title, 1).is_freeze


@dataclass(frozen=True, slots=True)
class FreezeOrder:
    """Who froze a customer, and why."""

    author: str | None
    """None if an earlier release recorded the author only in the access log."""
    reason: str


@dataclass(frozen=True, slots=True)
class WaitingBatch:
    """A batch of clearances that needs a second reviewer's signature."""

    hits: list[str]
    """The first 12 digits of each hit's id."""
    signed_by: str


@dataclass(frozen=True, slots=True)
class HitView:
    """A sanctions hit with the alerts that it has raised in one case."""

    id: str
    state: HitState
    found_ms: int
    party: ScreenedParty
    matches: tuple[ListMatch, ...]
    lists: tuple[ListVersion, ...]
    """The versions of the matching lists that were in force when it was found."""
    alerts: tuple[AlertView, ...]
    """Oldest first."""
    first_approver: str | None
    """The first of two officers who must clear it."""
    accounts: tuple[bytes, ...]
    """The party's accounts at the bank."""
    unfrozen: tuple[bytes, ...]
    """The entries of `accounts` that can still be debited."""
    freeze_state: FreezeState | None
    freeze_refusal: str | None = None
    """The reason code of the last freeze or unfreeze request that the ledger rejected."""
    is_hub_customer: bool = False
    """Whether confirming it freezes the party at the gateway."""
    is_frozen_at_gateway: bool = False
    freeze_order: FreezeOrder | None = None
    """Set if the hit records a freeze that the bank ordered, and no match with a list."""
    batch: WaitingBatch | None = None

    @property
    def title(self) -> str:
        """What the hit is, as the page and the export call it."""
        if self.freeze_order:
            return "Freeze"
        is_own = self.matches and all(match.is_freeze for match in self.matches)
        return "Payment of a frozen account" if is_own else "Sanctions hit"

    @property
    def status(self) -> str:
        """The state, as the page and the export call it."""
        if self.freeze_order:
            return "Unfrozen" if self.state == "cleared" else "Frozen"
        return "Undecided" if self.state == "open" else self.state.capitalize()


@dataclass(frozen=True, slots=True)
class StoppedPaymentView:
    """A payment with a sanctions hit. Outgoing payments appear only until the hit is enforced."""

    reference: str
    """The payment's digest in hex, under which its amount is blocked."""
    alert: str
    hits: tuple[str, ...]
    is_incoming: bool
    account: bytes
    asset: Asset
    amount_minor: int
    blocked_minor: int
    phase: Phase
    state: PaymentState
    status: str
    outstanding: str
    """What the ledger has not done yet and why, or empty."""
    is_in_progress: bool
    """Whether `outstanding` needs only time."""
    is_waived: bool
    can_waive: bool
    can_return: bool
    approved_action: str | None
    """The action (`return` or `waive`) that `first_approver` approved, pending a second officer."""
    first_approver: str | None


@dataclass(frozen=True, slots=True)
class Signer:
    """An account that signed a transaction, with the bank's name for it if there is one."""

    account: bytes
    name: str


@dataclass(frozen=True, slots=True)
class LedgerEvent:
    """A transaction that changed a restriction in a case, or decided one of its held payments."""

    kind: LedgerEventKind
    time_ms: int
    place: LedgerPosition
    asset: Asset | None
    amount_minor: int
    signers: tuple[Signer, ...]
    is_for_hit: bool = False
    """Whether one of the case's hits caused the restriction."""


@dataclass(frozen=True, slots=True)
class CaseEvent:
    """One entry of a case's history."""

    case_number: int
    number: int
    kind: EventKind
    time_ms: int
    author: str | None
    """None if the service caused the event."""
    value: str
    """The new owner, the deadline in Unix milliseconds, or the outcome."""
    alert: str
    text: str


@dataclass(frozen=True, slots=True)
class CustomerAccount:
    """One of the customer's accounts, with its current balances."""

    party: Party
    balances: tuple[Balance, ...]


@dataclass(frozen=True, slots=True)
class Counterparty:
    """The settled payments between a customer and one other account, in one direction."""

    party: Party | None
    """None for issuances, and for a group of several accounts."""
    total_minor: int
    payments: int
    accounts: int = 1
    has_alert: bool = False
    named: MessageParty | None = None
    """The debtor or creditor behind `party`. Its parts are empty if they are not available."""


@dataclass(frozen=True, slots=True)
class AssetFlow:
    """A customer's settled payments in one asset, by counterparty, largest total first."""

    asset: Asset
    received: tuple[Counterparty, ...]
    sent: tuple[Counterparty, ...]
    internal_minor: int
    """The total moved between the customer's own accounts."""


@dataclass(frozen=True, slots=True)
class MoneyFlow:
    """A customer's settled payments in a period."""

    from_ms: int
    to_ms: int
    assets: tuple[AssetFlow, ...]
    positions: tuple[int, ...]
    """The ledger positions of the payments, newest first."""
    is_partial: bool
    """Whether older payments of the period were left out."""


@dataclass(frozen=True, slots=True)
class CaseFile:
    """A case with everything that an officer needs to decide it."""

    summary: CaseSummary
    accounts: tuple[CustomerAccount, ...]
    alerts: tuple[AlertView, ...]
    """Undecided sanctions hits first, then newest first."""
    other_cases: tuple[CaseSummary, ...]
    """The customer's other cases, newest first."""
    earlier_alerts: tuple[AlertView, ...]
    """The newest alerts in `customer_cases`."""
    history: tuple[CaseEvent, ...]
    """Oldest first."""
    flow: MoneyFlow
    as_of: AsOf
    hits: tuple[HitView, ...] = ()
    """Undecided hits first, then oldest first."""
    ledger_events: tuple[LedgerEvent, ...] = ()
    """Oldest first."""
    stopped_payments: tuple[StoppedPaymentView, ...] = ()
    customer_cases: tuple[CaseSummary, ...] = ()
    """Like `other_cases`, with the cases of the bank's own customers in this one."""
    customer_flows: tuple[tuple[NamedCustomer, MoneyFlow], ...] = ()
    """The flow of each of the first customers by counterparty. `flow` is by ledger account."""

    @property
    def hit_accounts(self) -> list[bytes]:
        """The bank's accounts on which the case's hits may have blocked amounts."""
        accounts = (alert.account for hit in self.hits for alert in hit.alerts)
        return list(dict.fromkeys(filter(None, accounts)))

    def list_stopped_payments(self, hit: HitView) -> list[StoppedPaymentView]:
        """Return those of `stopped_payments` that a hit concerns."""
        return [payment for payment in self.stopped_payments if hit.id in payment.hits]

    def name_event(self, event: CaseEvent | LedgerEvent) -> str:
        """Return the heading of an entry of the timeline."""
        if isinstance(event, CaseEvent) and event.kind in _FREEZE_EVENT_NAMES:
            freezes = (hit for hit in self.hits if hit.freeze_order)
            if any(alert.id == event.alert for hit in freezes for alert in hit.alerts):
                return _FREEZE_EVENT_NAMES[event.kind]
        return EVENT_NAMES[event.kind]

    def find_first_approval(self, subject: HitView | StoppedPaymentView) -> CaseEvent | None:
        """Return the latest first approval of a clearance, a return or a waiver."""
        if isinstance(subject, HitView):
            alerts, kinds = [alert.id for alert in subject.alerts], [EventKind.CLEAR_APPROVED]
        else:
            alerts, kinds = [subject.alert], [EventKind.RETURN_APPROVED, EventKind.WAIVER_APPROVED]
        approvals = (item for item in self.history if item.kind in kinds and item.alert in alerts)
        return max(approvals, key=lambda event: event.number, default=None)

    def explain_wait(self, reference: bytes) -> str:
        """Return why the amount that is blocked under a reference cannot be seized now."""
        payments = (item for item in self.stopped_payments if item.reference == reference.hex())
        texts = (payment.outstanding or payment.status for payment in payments)
        return next(texts, "Its payment is being decided in another case.").replace("`", "")

    @property
    def positions(self) -> list[int]:
        """The ledger position of everything that the case shows, most important first: the alerts'
        payments, the ledger's events, and the money flows from newest to oldest.
        """
        payments = (payment for alert in self.alerts for payment in (alert.payment, alert.ended))
        cited = (item.place.position for item in (*payments, *self.ledger_events) if item)
        flows = self.flow, *(flow for _, flow in self.customer_flows)
        summed = {position for flow in flows for position in flow.positions}
        return list(dict.fromkeys([*cited, *sorted(summed, reverse=True)]))

    @property
    def timeline(self) -> list[CaseEvent | LedgerEvent]:
        """The history with the ledger's events in between, oldest first."""
        history: Sequence[CaseEvent | LedgerEvent] = self.history
        return list(merge(history, self.ledger_events, key=lambda event: event.time_ms))
