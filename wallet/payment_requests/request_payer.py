"""Pays a payment request exactly once.

Each attempt's id is derived from the request, the payer and the attempt number. Concurrent or
restarted processes therefore send the same ids, and the ledger accepts each id only once. The
number advances only after an attempt has ended without paying. After a void or a cancellation it
advances only on request, so that a late retry cannot reserve the funds again.

`UsedIds` looks up whether an id was used, and `core.payment_request` defines the request format.
"""

from collections.abc import Sequence
from contextlib import suppress
from datetime import datetime, timedelta
from decimal import Decimal
from secrets import token_hex
from typing import Final, Protocol

from msgspec import structs

from tallystick.common.bounded_cache import BoundedCache
from tallystick.network.proofs.outcome_checks import ID_NOT_CONSUMED_REASONS
from tallystick.network.wire import bounds
from tallystick.network.wire.errors import bad_field_error
from tallystick.network.wire.ids import AccountId, PaymentId
from tallystick.network.wire.reason_codes import RejectReason
from tallystick.network.wire.transactions import NO_ACCOUNT, Instruction, Transaction
from tallystick.network.wire.transactions.instructions import InstructionOption
from tallystick.wallet.argument_checks import convert_refusals, parse_or_generate_id
from tallystick.wallet.core import hold_builder, instruction_builder, tx_builder
from tallystick.wallet.core.advice import WITHDRAWN_REASONS
from tallystick.wallet.core.held_error import Held
from tallystick.wallet.core.outcomes import (
    FinalOutcome,
    Interim,
    Outcome,
    ReceiptOutcome,
    Rejected,
    Settled,
    mark_as_earlier_attempt,
)
from tallystick.wallet.core.payment_request import (
    CLOCK_SKEW_MS,
    EXPIRED_MESSAGE,
    PaymentRequest,
    amount_to_pay,
    build_request_legs,
)
from tallystick.wallet.errors import Archived, NotSent, OutcomeUnknown, Unreachable, WalletError
from tallystick.wallet.history.client import BooksClient
from tallystick.wallet.history.entries import Entry
from tallystick.wallet.reads.node_reader import Reader
from tallystick.wallet.submission.attached_credential import attach_payee_credential
from tallystick.wallet.submission.retry import Wait
from tallystick.wallet.submission.used_ids import NoOutcome, UsedIds
from tallystick.wallet.transport.endpoints import Endpoints
from tallystick.wallet.verification.response_checks import Checker

ATTEMPTS_MAX: Final = 1_000
"""Maximum attempts per payer and request. Each call looks up all earlier rejected attempts."""
LOOKUP_TIMEOUT_S: Final = 3.0
"""Timeout in seconds for the optional lookup, which only avoids an extra rejection in the
history.
"""


HISTORY_UNAVAILABLE: Final = (
    "Nothing was sent: no reachable server can tell whether this was already paid"
)
HISTORY_UNAVAILABLE_HINT: Final = (
    "The nodes have pruned the blocks from that period. Add a books service to network.json, "
    "or contact your bank."
)


class PayingWallet(Protocol):
    """The part of the `Wallet` interface that paying and refunding requests requires."""

    terms: tx_builder.Terms
    reader: Reader
    used_ids: UsedIds
    books: BooksClient
    endpoints: Endpoints
    checker: Checker
    looks_before_repeating: bool
    _recent_requests: BoundedCache[bytes, PaymentRequest]

    @property
    def account(self) -> AccountId: ...
    async def verify_request(
        self, request: PaymentRequest | str, *, timeout_s: float | None
    ) -> PaymentRequest: ...
    async def send_once(
        self, transaction: Transaction, timeout_s: float | None = None, wait: Wait = "final"
    ) -> Outcome: ...
    async def history(
        self, *, after: str, newest_first: bool, limit: int, receipts: bool
    ) -> Sequence[Entry]: ...
    async def _recover_held_outcome(
        self, error: OutcomeUnknown, intended_transaction: Transaction | None
    ) -> Interim: ...
    async def _ensure_asset_known(self, asset: str) -> None: ...
    def _reference_time_ms(self) -> int: ...


