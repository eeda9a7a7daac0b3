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

from tallystick.network.wire import bounds
from tallystick.network.wire.errors import Refused
from tallystick.network.wire.ids import AccountId, PaymentId
from tallystick.network.wire.reason_codes import RejectReason
from tallystick.network.wire.transactions import NO_ACCOUNT, Instruction, Transaction
from tallystick.network.wire.transactions.instructions import InstructionOption
from tallystick.wallet.argument_checks import id_from, refusing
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
    before,
)
from tallystick.wallet.core.payment_request import (
    CLOCK_MS,
    ENDED,
    PaymentRequest,
    amount_to_pay,
    legs_for,
)
from tallystick.wallet.errors import (
    Archived,
    NotSent,
    OutcomeUnknown,
    Unreachable,
    WalletError,
)
from tallystick.wallet.history.client import BooksClient
from tallystick.wallet.history.entries import Entry
from tallystick.wallet.reads.node_reader import Reader
from tallystick.wallet.submission.retry import Wait
from tallystick.wallet.submission.used_ids import NoOutcome, UsedIds
from tallystick.wallet.transport.endpoints import Endpoints
from tallystick.wallet.verification.response_checks import Checker

ATTEMPTS_MAX: Final = 1_000
"""Maximum attempts per payer and request. Each call looks up all earlier rejected attempts."""
LOOK_S: Final = 3.0
"""Timeout in seconds for the optional lookup, which only avoids an extra rejection in the
history.
"""

TOOK_NO_ID: Final = frozenset(
    {RejectReason.UNKNOWN_ACCOUNT, RejectReason.WRONG_KEYS, RejectReason.ID_TAKEN}
)
"""Rejection reasons that do not consume the transaction's id."""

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
    async def _waiting_instead(
        self, unknown: OutcomeUnknown, meant: Transaction | None
    ) -> Interim: ...
    async def _know(self, asset: str) -> None: ...
    async def _require_instructions(self, what: str) -> None: ...
    def _time_ms(self) -> int: ...


async def pay_request(
    wallet: PayingWallet,
    request: PaymentRequest | str,
    amount: str | Decimal | None,
    id_: PaymentId | str | None,
    timeout_s: float | None,
    may_wait: bool,
    review_until: datetime | timedelta | None = None,
    again: bool = False,
) -> Outcome:
    """Implement `Wallet.pay_request`."""
    asked = PaymentRequest.read(request) if isinstance(request, str) else request
    if asked.form > 1 or review_until is not None:
        await wallet._require_instructions("This payment")
    if (paid := await confirm_unless_paid(wallet, asked, id_, timeout_s)) is not None:
        return paid
    await wallet._know(asked.asset)
    with refusing():
        minor = amount_to_pay(asked, amount, wallet.terms.exponents)
        if id_ is not None and not asked.several:
            raise Refused(
                RejectReason.BAD_FIELD,
                "this payment request can be paid only once, so the wallet derives the "
                "payment id from it; do not pass an id",
            )
    drawn = token_hex(32) if asked.several and id_ is None else None
    named = id_from(drawn or id_) if asked.several else b""
    for number in range(ATTEMPTS_MAX):
        attempt = asked.attempt(wallet.account, number, named)
        try:
            outcome = await _attempt(
                wallet, asked, minor, attempt, timeout_s, may_wait, not drawn, review_until
            )
        except WalletError as error:
            if drawn and error.reference is not None:
                error.hint = (
                    f"Each call pays this request again. To retry this payment, pass id={drawn!r}."
                )
                error.add_note(f"hint: {error.hint}")
            raise
        if not ended_before(outcome):
            return outcome
        if not again and isinstance(outcome, Rejected) and outcome.reason in WITHDRAWN_REASONS:
            later = await _latest_attempt(wallet, asked, named, number + 1, timeout_s)
            return outcome if later is None else later
    detail = (
        f"{ATTEMPTS_MAX} attempts to pay this request were rejected; ask the payee for a new "
        "request"
    )
    raise NotSent(RejectReason.BAD_FIELD, detail)


