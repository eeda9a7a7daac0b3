"""What settlement needs of each kind of message, as values that never change.

Texts are as the sender wrote them; moments too, with their offset from UTC. What may be missing in a message is None or empty here.
"""

from dataclasses import dataclass, field
from datetime import date

from tallystick.network.iso20022.xml_element import Amount


@dataclass(frozen=True, slots=True)
class Agent:
    """A bank, by whatever names it."""

    bic: str | None
    lei: str | None
    clearing_system: str | None
    member_id: str | None
    """Its number in that clearing system."""
    name: str | None


@dataclass(frozen=True, slots=True)
class Birth:
    """A person's date and place of birth."""

    day: date
    town: str
    country: str


@dataclass(frozen=True, slots=True)
class Party:
    """A customer."""

    name: str | None
    bic: str | None
    lei: str | None
    other_ids: tuple[str, ...]
    town: str | None
    country: str | None
    birth: Birth | None = None


@dataclass(frozen=True, slots=True)
class Account:
    """An account at a bank: an IBAN, or a number of the bank's own."""

    iban: str | None
    number: str | None
    currency: str | None
    alias: str | None = None
    """Another name for it, such as the 40 hex digits of an account on the ledger."""


@dataclass(frozen=True, slots=True)
class Remittance:
    """What the payment is for."""

    texts: tuple[str, ...]
    references: tuple[str, ...]
    """Creditors' references (ISO 11649 and others)."""
    documents: tuple[str, ...]
    """Numbers of invoices."""
    structured: tuple[str, ...] = field(default=(), compare=False)
    """Each complete `Strd` element as XML in its 2019 form, with document types and amounts."""


@dataclass(frozen=True, slots=True)
class Header:
    """The business application header."""

    sender: Agent | None
    receiver: Agent | None
    message_id: str
    definition: str
    service: str | None
    created: str
    copy: str | None
    """CODU, COPY or DUPL, if it is no original."""
    possible_duplicate: bool
    version: str = "head.001.001.02"


@dataclass(frozen=True, slots=True)
class PaymentIds:
    """How payer, banks and clearing systems call a payment."""

    instruction: str | None
    end_to_end: str | None
    transaction: str | None
    uetr: str | None


@dataclass(frozen=True, slots=True)
class Original:
    """The earlier payment that a message is about."""

    message_id: str | None
    message_name: str | None
    ids: PaymentIds
    amount: Amount | None
    settlement_date: date | None


@dataclass(frozen=True, slots=True)
class Reason:
    """Why something was rejected, returned or recalled."""

    code: str | None
    texts: tuple[str, ...]


@dataclass(frozen=True, slots=True)
class Underlying:
    """The customers' payment that a cover payment is for."""

    debtor: Party
    debtor_account: Account | None
    debtor_agent: Agent
    creditor_agent: Agent
    creditor: Party
    creditor_account: Account | None
    remittance: Remittance
    amount: Amount | None


@dataclass(frozen=True, slots=True)
class CustomerTransfer:
    """pacs.008: a bank pays another one for customers."""

    message_id: str
    created: str
    settlement_method: str
    ids: PaymentIds
    amount: Amount
    settlement_date: date
    priority: str | None
    charge_bearer: str
    instructing: Agent
    instructed: Agent
    debtor: Party
    debtor_account: Account | None
    debtor_agent: Agent
    creditor_agent: Agent
    creditor: Party
    creditor_account: Account | None
    purpose: str | None
    remittance: Remittance
    from_time: str | None = None
    """The time of its settlement date before which it must not settle."""


@dataclass(frozen=True, slots=True)
class BankTransfer:
    """pacs.009: a bank pays another one for itself, or covers a customers' payment."""

    message_id: str
    created: str
    settlement_method: str
    ids: PaymentIds
    amount: Amount
    settlement_date: date
    priority: str | None
    instructing: Agent
    instructed: Agent
    debtor: Agent
    debtor_account: Account | None
    debtor_agent: Agent | None
    creditor_agent: Agent | None
    creditor: Agent
    creditor_account: Account | None
    purpose: str | None
    remittance: Remittance
    covers: Underlying | None
    """A cover payment has the UETR of the customers' payment."""
    from_time: str | None = None
    """The time of its settlement date before which it must not settle."""


