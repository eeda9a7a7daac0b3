"""Totals the legs of a payment event by account, as statements and the ledger's invariants need.

`tallystick.network.proofs.payment_events` defines what an outcome does with each leg.
"""

from collections import Counter
from typing import NamedTuple

from tallystick.network.proofs.payment_events import PaymentKind, decode_payment_event
from tallystick.network.proofs.receipts import Cause, Outcome, Status
from tallystick.network.wire.transactions import Transaction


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


def derive_postings(transaction: Transaction, outcome: Outcome) -> list[Posting]:
    """Return what `outcome` did to each account: the payer's postings first, then the payees'."""
    event = decode_payment_event(transaction, outcome)
    is_interim = event.waiting_for is not None
    resolves_pending = outcome.cause != Cause.TRANSACTION
    has_effect = outcome.status == Status.SETTLED or is_interim or resolves_pending
    if not event.legs or not has_effect:
        return []
    payee_postings = [
        Posting(leg.payee, leg.asset, leg.moved_minor)
        for leg in event.legs
        if leg.payee is not None and leg.moved_minor
    ]
    if event.kind is PaymentKind.ISSUANCE:
        return payee_postings
    moved_amounts = Counter[str]()
    reserved_changes = Counter[str]()
    for leg in event.legs:
        moved_amounts[leg.asset] += leg.moved_minor
        reserved_changes[leg.asset] += leg.reserved_change_minor
    # A seizure or a redemption is outside the hourly totals, so it begins and ends at once.
    is_payment = event.kind is PaymentKind.PAYMENT
    payer_postings = [
        Posting(
            event.legs[0].payer,
            asset,
            in_minor=max(0, -moved_minor - reserved_changes[asset]),
            out_minor=max(0, moved_minor + reserved_changes[asset]),
            sent_minor=moved_minor if is_payment and not resolves_pending else 0,
            reserved_minor=reserved_changes[asset],
        )
        for asset, moved_minor in moved_amounts.items()
    ]
    began_count = int(is_interim or not is_payment)
    ended_count = int(resolves_pending or not is_payment)
    payer_postings[0] = payer_postings[0]._replace(began=began_count, ended=ended_count)
    return payer_postings + payee_postings