async def confirm_unless_paid(
    wallet: PayingWallet,
    asked: PaymentRequest,
    id_: PaymentId | str | None,
    timeout_s: float | None,
) -> Settled | None:
    """Verify a payment request, and return None if it may be paid.

    If its payee credential is no longer valid, return the payment that settled while it was, or
    else raise `NotSent`. A payer who was only told to get a new request would pay twice.
    """
    try:
        await wallet.verify_request(asked, timeout_s=timeout_s)
    except NotSent as refusal:
        if refusal.reason is not RejectReason.BAD_SIGNATURE or (asked.several and id_ is None):
            raise
        named = id_from(id_) if asked.several else b""
        latest = await _latest_attempt(wallet, asked, named, 0, timeout_s)
        if isinstance(latest, Settled):
            return latest
        raise
    return None


async def _latest_attempt(
    wallet: PayingWallet, asked: PaymentRequest, named: bytes, first: int, timeout_s: float | None
) -> FinalOutcome | None:
    """Return the outcome of the payer's latest attempt with at least the number `first`, or None if
    there is no such attempt. Raise `Held` if it is not final.
    """
    latest = None
    wallet.used_ids.expire_cached_height()
    for number in range(first, ATTEMPTS_MAX):
        outcome = await done_under(wallet, asked.attempt(wallet.account, number, named), timeout_s)
        if outcome is None:
            break
        latest = outcome
        if isinstance(latest, Settled):
            break
    return latest


async def _attempt(
    wallet: PayingWallet,
    asked: PaymentRequest,
    minor: int,
    attempt: PaymentId,
    timeout_s: float | None,
    may_wait: bool,
    may_repeat: bool,
    review_until: datetime | timedelta | None,
) -> Outcome:
    """Make one attempt to pay a payment request. If the attempt's id was already used, return the
    earlier outcome instead.

    `may_repeat` is False if the id was generated for this call.
    """
    # The deadline starts now. If the process is suspended before it signs, the transaction expires
    # and pays nothing.
    now_ms = wallet._time_ms()
    has_ended = now_ms >= asked.until_ms
    is_instruction = asked.form > 1 or review_until is not None
    # No attempt is older than the request. While the ledger still reserves all ids used since then,
    # it prevents a second payment by itself and the lookup is optional. This does not hold for
    # a holdable `Payment`, whose deadline is later.
    is_holdable = may_wait and not is_instruction
    if may_repeat and (
        has_ended or is_holdable or not is_reserved(wallet, asked.made_s * 1_000, now_ms)
    ):
        found = await done_under(wallet, attempt, timeout_s)
        if found is not None:
            return found
    elif may_repeat and wallet.looks_before_repeating:
        look_s = LOOK_S if timeout_s is None else min(LOOK_S, timeout_s)
        with suppress(Unreachable, Archived):  # The ledger prevents a second payment anyway.
            if (found := await done_under(wallet, attempt, look_s)) is not None:
                return found
    if has_ended:
        raise NotSent(RejectReason.SETTLE_BY_PASSED, ENDED)
    payment = (
        _instruction(wallet, asked, minor, attempt, now_ms, may_wait, review_until)
        if is_instruction
        else _payment(wallet, asked, minor, attempt, now_ms, may_wait)
    )
    outcome = await wallet.send_once(payment, timeout_s, "ordered" if may_wait else "final")
    if isinstance(outcome, Rejected) and outcome.reason is RejectReason.ID_TAKEN:
        # The earlier attempt had a different amount or type.
        first = await done_under(wallet, attempt, timeout_s)
        if first is None:
            sentence = (
                "An earlier attempt to pay this request exists, but its outcome could not be "
                "retrieved."
            )
            raise OutcomeUnknown(
                sentence,
                outcome.reference,
                hint="Repeat the call to retrieve the outcome of the earlier attempt.",
            )
        return first
    return outcome