async def pay_request(
    wallet: PayingWallet,
    request: PaymentRequest | str,
    amount: str | Decimal | None,
    id_: PaymentId | str | None,
    timeout_s: float | None,
    allow_hold: bool,
    review_until: datetime | timedelta | None = None,
    again: bool = False,
) -> Outcome:
    """Implement `Wallet.pay_request`."""
    payment_request = PaymentRequest.read(request) if isinstance(request, str) else request
    earlier_outcome = await verify_unless_paid(wallet, payment_request, id_, timeout_s)
    if earlier_outcome is not None:
        return earlier_outcome
    await wallet._ensure_asset_known(payment_request.asset)
    with convert_refusals():
        amount_minor = amount_to_pay(payment_request, amount, wallet.terms.exponents)
        if id_ is not None and not payment_request.several:
            raise bad_field_error(
                "this payment request can be paid only once, so the wallet derives the "
                "payment id from it; do not pass an id. To retry after a rejection, pass "
                "`again=True` or `--again`"
            )
    random_id = token_hex(32) if payment_request.several and id_ is None else None
    idempotency_key = parse_or_generate_id(random_id or id_) if payment_request.several else b""
    for attempt_number in range(ATTEMPTS_MAX):
        attempt_id = payment_request.attempt(wallet.account, attempt_number, idempotency_key)
        try:
            outcome = await _attempt_payment(
                wallet,
                payment_request,
                amount_minor,
                attempt_id,
                timeout_s,
                allow_hold,
                may_repeat=not random_id,
                review_until=review_until,
            )
        except WalletError as error:
            if random_id and error.reference is not None:
                error.hint = (
                    "Each call pays this request again. "
                    f"To retry this payment, pass id={random_id!r}."
                )
                error.add_note(f"hint: {error.hint}")
            raise
        if not has_failed_earlier(outcome):
            return outcome
        if not again and isinstance(outcome, Rejected) and outcome.reason in WITHDRAWN_REASONS:
            later_outcome = await _fetch_latest_attempt(
                wallet, payment_request, idempotency_key, attempt_number + 1, timeout_s
            )
            return outcome if later_outcome is None else later_outcome
    detail = (
        f"{ATTEMPTS_MAX} attempts to pay this request were rejected; ask the payee for a new "
        "request"
    )
    raise NotSent(RejectReason.BAD_FIELD, detail)


async def verify_unless_paid(
    wallet: PayingWallet,
    request: PaymentRequest,
    id_: PaymentId | str | None,
    timeout_s: float | None,
) -> Settled | None:
    """Verify a payment request, and return None if it may be paid.

    If its payee credential is no longer valid, return the payment that settled while it was, or
    else raise `NotSent`. A payer who was only told to get a new request would pay twice.
    """
    try:
        await wallet.verify_request(request, timeout_s=timeout_s)
    except NotSent as error:
        if error.reason is not RejectReason.BAD_SIGNATURE or (request.several and id_ is None):
            raise
        idempotency_key = parse_or_generate_id(id_) if request.several else b""
        latest_outcome = await _fetch_latest_attempt(
            wallet, request, idempotency_key, first_number=0, timeout_s=timeout_s
        )
        if isinstance(latest_outcome, Settled):
            return latest_outcome
        raise
    return None


async def _fetch_latest_attempt(
    wallet: PayingWallet,
    request: PaymentRequest,
    idempotency_key: bytes,
    first_number: int,
    timeout_s: float | None,
) -> FinalOutcome | None:
    """Return the outcome of the payer's latest attempt with at least the number `first_number`, or
    None if there is no such attempt. Raise `Held` if it is not final.
    """
    latest_outcome = None
    wallet.used_ids.expire_cached_height()
    for number in range(first_number, ATTEMPTS_MAX):
        attempt_id = request.attempt(wallet.account, number, idempotency_key)
        outcome = await fetch_final_outcome_by_id(wallet, attempt_id, timeout_s)
        if outcome is None:
            break
        latest_outcome = outcome
        if isinstance(latest_outcome, Settled):
            break
    return latest_outcome


