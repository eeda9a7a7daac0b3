"""Immutable dataclasses with the fields of each ISO 20022 message that settlement needs.

Texts and timestamps are kept as the sender wrote them, including UTC offsets. Absent optional
fields are None or empty.
"""

from dataclasses import dataclass, field
from datetime import date

from tallystick.network.iso20022.xml_element import Amount


@dataclass(frozen=True, slots=True)
class Agent:
    """A financial institution, identified by BIC, LEI, clearing system member id or name."""

    bic: str | None
    lei: str | None
    clearing_system: str | None
    member_id: str | None
    """The member id in the clearing system."""
    name: str | None


@dataclass(frozen=True, slots=True)
class Birth:
    """A person's date and place of birth."""

    day: date
    town: str
    country: str


@dataclass(frozen=True, slots=True)
class Party:
    """A person or organization that is party to a payment, such as the debtor or creditor."""

    name: str | None
    bic: str | None
    lei: str | None
    other_ids: tuple[str, ...]
    town: str | None
    country: str | None
    birth: Birth | None = None
    has_address_lines: bool = field(default=False, compare=False, repr=False)


@dataclass(frozen=True, slots=True)
class Account:
    """A bank account, identified by IBAN or by a bank-assigned number."""

    iban: str | None
    number: str | None
    currency: str | None
    alias: str | None = None
    """A proxy for the account, such as the 40 hex digits of a ledger account id."""


@dataclass(frozen=True, slots=True)
class Remittance:
    """Remittance information, which says what a payment is for."""

    texts: tuple[str, ...]
    references: tuple[str, ...]
    """Creditor references (ISO 11649 and others)."""
    documents: tuple[str, ...]
    """Invoice numbers."""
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
    """CODU, COPY or DUPL if the message is a copy or duplicate, otherwise None."""
    possible_duplicate: bool
    version: str = "head.001.001.02"


@dataclass(frozen=True, slots=True)
class PaymentIds:
    """The ids of a payment: instruction id, end-to-end id, transaction id and UETR."""

    instruction: str | None
    end_to_end: str | None
    transaction: str | None
    uetr: str | None


@dataclass(frozen=True, slots=True)
class Original:
    """The original payment that a return, recall or status refers to."""

    message_id: str | None
    message_name: str | None
    ids: PaymentIds
    amount: Amount | None
    settlement_date: date | None
    debtor_agent: Agent | None = None


@dataclass(frozen=True, slots=True)
class Reason:
    """The reason for a rejection, return or recall."""

    code: str | None
    texts: tuple[str, ...]


@dataclass(frozen=True, slots=True)
class Underlying:
    """The underlying customer credit transfer of a cover payment."""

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
    """A customer credit transfer between banks (pacs.008)."""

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
    """The earliest time at which it may settle on its settlement date."""
    reject_time: str | None = None
    """The time on its settlement date at which it is rejected if it has not settled."""
    till_time: str | None = None
    """The time on its settlement date by which it should settle. It may still settle later."""


@dataclass(frozen=True, slots=True)
class BankTransfer:
    """A financial institution credit transfer (pacs.009), for the bank itself or as a cover."""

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
    """The underlying customer payment, if this is a cover. Both have the same UETR."""
    from_time: str | None = None
    """The earliest time at which it may settle on its settlement date."""
    reject_time: str | None = None
    """The time on its settlement date at which it is rejected if it has not settled."""
    till_time: str | None = None
    """The time on its settlement date by which it should settle. It may still settle later."""


@dataclass(frozen=True, slots=True)
class Return:
    """A payment return (pacs.004)."""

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
    priority: str | None = None


@dataclass(frozen=True, slots=True)
class PaymentStatus:
    """The status of one payment in a status report."""

    original: Original
    status: str | None
    reasons: tuple[Reason, ...]
    instructing: Agent | None
    instructed: Agent | None


