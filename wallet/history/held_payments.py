"""What waits for a person, as the books list it and as nodes prove it.

The books say which payments there are and what their payers usually do. Who pays how much to whom is read from the signed bytes in a verified
receipt, so books that lie cannot make an officer let another payment go than he sees.
"""

from dataclasses import dataclass
from decimal import Decimal

from msgspec import Struct

from tallystick.network.proofs.hex_repr import readable
from tallystick.network.proofs.payment_details import Payment
from tallystick.network.wire.ids import TxDigest
from tallystick.wallet.core.outcomes import Interim
from tallystick.wallet.history.entries import Exponent, Minor, PartyAnswer, Place, decimal_of
from tallystick.wallet.transport.responses import HexText, Text


class NamedAnswer(Struct, frozen=True):
    """Of a payment, what names it."""

    id: HexText
    payer: PartyAnswer
    reference: Text | None = None


class RuledAnswer(Struct, frozen=True):
    officer: PartyAnswer


class UsualAnswer(Struct, frozen=True):
    payments: int
    days: int
    largest_minor: Minor
    typical_minor: Minor
    to_this_payee: int


class ActivityAnswer(Struct, frozen=True):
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
    since_held: tuple[ActivityAnswer, ...] | None = None


class CasesAnswer(Struct, frozen=True):
    cases: tuple[CaseAnswer, ...]
    next: Place | None = None


@dataclass(frozen=True, slots=True)
class Usual:
    """What the payer sent of the asset in the days before, as the books say."""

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
    """Settled payments."""
    total: Decimal
    to_this_payee: int
    to_this_payee_total: Decimal
    is_partial: bool
    """True if there are more settled payments than were counted."""
    held: int
    """Later payments that are also held."""
    held_total: Decimal


def activity_of(answer: ActivityAnswer) -> PayerActivity:
    """Convert the books service's response to decimal amounts."""
    return PayerActivity(
        asset=answer.asset,
        payments=answer.payments,
        total=decimal_of(answer.total_minor, answer.exponent),
        to_this_payee=answer.to_this_payee,
        to_this_payee_total=decimal_of(answer.to_this_payee_minor, answer.exponent),
        is_partial=answer.is_partial,
        held=answer.held,
        held_total=decimal_of(answer.held_minor, answer.exponent),
    )


@dataclass(frozen=True, slots=True)
class WaitingPayment:
    """A payment that waits for a person. `Wallet.let_go`, `deny` and `cancel` take it as it is."""

    outcome: Interim
    """Verified: its `payment` says who pays how much to whom, its `findings` which rule asked, for the payer's bank."""
    since_ms: int
    until_ms: int
    """Without a decision the money is free again then. In milliseconds since 1970, like `since_ms`."""
    reference: str
    """What the payer's bank calls it; empty for none."""
    let_go_by: tuple[bytes, ...]
    """Accounts that have agreed already, where it takes two."""
    usual: Usual | None
    since_held: tuple[PayerActivity, ...] | None = None
    """The payer's later payments, by asset; None if the books service does not report them."""

    __repr__ = readable

    @property
    def digest(self) -> TxDigest:
        """What a decision names."""
        return self.outcome.reference.digest

    @property
    def payment(self) -> Payment | None:
        """Who pays how much to whom."""
        return self.outcome.payment

    def __str__(self) -> str:
        return str(self.outcome)