async def _attempt_payment(
    wallet: PayingWallet,
    request: PaymentRequest,
    amount_minor: int,
    attempt_id: PaymentId,
    timeout_s: float | None,
    allow_hold: bool,
    may_repeat: bool,
    review_until: datetime | timedelta | None,
) -> Outcome:
    """Make one attempt to pay a payment request. If the attempt's id was already used, return the
    earlier outcome instead.

    `may_repeat` is False if the id was generated for this call.
    """
    # The deadline starts now. If the process is suspended before it signs, the transaction expires
    # and pays nothing.
    now_ms = wallet._reference_time_ms()
    has_expired = now_ms >= request.until_ms
    is_instruction = request.form > 1 or review_until is not None
    # No attempt is older than the request. While the ledger still reserves all ids used since then,
    # it prevents a second payment by itself and the lookup is optional. This does not hold for
    # a holdable `Payment`, whose deadline is later.
    is_holdable = allow_hold and not is_instruction
    created_ms = request.made_s * 1_000
    is_lookup_required = may_repeat and (
        has_expired or is_holdable or not is_id_still_reserved(wallet, created_ms, now_ms)
    )
    if is_lookup_required:
        earlier_outcome = await fetch_final_outcome_by_id(wallet, attempt_id, timeout_s)
        if earlier_outcome is not None:
            return earlier_outcome
    elif may_repeat and wallet.looks_before_repeating:
        lookup_timeout_s = (
            LOOKUP_TIMEOUT_S if timeout_s is None else min(LOOKUP_TIMEOUT_S, timeout_s)
        )
        with suppress(Unreachable, Archived):  # The ledger prevents a second payment anyway.
            earlier_outcome = await fetch_final_outcome_by_id(wallet, attempt_id, lookup_timeout_s)
            if earlier_outcome is not None:
                return earlier_outcome
    if has_expired:
        raise NotSent(RejectReason.SETTLE_BY_PASSED, EXPIRED_MESSAGE)
    payment: Transaction
    if is_instruction:
        payment = _build_instruction(
            wallet, request, amount_minor, attempt_id, now_ms, allow_hold, review_until
        )
    else:
        payment = _build_payment(wallet, request, amount_minor, attempt_id, now_ms, allow_hold)
    wallet._recent_requests.put(attempt_id, request)
    with attach_payee_credential(request.badge):
        outcome = await wallet.send_once(payment, timeout_s, "ordered" if allow_hold else "final")
    if isinstance(outcome, Rejected) and outcome.reason is RejectReason.ID_TAKEN:
        # The earlier attempt had a different amount or type.
        first_outcome = await fetch_final_outcome_by_id(wallet, attempt_id, timeout_s)
        if first_outcome is None:
            message = (
                "An earlier attempt to pay this request exists, but its outcome could not be "
                "retrieved."
            )
            raise OutcomeUnknown(
                message,
                outcome.reference,
                hint="Repeat the call to retrieve the outcome of the earlier attempt.",
            )
        return first_outcome
    return outcome


def _build_payment(
    wallet: PayingWallet,
    request: PaymentRequest,
    amount_minor: int,
    id_: PaymentId,
    now_ms: int,
    allow_hold: bool,
) -> Transaction:
    """Build the unsigned payment for a request. It cannot settle after the request expires."""
    terms = wallet.terms
    amount = wallet.terms.text(amount_minor, request.asset)
    if not allow_hold:
        return tx_builder.transfer(
            terms,
            account=wallet.account,
            creditor=request.payee,
            amount=amount,
            asset=request.asset,
            id=id_,
            now_ms=now_ms,
            settle_by_ms=request.until_ms,
            payload_root=request.commitment,
        )
    payment = hold_builder.build_payment(
        terms,
        account=wallet.account,
        creditor=request.payee,
        amount=amount,
        asset=request.asset,
        id=id_,
        now_ms=now_ms,
        request=request.commitment,
    )
    return structs.replace(payment, valid_until_ms=min(payment.valid_until_ms, request.until_ms))