@dataclass(frozen=True, slots=True)
class GroupStatus:
    """The status of a whole original message in a status report."""

    message_id: str
    message_name: str
    status: str | None
    reasons: tuple[Reason, ...]


@dataclass(frozen=True, slots=True)
class StatusReport:
    """A payment status report (pacs.002)."""

    message_id: str
    created: str
    groups: tuple[GroupStatus, ...]
    payments: tuple[PaymentStatus, ...]


@dataclass(frozen=True, slots=True)
class Case:
    """An investigation case: its id and its creator."""

    case_id: str
    creator: Agent | Party


@dataclass(frozen=True, slots=True)
class RecalledPayment:
    """One payment that a recall asks to cancel."""

    recall_id: str | None
    original: Original
    reasons: tuple[Reason, ...]
    case: Case | None = None
    """The payment's own case, or else that of its group or message."""


@dataclass(frozen=True, slots=True)
class Recall:
    """A payment cancellation request, or recall (camt.056)."""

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
    """The response of the payee's bank to a recall (camt.029)."""

    message_id: str
    created: str
    assigner: Agent | Party
    assignee: Agent | Party
    payments: tuple[ResolvedPayment, ...]


@dataclass(frozen=True, slots=True)
class AskedPayment:
    """One payment whose status is requested in a pacs.028."""

    request_id: str | None
    original: Original
    instructing: Agent | None
    instructed: Agent | None
    acceptance_time: str | None = None
    creditor_agent: Agent | None = None
    has_default_agent: bool = False
    """Whether the instructing agent replaces a debtor agent that the request omits."""

    @property
    def is_about_investigation(self) -> bool:
        """Whether the request concerns a recall or another camt message, and not its payment."""
        return (self.original.message_name or "").strip().lower().startswith("camt")


@dataclass(frozen=True, slots=True)
class StatusRequest:
    """A payment status request (pacs.028)."""

    message_id: str
    created: str
    payments: tuple[AskedPayment, ...]


@dataclass(frozen=True, slots=True)
class AskedReport:
    """One report that is requested in a camt.060."""

    request_id: str | None
    message_name: str
    """The requested message type, such as camt.053.001.08."""
    account: Account | None
    owner: Agent | Party
    servicer: Agent | None
    first_day: date | None
    last_day: date | None


@dataclass(frozen=True, slots=True)
class ReportRequest:
    """An account reporting request (camt.060)."""

    message_id: str
    created: str
    reports: tuple[AskedReport, ...]


@dataclass(frozen=True, slots=True)
class BusinessDayCriteria:
    """One search in a camt.018."""

    day: date | None
    """The business date, or None for the current one."""
    currencies: tuple[str, ...]
    """Empty for all currencies."""


@dataclass(frozen=True, slots=True)
class BusinessDayRequest:
    """A request for business day information (camt.018)."""

    message_id: str
    created: str
    """Empty if the message has no creation time."""
    criteria: tuple[BusinessDayCriteria, ...]


@dataclass(frozen=True, slots=True)
class Order:
    """One credit transfer in a customer's pain.001."""

    ids: PaymentIds
    amount: Amount
    paid_in: str
    """The currency of transfer. It differs from the amount's if the bank is to convert."""
    creditor_agent: Agent | None
    creditor: Party | None
    creditor_account: Account | None
    purpose: str | None
    remittance: Remittance
    intermediary: Agent | None = None
    """The first bank through which the customer wants the payment to be routed (`IntrmyAgt1`)."""


@dataclass(frozen=True, slots=True)
class Batch:
    """A payment information block of a pain.001: orders from one account with one execution
    date.
    """

    batch_id: str
    execution: str
    """The requested execution date, or date and time."""
    debtor: Party
    debtor_account: Account
    debtor_agent: Agent
    orders: tuple[Order, ...]


@dataclass(frozen=True, slots=True)
class Initiation:
    """A customer credit transfer initiation (pain.001)."""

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
    | BusinessDayRequest
    | Initiation
)
