"""Determines how much of a payment the bank's ISO 20022 gateway has returned with a pacs.004.

A return counts against the payment's refundable amount. Its id is derived from the payment's UETR.
Before the gateway pays it, it reserves the amount with a marker transaction under the payment's
next refund id, so a concurrent refund cannot miss it. A gateway that pays from another account
records a claim there instead (`refund_claims`).
"""

import asyncio
import time
from collections.abc import Iterable
from contextlib import suppress
from itertools import count
from typing import Literal, NamedTuple, TypeAlias

from tallystick.network.proofs.outcome_checks import ID_NOT_CONSUMED_REASONS
from tallystick.network.proofs.payment_details import extract_payment
from tallystick.network.proofs.uetr_ids import derive_return_ids
from tallystick.network.wire.ids import AccountId, ParticipantId, PaymentId
from tallystick.network.wire.transactions.codec import decode
from tallystick.wallet.core.marker_transactions import (
    FORMER_ACCOUNT_PREFIX,
    derive_former_account_id,
    get_marker_note,
)
from tallystick.wallet.core.outcomes import (
    Expired,
    Interim,
    Outcome,
    ReceiptOutcome,
    Rejected,
    Settled,
)
from tallystick.wallet.core.refund_ids import derive_claim_id
from tallystick.wallet.errors import Archived, Denied, NotAccepted, NotFound, Unreachable
from tallystick.wallet.history.entries import Entry, parse_position
from tallystick.wallet.payment_requests.request_payer import PayingWallet
from tallystick.wallet.reads.bank_accounts import fetch_funded_accounts
from tallystick.wallet.submission.used_ids import NoOutcome, UsedBefore
from tallystick.wallet.submission.validator_lookups import needs_relay
from tallystick.wallet.verification.settlement_accounts import fetch_settlement_account