def _build_instruction(
    wallet: PayingWallet,
    request: PaymentRequest,
    amount_minor: int,
    id_: PaymentId,
    now_ms: int,
    allow_hold: bool,
    review_until: datetime | timedelta | None,
) -> Instruction:
    """Build the unsigned authorization, split or long-held payment for a request.

    Only an authorization can settle after the request expires, and it must be ordered before then.
    """
    is_manual = request.capture == "manual"
    settle_by_ms = min(request.until_ms, now_ms + bounds.PENDING_MS_MAX)
    if is_manual:
        settle_by_ms = now_ms + request.capture_within_s * 1_000
    elif review_until is not None:
        settle_by_ms = min(settle_by_ms, instruction_builder.to_deadline_ms(review_until, now_ms))
    max_validity_ms = tx_builder.compute_default_validity_ms(wallet.terms)
    return instruction_builder.build_instruction(
        wallet.terms,
        build_request_legs(request, wallet.account, amount_minor),
        account=wallet.account,
        id=id_,
        now_ms=now_ms,
        valid_for_ms=min(max_validity_ms, request.until_ms - now_ms) if is_manual else None,
        settle_by_ms=settle_by_ms,
        request=request.commitment,
        capturer=request.payee if is_manual else NO_ACCOUNT,
        options=InstructionOption.MAY_HOLD if allow_hold and not is_manual else 0,
    )


async def fetch_final_outcome_by_id(
    wallet: PayingWallet, id_: PaymentId, timeout_s: float | None
) -> FinalOutcome | None:
    """Return the final outcome of an earlier payment with this id, or None if the id is unused.
    Raise `Held` if that payment is still held for manual review.
    """
    outcome = await fetch_outcome_by_id(wallet, id_, timeout_s)
    if isinstance(outcome, Interim):
        raise Held(outcome, "An earlier payment for this payment request is not final")
    return outcome


async def fetch_outcome_by_id(
    wallet: PayingWallet, id_: PaymentId, timeout_s: float | None
) -> ReceiptOutcome | None:
    """Return the outcome of the account's earlier payment with this id, or None if the id is
    unused. The outcome is flagged as the result of an earlier call.

    Raises:
        Unreachable: Neither the nodes nor the books service can say whether the id was used.
    """
    outcome = await wallet.used_ids.outcome_ever(wallet.account, id_, timeout_s)
    if isinstance(outcome, Rejected) and outcome.reason in ID_NOT_CONSUMED_REASONS:
        return None  # Anyone can cause such a rejection, and it leaves the id unused.
    if isinstance(outcome, NoOutcome):
        if outcome.ever:
            return None
        raise Unreachable(HISTORY_UNAVAILABLE, hint=HISTORY_UNAVAILABLE_HINT)
    return mark_as_earlier_attempt(outcome)


def is_id_still_reserved(wallet: PayingWallet, since_ms: int, now_ms: int) -> bool:
    """Return whether the ledger's own duplicate check is enough to prevent paying twice.

    The ledger remembers a used id only for a limited time. The result is True if every id used
    since `since_ms` is remembered for as long as a transaction signed now can be ordered.

    The check allows for `since_ms` coming from a clock that runs ahead.
    """
    max_validity_ms = wallet.terms.max_validity_ms
    deadline_ms = now_ms + min(tx_builder.VALID_FOR_MS, max_validity_ms)
    return deadline_ms + min(CLOCK_SKEW_MS, max_validity_ms // 10) < since_ms + 2 * max_validity_ms


def has_failed_earlier(outcome: Outcome) -> bool:
    """Return whether the outcome is a rejection or expiry from an earlier call."""
    return getattr(outcome, "rejected_before", False) or getattr(outcome, "expired_before", False)