@dataclass(frozen=True, slots=True)
class Return:
    """pacs.004: money comes back."""

    message_id: str
    created: str
    settlement_method: str
    return_id: str | None
    original: Original
    amount: Amount
    settlement_date: date
    instructing: Agent
    instructed: Agent
    reasons: tuple[Reason, ...]


@dataclass(frozen=True, slots=True)
class PaymentStatus:
    """What became of one payment."""

    original: Original
    status: str | None
    reasons: tuple[Reason, ...]
    instructing: Agent | None
    instructed: Agent | None


@dataclass(frozen=True, slots=True)
class GroupStatus:
    """What became of a whole message."""

    message_id: str
    message_name: str
    status: str | None
    reasons: tuple[Reason, ...]


@dataclass(frozen=True, slots=True)
class StatusReport:
    """pacs.002."""

    message_id: str
    created: str
    groups: tuple[GroupStatus, ...]
    payments: tuple[PaymentStatus, ...]


@dataclass(frozen=True, slots=True)
class Case:
    """What an investigation is called, and by whom."""

    case_id: str
    creator: Agent | Party


@dataclass(frozen=True, slots=True)
class RecalledPayment:
    """A payment that its sender wants back."""

    recall_id: str | None
    original: Original
    reasons: tuple[Reason, ...]
    case: Case | None = None
    """Its own, or that of its group or message."""


@dataclass(frozen=True, slots=True)
class Recall:
    """camt.056."""

    message_id: str
    created: str
    assigner: Agent | Party
    assignee: Agent | Party
    case: str | None
    payments: tuple[RecalledPayment, ...]


@dataclass(frozen=True, slots=True)
class ResolvedPayment:
    """The response to the recall of one payment."""

    original: Original
    status: str | None
    """RJCR if the recall is declined. The payment's own status, or else that of the message."""
    reasons: tuple[Reason, ...]
    case: Case | None


@dataclass(frozen=True, slots=True)
class RecallResolution:
    """camt.029: the payee's bank responds to a recall."""

    message_id: str
    created: str
    assigner: Agent | Party
    assignee: Agent | Party
    payments: tuple[ResolvedPayment, ...]


@dataclass(frozen=True, slots=True)
class AskedPayment:
    """A payment that somebody asks about."""

    request_id: str | None
    original: Original
    instructing: Agent | None
    instructed: Agent | None


@dataclass(frozen=True, slots=True)
class StatusRequest:
    """pacs.028."""

    message_id: str
    created: str
    payments: tuple[AskedPayment, ...]


@dataclass(frozen=True, slots=True)
class AskedReport:
    """One report that is asked for."""

    request_id: str | None
    message_name: str
    """Such as camt.053.001.08."""
    account: Account | None
    owner: Agent | Party
    servicer: Agent | None
    first_day: date | None
    last_day: date | None


@dataclass(frozen=True, slots=True)
class ReportRequest:
    """camt.060."""

    message_id: str
    created: str
    reports: tuple[AskedReport, ...]


@dataclass(frozen=True, slots=True)
class Order:
    """One payment that a customer orders."""

    ids: PaymentIds
    amount: Amount
    paid_in: str
    """The currency that arrives: another one than the amount's if the customer leaves the conversion to the bank."""
    creditor_agent: Agent | None
    creditor: Party | None
    creditor_account: Account | None
    purpose: str | None
    remittance: Remittance
    intermediary: Agent | None = None
    """The first bank through which the customer wants the payment to be routed (`IntrmyAgt1`)."""


@dataclass(frozen=True, slots=True)
class Batch:
    """Payments from one account on one day."""

    batch_id: str
    execution: str
    """A date, or a moment."""
    debtor: Party
    debtor_account: Account
    debtor_agent: Agent
    orders: tuple[Order, ...]


@dataclass(frozen=True, slots=True)
class Initiation:
    """pain.001: a customer orders payments."""

    message_id: str
    created: str
    initiator: Party
    batches: tuple[Batch, ...]


Content = (
    CustomerTransfer
    | BankTransfer
    | Return
    | StatusReport
    | Recall
    | RecallResolution
    | StatusRequest
    | ReportRequest
    | Initiation
)