_Scope: TypeAlias = Literal["pooled", "reported", "all"]
"""The accounts to search: the root and settlement accounts, those in which the validators report a
return or a claim, or all. Only the last covers the newest claims, with many more requests.
"""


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
        Unreachable: Neither the nodes nor the books service can say whether a return exists.
        NotAccepted: With NOT_READY, if only the books service can say, and it is behind.
    """
    return_ids = derive_return_ids(payment.id)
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
            return await _fetch_returns_from_other_accounts(wallet, payment, min_height)
    return ReturnedAmount()


async def _fetch_returns_from_other_accounts(
    wallet: PayingWallet, payment: Entry, min_height: int
) -> ReturnedAmount:
    """Return how much of a payment a gateway that pays from another account has sent back."""
    proven_amount = await _fetch_proven_return(wallet, payment, min_height, "pooled")
    if proven_amount is not None and any(proven_amount):
        return proven_amount
    reported_amount, is_reported = ReturnedAmount(), False
    outage: Unreachable | NotAccepted | None = None
    if wallet.books.known:
        try:
            with suppress(Denied, NotFound):  # a token that may only submit, or an older release
                response = await wallet.books.fetch_returned_amount(
                    wallet.account, payment.payment_place, min_height
                )
                reported_amount = ReturnedAmount(
                    int(response.settled_minor), int(response.pending_minor)
                )
                is_reported = True
        except (Unreachable, NotAccepted) as error:
            outage = error
    # The last check before a refund has a `min_height`, and does not rely on the books.
    if proven_amount is not None and (min_height or not is_reported):
        scope: _Scope = "reported" if is_reported else "all"
        proven_amount = await _fetch_proven_return(wallet, payment, min_height, scope)
    if proven_amount is None and outage is not None:
        raise outage
    if proven_amount is None and min_height and not is_reported:
        raise Unreachable(
            "The refund was not sent, because no server says whether the payment was returned.",
            hint="List a books service in network.json, and use a token that may read the account.",
        )
    if proven_amount is None or sum(proven_amount) <= sum(reported_amount):
        return reported_amount
    return proven_amount


async def _fetch_proven_return(
    wallet: PayingWallet, payment: Entry, min_height: int, scope: _Scope
) -> ReturnedAmount | None:
    """Return how much of a payment the bank has sent back from the accounts in `scope`.
    Return None if the token may not look this up, or the validators cannot tell.
    """
    timeouts = wallet.endpoints.patience
    try:
        bank = ParticipantId((await wallet.reader.balance(wallet.account)).participant)
        deadline_s = time.monotonic() + timeouts.unreachable_s
        while min_height and await wallet.reader.height(timeouts.answer_s) < min_height:
            if time.monotonic() > deadline_s:
                raise Unreachable("The refund was not sent, because the validators are behind.")
            await asyncio.sleep(timeouts.pause_s)
        accounts = None
        if scope != "pooled":
            accounts = await fetch_funded_accounts(wallet.reader, wallet.terms.chain, bank)
        if accounts is None:
            if scope == "all":
                return None
            root = wallet.terms.root_account(bank)
            settlement = await fetch_settlement_account(
                wallet.endpoints, wallet.checker, bank, timeouts.unreachable_s
            )
            accounts = [root, settlement or root]
            for owner in set(accounts) if scope == "reported" else ():
                accounts += await _fetch_former_accounts(wallet, owner)
        first_id = derive_return_ids(payment.id)[0]
        ids = first_id, derive_claim_id(*parse_position(payment.place), first_id)
        amounts = [
            await _fetch_account_return(wallet, payment, account)
            for account in sorted(set(accounts) - {wallet.account})
            if scope != "reported"
            or await wallet.used_ids.find_reported_id(account, ids, timeouts.unreachable_s)
        ]
    except UsedBefore:
        raise
    except (Denied, Archived):
        return None
    return ReturnedAmount(*map(sum, zip(*amounts, strict=True)))


async def _fetch_former_accounts(wallet: PayingWallet, owner: AccountId) -> list[AccountId]:
    """Return the accounts from which the gateway paid before it moved to `owner`."""
    accounts = []
    for number in count():
        marker = await _fetch_outcome(wallet, owner, derive_former_account_id(owner, number))
        if not isinstance(marker, Rejected):
            break
        if (note := _get_marker_note(marker)).startswith(FORMER_ACCOUNT_PREFIX):
            accounts.append(AccountId(note.removeprefix(FORMER_ACCOUNT_PREFIX)))
    return accounts


async def _fetch_account_return(
    wallet: PayingWallet, payment: Entry, account: AccountId
) -> ReturnedAmount:
    """Return the amount of the return that an account has made or claimed."""
    for return_id in derive_return_ids(payment.id):
        try:
            outcome = await _fetch_outcome(wallet, account, return_id)
        except UsedBefore as error:
            if error.use is None or not error.use.has_failed:
                raise
            continue
        if isinstance(outcome, Settled | Interim):
            return _to_returned_amount(outcome, payment)
        if outcome is None:
            claim_id = derive_claim_id(*parse_position(payment.place), return_id)
            claim = await _fetch_outcome(wallet, account, claim_id)
            return ReturnedAmount(pending_minor=0 if claim is None else claim.amount_minor or 0)
    return ReturnedAmount()


async def _fetch_outcome(
    wallet: PayingWallet, account: AccountId, id_: PaymentId
) -> ReceiptOutcome | None:
    """Return the outcome of the transaction that has used an id, or None if none has yet.

    Raises:
        Archived: Too few validators have complete ids, or the receipt is unavailable.
    """
    outcome: Outcome | NoOutcome | None = None
    needs_id_history = needs_relay(wallet.endpoints, wallet.checker)
    try:
        with suppress(NotFound):  # This asks every listed node, so it finds the latest claims.
            outcome = await wallet.reader.resolve(account, id_, digest=None)
    except Archived:
        needs_id_history = True
    if needs_id_history and not isinstance(outcome, Settled | Interim | Rejected | Expired):
        outcome = await wallet.used_ids.outcome_ever(account, id_)
    if isinstance(outcome, NoOutcome) and not outcome.ever:
        raise Archived("The validators have pruned the blocks that could contain a return.")
    is_void = isinstance(outcome, Rejected) and outcome.reason in ID_NOT_CONSUMED_REASONS
    return (
        outcome
        if isinstance(outcome, Settled | Interim | Rejected | Expired) and not is_void
        else None
    )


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
