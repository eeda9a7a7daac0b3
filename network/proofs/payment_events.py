"""Decodes a transaction and one of its outcomes into legs and their effects.

This is the only module that knows which transaction types move money, and between which accounts.
Statements, exports, the books service and the SDK all read its result.

- A payment that settles immediately moves the signed amount of each leg.
- A held payment, an authorization or a side of a deal reserves the signed amounts when it becomes
  pending. Its final outcome releases them, and moves what settled.
- A queued payment reserves nothing, and moves nothing until it settles.
- An outcome covers only the legs that its sender pays. The other side of a deal has its own.

The caller verifies the outcome first (`tallystick.network.proofs.verifier`).
"""

from enum import Enum, auto
from typing import Final, TypeAlias

from msgspec import Struct

from tallystick.network.proofs.pending_records import PendingState
from tallystick.network.proofs.receipts import INTERIM_STATUSES, Cause, Outcome, Outcome2, Status
from tallystick.network.wire.ids import AccountId
from tallystick.network.wire.reason_codes import RejectReason
from tallystick.network.wire.transactions import (
    Instruction,
    Issue,
    Leg,
    MovesMoney,
    Payment,
    Redeem,
    Seize,
    Transaction,
    Transfer,
)

_HasOneLeg: TypeAlias = MovesMoney | Seize


class PaymentKind(Enum):
    """How a transaction moves money."""

    PAYMENT = auto()
    """A `Transfer`, `Payment` or `Instruction`: the sender pays from its own balance."""
    ISSUANCE = auto()
    """The sender creates the money, so no account is debited."""
    REDEMPTION = auto()
    """The sender destroys the money, so no account is credited."""
    SEIZURE = auto()
    """The payer is the account's holder, and not the sender."""


class LegEffect(Struct, frozen=True, gc=False):
    """One leg that a transaction pays, and what one outcome did with it."""

    number: int
    """The index among all legs of the transaction, including those of a deal's counterparty."""
    payer: AccountId
    """The debited account, or the issuer of an issuance."""
    payee: AccountId | None
    """None for a redemption."""
    asset: str
    signed_minor: int
    moved_minor: int = 0
    """The amount that settled. A partial capture moves less than was signed."""
    reserved_change_minor: int = 0
    """The change in the payer's reserved funds."""

    @property
    def amount_minor(self) -> int:
        """The amount to report: what moved if the leg settled, and otherwise what was signed."""
        return self.moved_minor or self.signed_minor

    @property
    def debit_minor(self) -> int:
        """The decrease of the payer's available balance, which is negative if funds return to it.

        It does not apply to an issuance.
        """
        return self.moved_minor + self.reserved_change_minor


class PaymentEvent(Struct, frozen=True, gc=False):
    """What one outcome did with the money of its transaction."""

    kind: PaymentKind | None
    """None if the transaction moves no money. It then has no legs."""
    legs: tuple[LegEffect, ...]
    waiting_for: PendingState | None
    """What the payment waits for after this outcome, or None if the outcome is final."""
    was_queued: bool
    """Whether the outcome puts the payment into its bank's queue or takes it out."""


_KINDS: Final[dict[type[Transaction], PaymentKind]] = {
    Transfer: PaymentKind.PAYMENT,
    Payment: PaymentKind.PAYMENT,
    Instruction: PaymentKind.PAYMENT,
    Issue: PaymentKind.ISSUANCE,
    Redeem: PaymentKind.REDEMPTION,
    Seize: PaymentKind.SEIZURE,
}
_RESERVED_STATES: Final = {
    RejectReason.AWAITING_CAPTURE.number: PendingState.CAPTURE,
    RejectReason.AWAITING_COUNTERPARTY.number: PendingState.COUNTERPARTY,
}
_QUEUE_CAUSES: Final = (Cause.FUNDED, Cause.DAY_CLOSED)
_QUEUE_REASONS: Final = (RejectReason.REVOKED.number, RejectReason.NOT_FUNDED.number)
_FULL_AMOUNT_CAUSES: Final = frozenset(Cause) - {Cause.POSTED}
"""The causes that always settle the signed amount. A later release's cause may settle a part."""


def decode_payment_event(transaction: Transaction, outcome: Outcome) -> PaymentEvent:
    """Return the legs that `outcome` covers, and what it did with each of them."""
    waiting_for = _pending_state(outcome)
    was_queued = _is_queue_outcome(transaction, outcome)
    reserve_sign = 0
    if not was_queued and waiting_for is not None:
        reserve_sign = 1  # the outcome reserves funds
    elif not was_queued and outcome.cause != Cause.TRANSACTION:
        reserve_sign = -1  # the outcome ends an earlier reservation
    legs = tuple(
        LegEffect(
            leg.number,
            leg.payer,
            leg.payee,
            leg.asset,
            leg.signed_minor,
            moved_minor=_moved_amount(leg, outcome),
            reserved_change_minor=reserve_sign * leg.signed_minor,
        )
        for leg in decode_legs(transaction)
    )
    return PaymentEvent(_KINDS.get(type(transaction)), legs, waiting_for, was_queued)


def decode_legs(transaction: Transaction) -> tuple[LegEffect, ...]:
    """Return the legs that a transaction's outcomes cover, without any effect."""
    if isinstance(transaction, Redeem):
        return (
            LegEffect(0, transaction.account, None, transaction.asset, transaction.amount_minor),
        )
    if not (legs := signed_legs(transaction)):
        return ()
    counterparty = transaction.counterparty
    return tuple(
        LegEffect(number, leg.debtor, leg.creditor, leg.asset, leg.amount_minor)
        for number, leg in enumerate(legs)
        if leg.debtor != counterparty
    )


def signed_legs(transaction: Transaction) -> tuple[Leg, ...]:
    """Return every signed leg that pays an account, including those of a deal's counterparty."""
    if isinstance(transaction, _HasOneLeg):
        debtor = transaction.holder if isinstance(transaction, Seize) else transaction.account
        return (Leg(debtor, transaction.creditor, transaction.asset, transaction.amount_minor),)
    return transaction.legs if isinstance(transaction, Instruction) else ()


def own_legs(transaction: Transaction) -> tuple[Leg, ...]:
    """Return the signed legs that pay an account, without those of a deal's counterparty."""
    if isinstance(transaction, Instruction):
        return transaction.own_legs
    return signed_legs(transaction)


def _pending_state(outcome: Outcome) -> PendingState | None:
    if outcome.status not in INTERIM_STATUSES:
        return None
    if outcome.status == Status.QUEUED:
        return PendingState.QUEUED
    return _RESERVED_STATES.get(outcome.reason, PendingState.REVIEW)


def _is_queue_outcome(transaction: Transaction, outcome: Outcome) -> bool:
    # A deal also settles with the cause FUNDED, but it is never queued.
    if not isinstance(transaction, Instruction) or transaction.counterparty is not None:
        return False
    leaves_queue = outcome.cause in _QUEUE_CAUSES or outcome.reason in _QUEUE_REASONS
    return outcome.status == Status.QUEUED or leaves_queue


def _moved_amount(leg: LegEffect, outcome: Outcome) -> int:
    if outcome.status != Status.SETTLED:
        return 0
    recorded_minor = outcome.moved_minor if isinstance(outcome, Outcome2) else ()
    if recorded_minor and outcome.cause not in _FULL_AMOUNT_CAUSES:
        return recorded_minor[leg.number]
    return leg.signed_minor
