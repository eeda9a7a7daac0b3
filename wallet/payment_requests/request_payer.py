"""Pays a request exactly once.

Every attempt to pay a request has an id that follows from the request, the payer and the attempt's number. So two tabs, three workers or a
process that was killed send the same ids, and the ledger takes each once. Only an attempt that was rejected leads to the next number.
Not here: whether an id was ever used (`used_ids`), the text of a request (`core.payment_request`), giving back (`payment_requests.refunds`).
"""

from collections.abc import Sequence
from contextlib import suppress
from decimal import Decimal
from secrets import token_hex
from typing import Final, Protocol

from msgspec import structs

from tallystick.network.wire.errors import Refused
from tallystick.network.wire.ids import AccountId, PaymentId
from tallystick.network.wire.reason_codes import RejectReason
from tallystick.network.wire.transactions import Transaction
from tallystick.wallet.argument_checks import id_from, refusing
from tallystick.wallet.core import hold_builder, tx_builder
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
from tallystick.wallet.core.payment_request import CLOCK_MS, ENDED, PaymentRequest, amount_to_pay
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
"""Of one payer at one request: each call looks at all rejected ones before it."""
LOOK_S: Final = 3.0
"""How long to ask about an attempt where the answer only saves a line in the history."""

TOOK_NO_ID: Final = frozenset(
    {RejectReason.UNKNOWN_ACCOUNT, RejectReason.WRONG_KEYS, RejectReason.ID_TAKEN}
)
"""Reasons of transactions that left their id to another one."""

NOBODY_KNOWS: Final = "Nothing was sent: nobody who answers can say whether this was paid before"
NOBODY_KNOWS_HINT: Final = (
    "Nodes have pruned blocks of that time: name books in network.json, or ask your bank."
)


class Settling(Protocol):
    """What is needed of a `Wallet` here."""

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
    def _time_ms(self) -> int: ...


async def pay_request(
    wallet: Settling,
    request: PaymentRequest | str,
    amount: str | Decimal | None,
    id_: PaymentId | str | None,
    timeout_s: float | None,
    may_wait: bool,
) -> Outcome:
    """See `Wallet.pay_request`."""
    asked = PaymentRequest.read(request) if isinstance(request, str) else request
    if (paid := await confirm_unless_paid(wallet, asked, id_, timeout_s)) is not None:
        return paid
    await wallet._know(asked.asset)
    with refusing():
        minor = amount_to_pay(asked, amount, wallet.terms.exponents)
        if id_ is not None and not asked.several:
            raise Refused(RejectReason.BAD_FIELD, "this request is paid once: it needs no id")
    drawn = token_hex(32) if asked.several and id_ is None else None
    named = id_from(drawn or id_) if asked.several else b""
    for number in range(ATTEMPTS_MAX):
        attempt = asked.attempt(wallet.account, number, named)
        try:
            outcome = await _attempt(wallet, asked, minor, attempt, timeout_s, may_wait, not drawn)
        except WalletError as error:
            if drawn and error.reference is not None:
                error.hint = f"This request is paid anew by each call: repeat this one only with id={drawn!r}."
                error.add_note(f"hint: {error.hint}")
            raise
        if not _ended_before(outcome):
            return outcome
    detail = f"{ATTEMPTS_MAX} attempts at this request were rejected: ask the payee for a new one"
    raise NotSent(RejectReason.BAD_FIELD, detail)


async def confirm_unless_paid(
    wallet: Settling, asked: PaymentRequest, id_: PaymentId | str | None, timeout_s: float | None
) -> Settled | None:
    """Return None if the request may be paid. If its badge does not count, return the payment that was made while it did, or else raise
    `NotSent`: a payer who heard only "ask for a new request" would pay twice."""
    try:
        await wallet.verify_request(asked, timeout_s=timeout_s)
    except NotSent as refusal:
        if refusal.reason is not RejectReason.BAD_SIGNATURE or (asked.several and id_ is None):
            raise
        named = id_from(id_) if asked.several else b""
        for number in range(ATTEMPTS_MAX):
            found = await done_under(
                wallet, asked.attempt(wallet.account, number, named), timeout_s
            )
            if found is None:
                break
            if isinstance(found, Settled):
                return found
        raise
    return None


