"""Determines how much of a payment the bank's ISO 20022 gateway has returned with a pacs.004.

A return counts against the payment's refundable amount. Its id is derived from the payment's UETR.
Before the gateway pays it, it reserves the amount with a marker transaction under the payment's
next refund id, so a concurrent refund cannot miss it. A gateway that pays from another account
records a claim there instead (`refund_claims`), and the validators search the bank's accounts.
"""

import asyncio
import os
import time
from collections.abc import Iterable
from contextlib import suppress
from typing import Final, NamedTuple

from msgspec.structs import replace

from tallystick.network.proofs.id_statements import NONCE_BYTES
from tallystick.network.proofs.payment_details import extract_payment
from tallystick.network.proofs.payment_events import signed_legs
from tallystick.network.proofs.return_statements import ReturnQuery, ReturnStatement
from tallystick.network.proofs.uetr_ids import derive_return_ids
from tallystick.network.wire.ids import AccountId, ParticipantId
from tallystick.network.wire.transactions import Leg
from tallystick.network.wire.transactions.codec import decode
from tallystick.wallet.core.marker_transactions import (
    get_marker_note,
)
from tallystick.wallet.core.outcomes import (
    Interim,
    Outcome,
    ReceiptOutcome,
    Rejected,
    Settled,
)
from tallystick.wallet.errors import (
    Archived,
    Denied,
    NotFound,
    Unreachable,
    WalletError,
)
from tallystick.wallet.history.entries import Entry, parse_position
from tallystick.wallet.payment_requests.request_payer import PayingWallet
from tallystick.wallet.submission.used_ids import NoOutcome
from tallystick.wallet.submission.validator_lookups import ReturnsLookup

_CAUSES: Final = {
    "blocks": "they are behind",
    "ids": "their id history does not reach back to the payment",
    "payment": "they do not confirm the payment's details",
    "amount": "they have pruned a return, and no books service reports its true amount",
}


class ReturnedAmount(NamedTuple):
    """How much of a payment the ISO 20022 gateway has sent back to the payer: the settled and the
    pending amount, in minor units.
    """

    settled_minor: int = 0
    pending_minor: int = 0
    """The amount that is reserved, held or queued, and may still settle."""


async def fetch_returned_amount(
    wallet: PayingWallet,
    payment: Entry,
    refund_outcomes: Iterable[ReceiptOutcome],
    timeout_s: float | None,
    min_height: int = 0,
) -> ReturnedAmount:
    """Return how much of an incoming payment the bank's ISO 20022 gateway has sent back to the
    payer, or is about to send back.

    Args:
        refund_outcomes: The outcomes under all used refund ids of the payment.
        min_height: The last block that the result must cover.

    Raises:
        Archived: The validators remember a return, but no server proves its amount.
        Unreachable: Too few validators can say whether a return exists.
    """
    if not (return_ids := derive_return_ids(payment.id)):
        return ReturnedAmount()
    markers = [outcome for outcome in refund_outcomes if isinstance(outcome, Rejected)]
    # A return that has missed its value date is sent again under the next id.
    for return_id in return_ids:
        own_outcome = await wallet.used_ids.outcome_ever(wallet.account, return_id, timeout_s)
        if isinstance(own_outcome, Settled | Interim):
            return _to_returned_amount(own_outcome, payment)
        if isinstance(own_outcome, NoOutcome):
            reserved_amounts = [
                marker.amount_minor or 0
                for marker in markers
                if _get_marker_note(marker) == return_id
            ]
            if reserved_amounts:
                return ReturnedAmount(pending_minor=max(reserved_amounts))
            break
    amount = await query_validators(wallet, payment, timeout_s, min_height)
    return (
        await _fetch_unconfirmed_amount(wallet, payment, min_height) if amount is None else amount
    )


