"""Derives from a transaction and one of its outcomes what that outcome did to each account.

This is the one definition that statements, verifiers and the books service share.

- A payment that settles immediately debits the payer and credits the payee.
- A held or reserved payment debits the payer when it becomes pending. Its final outcome credits
  the payees with what moved, and the payer with the rest.
- A queued payment moves nothing until it settles.
- Each side of a deal posts only the legs that it pays.
"""

from typing import Final, NamedTuple

from tallystick.network.proofs.receipts import INTERIM, Cause, Outcome, Outcome2, Status
from tallystick.network.wire.reason_codes import RejectReason
from tallystick.network.wire.transactions import (
    Instruction,
    Issue,
    Leg,
    Payment,
    Redeem,
    Seize,
    Transaction,
    Transfer,
)

_QUEUE_CAUSES: Final = (Cause.FUNDED, Cause.DAY_CLOSED)
_QUEUE_REASONS: Final = (RejectReason.REVOKED.number, RejectReason.NOT_FUNDED.number)


class Posting(NamedTuple):
    """The effect of one outcome on one account's available balance of one asset."""

    account: bytes
    asset: str
    in_minor: int = 0
    out_minor: int = 0
    sent_minor: int = 0
    """The part of `out_minor` that counts towards the hourly totals in the account's record."""
    reserved_minor: int = 0
    """The change in the account's reserved funds."""
    began: int = 0
    """The increase of the account's `began` counter. At most one posting per outcome has it."""
    ended: int = 0
    """The same for its `ended` counter."""


def own_legs(transaction: Transaction) -> tuple[Leg, ...]:
    """Return the legs that a transaction pays from an account, if it is a payment or a seizure."""
    if isinstance(transaction, Instruction):
        return transaction.own_legs
    if isinstance(transaction, Transfer | Payment | Seize):
        debtor = transaction.holder if isinstance(transaction, Seize) else transaction.account
        return (Leg(debtor, transaction.creditor, transaction.asset, transaction.amount_minor),)
    return ()


def was_queued(transaction: Transaction, outcome: Outcome) -> bool:
    """Return whether an outcome puts a payment into its bank's queue or takes it out."""
    if not isinstance(transaction, Instruction) or transaction.counterparty is not None:
        return False
    queue_end = outcome.cause in _QUEUE_CAUSES or outcome.reason in _QUEUE_REASONS
    return outcome.status == Status.QUEUED or queue_end


def postings_of(transaction: Transaction, outcome: Outcome) -> list[Posting]:
    """Return what `outcome` did to each account: the payer's postings first, then the payees'."""
    settled = outcome.status == Status.SETTLED
    if isinstance(transaction, Issue):
        credit = Posting(transaction.creditor, transaction.asset, transaction.amount_minor)
        return [credit] if settled else []
    if isinstance(transaction, Redeem):
        debit = Posting(transaction.account, transaction.asset, 0, transaction.amount_minor)
        return [debit._replace(began=1, ended=1)] if settled else []
    legs = own_legs(transaction)
    interim, later = outcome.status in INTERIM, outcome.cause != Cause.TRANSACTION
    if not legs or not (settled or interim or later):
        return []
    moved = [leg.amount_minor * settled for leg in legs]
    if settled and outcome.cause == Cause.POSTED and isinstance(outcome, Outcome2):
        moved = list(outcome.moved_minor)
    totals: dict[str, tuple[int, int]] = {}
    for leg, moved_minor in zip(legs, moved, strict=True):
        signed, paid = totals.get(leg.asset, (0, 0))
        totals[leg.asset] = signed + leg.amount_minor, paid + moved_minor
    seized, queued = isinstance(transaction, Seize), was_queued(transaction, outcome)
    postings = []
    for asset, (signed, paid) in totals.items():
        debit = Posting(legs[0].debtor, asset, out_minor=paid)
        if interim and not queued:
            debit = debit._replace(out_minor=signed, reserved_minor=signed)
        elif later and not queued:
            debit = debit._replace(in_minor=signed - paid, out_minor=0, reserved_minor=-signed)
        elif not (later or seized):
            debit = debit._replace(sent_minor=paid)
        postings.append(debit)
    postings[0] = postings[0]._replace(began=int(interim or seized), ended=int(later or seized))
    paid_legs = zip(legs, moved, strict=True)
    return postings + [Posting(leg.creditor, leg.asset, paid) for leg, paid in paid_legs if paid]