async def _attempt(
    wallet: Settling,
    asked: PaymentRequest,
    minor: int,
    attempt: PaymentId,
    timeout_s: float | None,
    may_wait: bool,
    may_repeat: bool,
) -> Outcome:
    """Pay under this id, or find out what was done under it before. `may_repeat`: False for an id that was drawn for this call."""
    # The deadline counts from here: a process that sleeps before it signs is too late, and pays nothing.
    now_ms = wallet._time_ms()
    has_ended = now_ms >= asked.until_ms
    # No attempt is older than the request. While the ledger still reserves every id since then, it alone prevents a second payment, and
    # the lookup is optional. A payment that may wait has a later deadline than that reckoning allows for.
    if may_repeat and (
        has_ended or may_wait or not is_reserved(wallet, asked.made_s * 1_000, now_ms)
    ):
        found = await done_under(wallet, attempt, timeout_s)
        if found is not None:
            return found
    elif may_repeat and wallet.looks_before_repeating:
        look_s = LOOK_S if timeout_s is None else min(LOOK_S, timeout_s)
        with suppress(Unreachable, Archived):  # the ledger prevents a second payment anyway
            if (found := await done_under(wallet, attempt, look_s)) is not None:
                return found
    if has_ended:
        raise NotSent(RejectReason.SETTLE_BY_PASSED, ENDED)
    payment = _payment(wallet, asked, minor, attempt, now_ms, may_wait)
    outcome = await wallet.send_once(payment, timeout_s, "ordered" if may_wait else "final")
    if isinstance(outcome, Rejected) and outcome.reason is RejectReason.ID_TAKEN:
        first = await done_under(wallet, attempt, timeout_s)  # of another amount, or another kind
        if first is None:
            sentence = "This request was tried before, and nobody who answers shows how that ended."
            raise OutcomeUnknown(sentence, outcome.reference, hint="Make the same call again.")
        return first
    return outcome


def _payment(
    wallet: Settling, asked: PaymentRequest, minor: int, id_: PaymentId, now_ms: int, may_wait: bool
) -> Transaction:
    """Return the unsigned payment of a request. The ledger settles it no later than the request ends."""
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


async def done_under(
    wallet: Settling, id_: PaymentId, timeout_s: float | None
) -> FinalOutcome | None:
    """As `outcome_under`, but raises `OutcomeUnknown` while the payment is held."""
    found = await outcome_under(wallet, id_, timeout_s)
    if isinstance(found, Interim):
        raise Held(found, "An earlier payment waits")
    return found


async def outcome_under(
    wallet: Settling, id_: PaymentId, timeout_s: float | None
) -> ReceiptOutcome | None:
    """Return the outcome under one of the account's ids, marked as earlier; None if it is unused.

    Raises:
        Unreachable: Neither the nodes nor the books service can say whether the id was used.
    """
    found = await wallet.used_ids.outcome_ever(wallet.account, id_, timeout_s)
    if isinstance(found, Rejected) and found.reason in TOOK_NO_ID:
        return None  # anybody can have such bytes rejected: the id is still there
    if isinstance(found, NoOutcome):
        if found.ever:
            return None
        raise Unreachable(NOBODY_KNOWS, hint=NOBODY_KNOWS_HINT)
    return before(found)


def is_reserved(wallet: Settling, since_ms: int, now_ms: int) -> bool:
    """Whether the ledger still keeps every id that was used since then, for as long as a transaction of now may be ordered. The clock that
    named the moment may be ahead."""
    longest_ms = wallet.terms.max_validity_ms
    latest_ms = now_ms + min(tx_builder.VALID_FOR_MS, longest_ms)
    return latest_ms + min(CLOCK_MS, longest_ms // 10) < since_ms + 2 * longest_ms


def _ended_before(outcome: Outcome) -> bool:
    """Whether an earlier call ended there without paying."""
    return getattr(outcome, "rejected_before", False) or getattr(outcome, "expired_before", False)