def _payment(
    wallet: PayingWallet,
    asked: PaymentRequest,
    minor: int,
    id_: PaymentId,
    now_ms: int,
    may_wait: bool,
) -> Transaction:
    """Build the unsigned payment for a request. It cannot settle after the request expires."""
    terms, amount = wallet.terms, wallet.terms.text(minor, asked.asset)
    if not may_wait:
        return tx_builder.transfer(
            terms,
            account=wallet.account,
            creditor=asked.payee,
            amount=amount,
            asset=asked.asset,
            id=id_,
            now_ms=now_ms,
            settle_by_ms=asked.until_ms,
            payload_root=asked.commitment,
        )
    longest = hold_builder.payment(
        terms,
        account=wallet.account,
        creditor=asked.payee,
        amount=amount,
        asset=asked.asset,
        id=id_,
        now_ms=now_ms,
        request=asked.commitment,
    )
    return structs.replace(longest, valid_until_ms=min(longest.valid_until_ms, asked.until_ms))


def _instruction(
    wallet: PayingWallet,
    asked: PaymentRequest,
    minor: int,
    id_: PaymentId,
    now_ms: int,
    may_wait: bool,
    review_until: datetime | timedelta | None,
) -> Instruction:
    """Build the unsigned authorization, split or long-held payment for a request.

    Only an authorization can settle after the request expires, and it must be ordered before then.
    """
    is_manual = asked.capture == "manual"
    settle_by_ms = min(asked.until_ms, now_ms + bounds.PENDING_MS_MAX)
    if is_manual:
        settle_by_ms = now_ms + asked.capture_within_s * 1_000
    elif review_until is not None:
        settle_by_ms = min(settle_by_ms, instruction_builder.deadline_ms(review_until, now_ms))
    longest_ms = min(tx_builder.VALID_FOR_MS, wallet.terms.max_validity_ms)
    return instruction_builder.instruction(
        wallet.terms,
        legs_for(asked, wallet.account, minor),
        account=wallet.account,
        id=id_,
        now_ms=now_ms,
        valid_for_ms=min(longest_ms, asked.until_ms - now_ms) if is_manual else None,
        settle_by_ms=settle_by_ms,
        request=asked.commitment,
        capturer=asked.payee if is_manual else NO_ACCOUNT,
        options=InstructionOption.MAY_HOLD if may_wait and not is_manual else 0,
    )


async def done_under(
    wallet: PayingWallet, id_: PaymentId, timeout_s: float | None
) -> FinalOutcome | None:
    """Return the final outcome of an earlier payment with this id, or None if the id is unused.
    Raise `Held` if that payment is still held for manual review.
    """
    found = await outcome_under(wallet, id_, timeout_s)
    if isinstance(found, Interim):
        raise Held(found, "An earlier payment for this payment request is not final")
    return found


async def outcome_under(
    wallet: PayingWallet, id_: PaymentId, timeout_s: float | None
) -> ReceiptOutcome | None:
    """Return the outcome of the account's earlier payment with this id, or None if the id is
    unused. The outcome is flagged as the result of an earlier call.

    Raises:
        Unreachable: Neither the nodes nor the books service can say whether the id was used.
    """
    found = await wallet.used_ids.outcome_ever(wallet.account, id_, timeout_s)
    if isinstance(found, Rejected) and found.reason in TOOK_NO_ID:
        return None  # Anyone can cause such a rejection, and it leaves the id unused.
    if isinstance(found, NoOutcome):
        if found.ever:
            return None
        raise Unreachable(HISTORY_UNAVAILABLE, hint=HISTORY_UNAVAILABLE_HINT)
    return before(found)


def is_reserved(wallet: PayingWallet, since_ms: int, now_ms: int) -> bool:
    """Return whether the ledger's own duplicate check is enough to prevent paying twice.

    The ledger remembers a used id only for a limited time. The result is True if every id used
    since `since_ms` is remembered for as long as a transaction signed now can be ordered.

    The check allows for `since_ms` coming from a clock that runs ahead.
    """
    longest_ms = wallet.terms.max_validity_ms
    latest_ms = now_ms + min(tx_builder.VALID_FOR_MS, longest_ms)
    return latest_ms + min(CLOCK_MS, longest_ms // 10) < since_ms + 2 * longest_ms


def ended_before(outcome: Outcome) -> bool:
    """Return whether the outcome is a rejection or expiry from an earlier call."""
    return getattr(outcome, "rejected_before", False) or getattr(outcome, "expired_before", False)
