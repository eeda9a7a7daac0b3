"""The payment record from which features are computed: accounts, amount, time and outcome. It
contains no names or references. A customer of a payment hub appears as a random id.
"""

from enum import IntEnum
from typing import Final

from msgspec import Struct
from msgspec.structs import replace

NO_LIMIT: Final = 0
NO_THRESHOLD: Final = 0
UNSPECIFIED: Final = -1
"""The value of a bank or tier that the source of a payment does not state."""


class CustomerKind(IntEnum):
    """Whether an account belongs to a natural person or to a business."""

    UNKNOWN = -1
    PERSON = 0
    BUSINESS = 1


class PaymentResult(IntEnum):
    """A payment's outcome, as it affects the history of the two accounts."""

    SETTLED = 1
    """The payment was ordered and settled."""
    PENDING = 2
    """The payment was ordered and its final outcome is pending."""
    REJECTED = 3
    """The payment was ordered and rejected, by a rule or for insufficient funds."""
    RELEASED = 4
    """A previously pending payment was released and settled."""

    @property
    def is_new(self) -> bool:
        """Whether this is the payment's first outcome, rather than the resolution of a pending
        one.
        """
        return self is not PaymentResult.RELEASED

    @property
    def moves_money(self) -> bool:
        return self in (PaymentResult.SETTLED, PaymentResult.RELEASED)


class Party(Struct, frozen=True, array_like=True, gc=False):
    """Whom models and rules count on one side of a payment, if not just its ledger account."""

    key: bytes
    """The ledger account or the person in whose history the payment is recorded."""
    account: bytes | None
    """The ledger account for an alert. None for a customer who has none."""
    linked: tuple[bytes, ...] = ()
    """All keys of the customer, if there are several. The first is the same in each payment."""
    is_customer: bool = True
    """False if a bank pays or receives for itself, or only another bank knows the customer."""
    kind: CustomerKind | None = None
    """None if it is that of the payment's ledger account."""
    gateway_payment: tuple[bytes, bytes] | None = None
    """The key of the `CustomerPayment` that names a customer of the payment hub."""
    limit_reason: str | None = None
    """The customer limit because of which the gateway wants the payment held."""


class ObservedPayment(Struct, frozen=True, array_like=True, gc=False):
    """One payment outcome on the ledger, as input to the fraud features."""

    position: int
    """The ledger position, encoded as one integer (`services.database.cursor`)."""
    time_ms: int
    """The time of the payment's block."""
    payer: bytes
    payee: bytes
    asset: str
    amount_minor: int
    result: PaymentResult
    limit_minor: int = NO_LIMIT
    """The payer's per-payment limit at that time (rule R01), or `NO_LIMIT`."""
    bank: int = 0
    """The payer's bank."""
    digest_end: int = 0
    """The last 8 bytes of the transaction digest, as stored in the books database. Used to
    recognize a payment that was scored before it was ordered.
    """
    threshold_minor: int = NO_THRESHOLD
    """The legal reporting threshold of the asset at that time, or `NO_THRESHOLD`."""
    payer_kind: CustomerKind = CustomerKind.UNKNOWN
    payee_kind: CustomerKind = CustomerKind.UNKNOWN
    payee_bank: int = UNSPECIFIED
    tier: int = UNSPECIFIED
    """The payer's limit tier at that time."""
    payee_tier: int = UNSPECIFIED
    leg: int = 0
    """The index in an instruction's legs, which share one position."""
    payer_party: Party | None = None
    payee_party: Party | None = None
    has_erased_party: bool = False
    missing_message: bytes = b""
    """The payment's id, if it settled between banks with a message that the store lacks."""

    def between_parties(self) -> "ObservedPayment":
        """Return the payment with the keys and kinds of its parties in place of the accounts'."""
        payment, payer, payee = self, self.payer_party, self.payee_party
        if payer is not None:
            kind = self.payer_kind if payer.kind is None else payer.kind
            payment = replace(payment, payer=payer.key, payer_kind=kind)
        if payee is not None:
            kind = self.payee_kind if payee.kind is None else payee.kind
            payment = replace(payment, payee=payee.key, payee_kind=kind)
        return payment


class LabelledPayment(Struct, frozen=True, gc=False):
    payment: ObservedPayment
    pattern: str
    """The fraud pattern, or empty if the payment is believed to be legitimate."""
    is_labelled: bool = True
    """False if a history file has no label for the payment, or the case is undecided."""
    row: int = 0
    """The line or row number in a history file."""
    id: str = ""
    """The payment's identifier in a history file, if it has one."""

    @property
    def is_fraud(self) -> bool:
        return bool(self.pattern)
