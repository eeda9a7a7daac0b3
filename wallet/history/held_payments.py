"""Held payments, as listed by the books service and proven by the nodes.

The books service supplies the list and each payer's typical activity. The payer, payee and amount
come from the signed bytes in a verified receipt, so a dishonest books service cannot trick a
reviewer into releasing a different payment.
"""

from dataclasses import dataclass
from decimal import Decimal

from msgspec import Struct

from tallystick.network.proofs.hex_repr import format_repr
from tallystick.network.proofs.history_entries import Exponent, Minor, Party, PlaceText
from tallystick.network.proofs.payment_details import Payment
from tallystick.network.wire.ids import TxDigest
from tallystick.wallet.core.outcomes import Interim
from tallystick.wallet.history.entries import minor_to_decimal
from tallystick.wallet.transport.responses import HexText, Text


class NamedAnswer(Struct, frozen=True):
    """The fields that identify a payment in a response of the books service."""

    id: HexText
    payer: Party
    reference: Text | None = None


class RuledAnswer(Struct, frozen=True):
    officer: Party


class UsualAnswer(Struct, frozen=True):
    payments: int
    days: int
    largest_minor: Minor
    typical_minor: Minor
    to_this_payee: int


class ActivityResponse(Struct, frozen=True):
    asset: Text
    exponent: Exponent
    payments: int
    total_minor: Minor
    to_this_payee: int
    to_this_payee_minor: Minor
    is_partial: bool
    held: int
    held_minor: Minor


class CaseAnswer(Struct, frozen=True):
    payment: NamedAnswer
    digest: HexText
    decisions: tuple[RuledAnswer, ...] = ()
    usual: UsualAnswer | None = None
    since_held: tuple[ActivityResponse, ...] | None = None
    customer_usual: UsualAnswer | None = None
    customer_since_held: tuple[ActivityResponse, ...] | None = None


class CasesResponse(Struct, frozen=True):
    cases: tuple[CaseAnswer, ...]
    next: PlaceText | None = None


@dataclass(frozen=True, slots=True)
class PayerBaseline:
    """The payer's recent activity in the payment's asset, as reported by the books service. It is
    not verified.
    """

    payments: int
    days: int
    largest: Decimal
    typical: Decimal
    to_this_payee: int


@dataclass(frozen=True, slots=True)
class PayerActivity:
    """What the payer has sent in one asset since the payment was held. It is not verified."""

    asset: str
    payments: int
    """The number of settled payments."""
    total: Decimal
    to_this_payee: int
    to_this_payee_total: Decimal
    is_partial: bool
    """True if there are more settled payments than were counted."""
    held: int
    """The number of later payments that are also held."""
    held_total: Decimal


def to_payer_activity(response: ActivityResponse) -> PayerActivity:
    """Convert the books service's response to decimal amounts."""
    return PayerActivity(
        asset=response.asset,
        payments=response.payments,
        total=minor_to_decimal(response.total_minor, response.exponent),
        to_this_payee=response.to_this_payee,
        to_this_payee_total=minor_to_decimal(response.to_this_payee_minor, response.exponent),
        is_partial=response.is_partial,
        held=response.held,
        held_total=minor_to_decimal(response.held_minor, response.exponent),
    )


@dataclass(frozen=True, slots=True)
class WaitingPayment:
    """A payment that is held for manual review.

    Pass a `WaitingPayment` to `Wallet.release`, `deny` or `cancel`.
    """

    outcome: Interim
    """The verified interim outcome. Its `payment` gives the payer, payee and amount. For the
    payer's bank, its `findings` show which rule caused the hold.
    """
    since_ms: int
    until_ms: int
    """When the hold expires and the funds are returned, in milliseconds since the Unix epoch like
    `since_ms`.
    """
    reference: str
    """The reference that the payer's bank gave the payment, or an empty string."""
    let_go_by: tuple[bytes, ...]
    """The reviewers who have already approved the release, if it requires dual approval."""
    usual: PayerBaseline | None
    since_held: tuple[PayerActivity, ...] | None = None
    """The payer's later payments, by asset; None if the books service does not report them."""
    customer_usual: PayerBaseline | None = None
    """Like `usual`, but for the paying customer and their creditor instead of two ledger accounts,
    which many customers may share. None if the customer is unknown.
    """
    customer_since_held: tuple[PayerActivity, ...] | None = None
    """Like `since_held`, but for the paying customer and their creditor."""

    __repr__ = format_repr

    @property
    def digest(self) -> TxDigest:
        """The payment's digest, which identifies it in a decision."""
        return self.outcome.reference.digest

    @property
    def payment(self) -> Payment | None:
        """The payer, payee, amount and asset, or None for a split. See `outcome.legs`."""
        return self.outcome.payment

    def __str__(self) -> str:
        return str(self.outcome)
