"""Refunds a payment idempotently, and never by more than its amount.

A payment's refunds form a numbered sequence, and each refund's id is derived from the payment and
that number. A wallet adds up all earlier refunds before it uses the next id, and the ledger accepts
each id only once. `core.refund_ids` derives the ids and names, and `UsedIds` looks up whether an id
was used.

A refund returns one leg of a payment. The ledger identifies that leg by the payment's position, the
refunding account and the asset, because an account receives each asset at most once per payment.
"""

import re
from decimal import Decimal
from typing import Any, Final

from tallystick.network.proofs.payment_details import kind_of
from tallystick.network.proofs.payment_refs import named_by, refund_name
from tallystick.network.wire.errors import Refused
from tallystick.network.wire.ids import AccountId, PaymentId
from tallystick.network.wire.reason_codes import RejectReason
from tallystick.network.wire.transactions import Transaction
from tallystick.network.wire.transactions.codec import decode, later_kind
from tallystick.wallet.argument_checks import refusing
from tallystick.wallet.core import hold_builder, tx_builder
from tallystick.wallet.core.held_error import Held
from tallystick.wallet.core.outcomes import Interim, Outcome, ReceiptOutcome, Rejected, Settled
from tallystick.wallet.core.payment_request import PaymentRequest
from tallystick.wallet.core.refund_ids import (
    LABEL_BYTES,
    is_keyed,
    refund_id,
    refund_label,
    unkeyed_label,
)
from tallystick.wallet.errors import (
    Denied,
    NotFound,
    NotSent,
    OutcomeUnknown,
    RefundTooLarge,
    Unreachable,
    Untrusted,
)
from tallystick.wallet.history.cursors import Cursor
from tallystick.wallet.history.entries import Entry, place_from
from tallystick.wallet.payment_requests.gateway_returns import returned
from tallystick.wallet.payment_requests.request_payer import (
    PayingWallet,
    is_reserved,
    outcome_under,
)
from tallystick.wallet.reads.token_rights import reads_the_ledger

PLACE: Final = re.compile(r"([0-9]{1,13})-([0-9]{1,7})(?:-[0-9]{1,2}|\.([0-9]{1,2}))?")
"""Matches a position, an entry's cursor, or a `webhook-id`, whose third number is not the leg."""
REFUNDS_MAX: Final = 1_000
"""Maximum refund attempts per payment. Each attempt looks up all earlier ones."""

NOT_OURS: Final = "only a payment that this account received can be refunded"
NEW_NAME_HINT: Final = (
    "To make another partial refund, pass a new name (`name=` or `--name`). Nothing was sent."
)
NEEDS_REQUEST: Final = (
    "a named refund requires the text of the payment request that was paid "
    "(`request=` or `--request`)"
)
NOT_SETTLED_HINT: Final = "Test `outcome.paid` first. To end an authorization, call `void`."
NOT_PROVEN: Final = "the books service reported a payment that no receipt proves; nothing was sent"