def _build_query(wallet: PayingWallet, payment: Entry, min_height: int) -> ReturnQuery:
    receipt, sender = payment.receipt, AccountId(payment.counterparty or b"")
    leg = Leg(
        sender, wallet.account, payment.asset, wallet.terms.minor(payment.moved, payment.asset)
    )
    legs: tuple[Leg, ...] = (leg,)
    if receipt is not None:
        sender, legs = AccountId(receipt.outcome.account), signed_legs(decode(receipt.transaction))
        leg = {(part.creditor, part.asset): part for part in legs}[leg.creditor, leg.asset]
    height, index = parse_position(payment.place)
    min_height, nonce = max(min_height, wallet.checker.height), os.urandom(NONCE_BYTES)
    has_receipt = receipt is not None
    return ReturnQuery(sender, payment.id, height, index, legs, leg, has_receipt, min_height, nonce)


async def query_validators(
    wallet: PayingWallet, payment: Entry, timeout_s: float | None, min_height: int
) -> ReturnedAmount | None:
    """Have f+1 validators confirm a payment, and return how much of it was returned.

    Returns None if their ids are incomplete and none objects.
    Raises `Unreachable` if too few agree in time.
    """
    query, timeouts = _build_query(wallet, payment, min_height), wallet.endpoints.patience
    deadline_s = time.monotonic() + (timeouts.unreachable_s if timeout_s is None else timeout_s)
    pause_s = timeouts.pause_s
    while True:
        lookup = ReturnsLookup(wallet.endpoints, wallet.checker, query)
        await lookup.run()
        if statement := lookup.agreed:
            return ReturnedAmount(statement.settled_minor, statement.pending_minor)
        doubts = [item.missing for item in lookup.statements if item != ReturnStatement()]
        lacks_ids = set(doubts) == {"ids"} and len(doubts) > wallet.checker.members.faults
        if lacks_ids:
            return None
        missing = {statement.missing for statement in lookup.statements if statement.missing}
        if "amount" in missing and not query.amounts:
            with suppress(WalletError):
                amounts = await _fetch_reported_amount(wallet, payment, query.min_height)
                query = replace(query, amounts=tuple(min(amount, 2**63 - 1) for amount in amounts))
                continue
        if wallet.endpoints.closed or time.monotonic() + pause_s >= deadline_s:
            cause = "; ".join(_CAUSES[name] for name in sorted(missing)) or lookup.last_failure
            raise Unreachable(
                "No refund was sent, because too few validators say whether the payment was "
                f"returned ({cause or 'the others are unreachable'}).",
                hint="Repeat the call later. If it still fails, ask your bank.",
            )
        await asyncio.sleep(pause_s)
        pause_s = min(2 * pause_s, timeouts.pause_s_max)


async def _fetch_reported_amount(
    wallet: PayingWallet, payment: Entry, min_height: int
) -> ReturnedAmount:
    position = payment.payment_place
    response = await wallet.books.fetch_returned_amount(wallet.account, position, min_height)
    return ReturnedAmount(max(0, int(response.settled_minor)), max(0, int(response.pending_minor)))


async def _fetch_unconfirmed_amount(
    wallet: PayingWallet, payment: Entry, min_height: int
) -> ReturnedAmount:
    """Check the root account, and then trust the books, because the validators cannot search."""
    with suppress(Denied, Archived, NotFound):
        bank = ParticipantId((await wallet.reader.balance(wallet.account)).participant)
        for return_id in derive_return_ids(payment.id):
            outcome = await wallet.reader.resolve(wallet.terms.root_account(bank), return_id, None)
            if any(amount := _to_returned_amount(outcome, payment)):
                return amount
    return await _fetch_reported_amount(wallet, payment, min_height)


def _get_marker_note(outcome: Rejected) -> bytes:
    return get_marker_note(decode(outcome.receipt.transaction))


def _to_returned_amount(outcome: Outcome, payment: Entry) -> ReturnedAmount:
    if not isinstance(outcome, Settled | Interim):
        return ReturnedAmount()
    transfer = extract_payment(decode(outcome.receipt.transaction), {})
    if transfer is None or (transfer.payee, transfer.asset) != (
        payment.counterparty,
        payment.asset,
    ):
        return ReturnedAmount()
    if isinstance(outcome, Settled):
        return ReturnedAmount(settled_minor=transfer.amount_minor)
    return ReturnedAmount(pending_minor=transfer.amount_minor)