async def refund(
    wallet: PayingWallet,
    payment: Entry | Settled | str,
    amount: str | Decimal | None,
    name: str,
    request: PaymentRequest | None,
    timeout_s: float | None,
    may_wait: bool = False,
    leg: int | None = None,
) -> Outcome:
    """Implement `Wallet.refund`."""
    payment = await _proven(wallet, payment, leg)
    await wallet._know(payment.asset)
    with refusing():
        payer, came_minor = _to_refund(wallet, payment)
        wish_minor = None if amount is None else wallet.terms.minor(amount, payment.asset)
        height, index = place_from(payment.place)
        labels = _labels(wallet, payment, name, request)
        named = refund_name(height, index, labels[0])
    # A held refund counts as refunded, because the payee takes no further step before it is
    # released.
    given_minor = number = 0
    last: Settled | Interim | None = None
    cancelled: Rejected | None = None
    used: list[ReceiptOutcome] = []

    async def left_minor() -> int:
        return came_minor - given_minor - sum(await returned(wallet, payment, used, timeout_s))

    while number < REFUNDS_MAX:
        id_ = refund_id(height, index, number)
        now_ms = wallet._time_ms()
        found = await _refunded(wallet, payment, id_, now_ms, timeout_s)
        if found is not None:
            number += 1
            used.append(found)
            if isinstance(found, Settled | Interim) and _is_of_leg(found, payment):
                given = _amount_minor(found)
                if _has_label(found, payment, name, labels):
                    return _repeated(_same(found, wish_minor or await left_minor(), name), may_wait)
                given_minor += given
                last = last if isinstance(last, Interim) else found
            elif isinstance(found, Rejected) and _is_cancelled_refund(found, payment, named):
                cancelled = found
            continue
        if cancelled is not None:
            return cancelled  # A late retry must not undo the cancellation.
        if last is not None and given_minor >= came_minor and wish_minor is None and not name:
            return _repeated(last, may_wait)  # Named refunds already cover the full amount.
        part_minor = _part(wallet, payment, wish_minor, await left_minor())
        draft = _draft(wallet, payer, part_minor, payment.asset, id_, now_ms, named, may_wait)
        outcome = await _send(wallet, draft, timeout_s, may_wait)
        if not (isinstance(outcome, Rejected) and outcome.reason is RejectReason.ID_TAKEN):
            return outcome
        # A concurrent refund took this id: count it, then use the next one.
    raise NotSent(
        RejectReason.BAD_FIELD, f"a payment cannot be refunded in more than {REFUNDS_MAX} parts"
    )


async def refunded_minor(
    wallet: PayingWallet, payment: Entry, timeout_s: float | None
) -> tuple[int, int]:
    """Return the totals of a payment's settled refunds and of its held refunds, in minor units.

    A return by the bank's ISO 20022 gateway counts as a refund.

    Raises:
        Unreachable: Neither the nodes nor the books service can say which refunds exist.
    """
    height, index = place_from(payment.place)
    settled_minor = held_minor = 0
    used = []
    for number in range(REFUNDS_MAX):
        found = await outcome_under(wallet, refund_id(height, index, number), timeout_s)
        if found is None:
            break
        used.append(found)
        if not _is_of_leg(found, payment):
            continue
        if isinstance(found, Settled):
            settled_minor += _amount_minor(found)
        elif isinstance(found, Interim):
            held_minor += _amount_minor(found)
    back = await returned(wallet, payment, used, timeout_s)
    return settled_minor + back.settled_minor, held_minor + back.pending_minor


def _is_of_leg(found: ReceiptOutcome, payment: Entry) -> bool:
    """Return False for a refund of another leg that the account received in the same payment."""
    return found.asset in (None, payment.asset)


def _is_cancelled_refund(outcome: Rejected, payment: Entry, named: bytes) -> bool:
    """Return whether the refunding account cancelled this refund while it was held."""
    if outcome.reason is not RejectReason.CANCELLED or not _is_of_leg(outcome, payment):
        return False
    raw = outcome.receipt.transaction
    return later_kind(raw) is None and named_by(decode(raw)) == named


def _amount_minor(found: Settled | Interim) -> int:
    """Return the amount of an earlier refund in minor units. Raise `NotSent` if this release cannot
    decode that refund, because guessing its amount could lead to refunding too much.
    """
    if later_kind(found.receipt.transaction) is not None:
        detail = (
            "a newer release has refunded this payment; upgrade tallystick to count that refund"
        )
        raise NotSent(RejectReason.BAD_FIELD, detail)
    return found.amount_minor or 0


def _draft(
    wallet: PayingWallet,
    payer: AccountId,
    amount_minor: int,
    asset: str,
    id_: PaymentId,
    now_ms: int,
    named: bytes,
    may_wait: bool,
) -> Transaction:
    """Return the unsigned refund."""
    common: dict[str, Any] = {
        "account": wallet.account,
        "creditor": payer,
        "amount": wallet.terms.text(amount_minor, asset),
        "asset": asset,
        "id": id_,
        "now_ms": now_ms,
    }
    if may_wait:
        return hold_builder.payment(wallet.terms, request=named, **common)
    return tx_builder.transfer(wallet.terms, payload_root=named, **common)


async def _send(
    wallet: PayingWallet, draft: Transaction, timeout_s: float | None, may_wait: bool
) -> Outcome:
    if not may_wait:
        return await wallet.send_once(draft, timeout_s)
    try:
        return await wallet.send_once(draft, timeout_s, "ordered")
    except OutcomeUnknown as unknown:  # A concurrent call may have sent the same refund.
        return await wallet._waiting_instead(unknown, draft)


def _repeated(found: Settled | Interim, may_wait: bool) -> Settled | Interim:
    """Return an earlier refund's outcome as the result of a repeated refund call.

    If that refund is held for manual review and the caller did not pass `may_wait`, raise `Held`
    instead.
    """
    if isinstance(found, Interim) and not may_wait:
        raise Held(found, "An earlier refund of this payment is not final")
    return found


async def _refunded(
    wallet: PayingWallet, payment: Entry, id_: PaymentId, now_ms: int, timeout_s: float | None
) -> ReceiptOutcome | None:
    """Return the outcome of the refund with this id, or None if the id is unused."""
    try:
        return await outcome_under(wallet, id_, timeout_s)
    except Unreachable:
        # The id's history is unavailable. A refund is never older than its payment, so for a recent
        # payment the ledger still rejects a duplicate.
        receipt = payment.receipt
        paid_ms = payment.time_ms if receipt is None else receipt.block.header.time_ms
        if is_reserved(wallet, paid_ms, now_ms):
            return None
        raise


async def _proven(wallet: PayingWallet, payment: Entry | Settled | str, leg: int | None) -> Entry:
    """Return the payment as proven by its receipt, so that a dishonest books service cannot
    redirect the refund.
    """
    if isinstance(payment, Settled):
        payment = f"{payment.receipt.outcome.height}-{payment.receipt.outcome.index}"
    if isinstance(payment, str):
        return await _entry_at(wallet, payment, leg)
    if not isinstance(payment, Entry):
        detail = (
            "only a settled payment can be refunded; expected its entry, its position or a "
            f"`Settled` outcome, not {kind_of(payment)}"
        )
        raise NotSent(RejectReason.BAD_FIELD, detail, hint=NOT_SETTLED_HINT)
    if leg not in (None, payment.leg):
        return await _entry_at(wallet, payment.payment_place, leg)
    if payment.account != wallet.account:
        raise NotSent(RejectReason.BAD_FIELD, NOT_OURS)
    if payment.receipt is not None:
        return payment
    true = await _entry_at(wallet, payment.place, payment.leg)
    told = payment.counterparty, payment.moved, payment.asset
    if told != (true.counterparty, true.moved, true.asset):
        raise Untrusted(NOT_PROVEN)
    return true


async def _entry_at(wallet: PayingWallet, place: str, leg: int | None = None) -> Entry:
    """Fetch the account's history entry at a ledger position, such as 48210-17, and verify its
    receipt.

    Verification is skipped only if the nodes confirm that the access token cannot read receipts.
    """
    found = PLACE.fullmatch(place.strip())
    if found is None:
        raise NotSent(
            RejectReason.BAD_FIELD,
            f"{place!r} is not a valid position; expected a value such as 48210-17",
        )
    height, index = int(found[1]), int(found[2])
    if found[3] is not None:
        if leg not in (None, own_leg := int(found[3]) // 2):
            raise NotSent(RejectReason.BAD_FIELD, f"{place} is leg {own_leg}, not leg {leg}")
        leg = own_leg
    entries = await _look_up(wallet, height, index)
    if not entries:
        await wallet.books.catch_up(wallet.account, height)
        entries = await _look_up(wallet, height, index)
    if not entries:
        raise NotFound(f"This account received no payment at position {place}.")
    return _chosen_leg(entries, leg)


def _chosen_leg(entries: list[Entry], leg: int | None) -> Entry:
    """Select the leg to refund among an account's entries for one payment."""
    received = [each for each in entries if each.received]
    chosen = [each for each in received if leg in (None, each.leg)]
    if len(chosen) == 1 or not received:
        return (chosen or entries)[0]
    own = " and ".join(f"leg {each.leg} ({each.amount} {each.asset})" for each in received)
    detail = f"this account received {own} of the payment, and can refund only what it received"
    hint = "Name one of those legs (`leg=` or `--leg`). Each other payee refunds its own leg."
    raise NotSent(RejectReason.BAD_FIELD, detail, hint=hint)


async def _look_up(wallet: PayingWallet, height: int, index: int) -> list[Entry]:
    """Return the account's entries at a position: one for each leg that involves it."""
    before = Cursor(height, index, 0).previous_place
    try:
        lines = await wallet.history(after=before, newest_first=False, limit=1, receipts=True)
    except Denied:
        lines = await wallet.history(after=before, newest_first=False, limit=1, receipts=False)
        if await reads_the_ledger(wallet.endpoints, wallet.checker):
            raise Untrusted(NOT_PROVEN) from None
    return [each for each in lines if each.payment_place == f"{height}-{index}"]


def _to_refund(wallet: PayingWallet, payment: Entry) -> tuple[AccountId, int]:
    """Return the account to refund and the received amount in minor units."""
    if payment.account != wallet.account or payment.counterparty is None or not payment.received:
        raise Refused(RejectReason.BAD_FIELD, NOT_OURS)
    return payment.counterparty, wallet.terms.minor(payment.moved, payment.asset)


def _labels(
    wallet: PayingWallet, payment: Entry, name: str, request: PaymentRequest | None
) -> list[bytes]:
    """Return the 12-byte labels that a refund with this name can have. A new one gets the first.

    If the payment paid a payment request, the label is keyed with that request's secret, so the
    name cannot be guessed without it. A deal has no request, and a split's other payees need not
    have it, so their labels are unkeyed.
    """
    place = payment.payment_place
    if not (payment.request and name):
        return [refund_label(place, name, b"")]
    unkeyed = [unkeyed_label(place, name)] if len(payment.legs) > 1 else []
    known = request or wallet.books.orders.find(payment.request)
    if known is not None and known.commitment == payment.request:
        return [refund_label(place, name, known.secret), *unkeyed]
    if known is not None or not unkeyed:
        raise Refused(RejectReason.BAD_FIELD, NEEDS_REQUEST)
    return unkeyed


def _has_label(earlier: Settled | Interim, payment: Entry, name: str, labels: list[bytes]) -> bool:
    """Return whether an earlier refund has this name. Raise `NotSent` if only the payment request's
    secret could tell.
    """
    named = named_by(decode(earlier.receipt.transaction))
    if named in (refund_name(*place_from(payment.place), label) for label in labels):
        return True
    if labels == [unkeyed_label(payment.payment_place, name)] and is_keyed(named[-LABEL_BYTES:]):
        raise NotSent(RejectReason.BAD_FIELD, NEEDS_REQUEST)
    return False


def _part(wallet: PayingWallet, payment: Entry, wish_minor: int | None, left_minor: int) -> int:
    """Return the amount to refund in minor units. Raise `RefundTooLarge` if it exceeds the
    refundable amount.
    """
    if left_minor <= 0 or (wish_minor or 0) > left_minor:
        left = wallet.terms.text(max(0, left_minor), payment.asset)
        raise RefundTooLarge(Decimal(left), payment.asset)
    return wish_minor or left_minor


def _same(found: Settled | Interim, wish_minor: int, name: str) -> Settled | Interim:
    """Check that a repeated refund has the same amount as the earlier refund with the same name,
    and return the earlier outcome.

    Raise `NotSent` if the amounts differ, for example if the earlier refund was partial and the
    full remainder is requested now.
    """
    if wish_minor == found.amount_minor:
        return found
    how = "under this name" if name else "without a name"
    held = " (held for manual review)" if isinstance(found, Interim) else ""
    detail = f"{found.amount} {found.asset} was already refunded {how}{held}"
    raise NotSent(RejectReason.ID_TAKEN, detail, hint=NEW_NAME_HINT)
