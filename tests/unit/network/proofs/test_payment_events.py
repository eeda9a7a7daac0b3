"""Tests of the legs and effects that `decode_payment_event` derives from an outcome."""

from typing import Any

import pytest

from tallystick.network.proofs.payment_events import LegEffect, PaymentKind, decode_payment_event
from tallystick.network.proofs.pending_records import PendingState
from tallystick.network.proofs.receipts import Cause, Outcome2, Status
from tallystick.network.wire.digest import ZERO
from tallystick.network.wire.ids import AccountId
from tallystick.network.wire.reason_codes import RejectReason
from tallystick.network.wire.transactions import Instruction, Issue, Leg, Redeem, Transaction

PAYER, PAYEE = AccountId(b"a" * 20), AccountId(b"b" * 20)
ENVELOPE: dict[str, Any] = {
    "chain": 1,
    "lane": 0,
    "account": PAYER,
    "id": ZERO,
    "valid_until_ms": 1,
    "payload_root": ZERO,
}
LEG = Leg(PAYER, PAYEE, "USD", 100)
AUTHORIZATION = Instruction(**ENVELOPE, legs=(LEG,), capturer=PAYEE)
QUEUEABLE = Instruction(**ENVELOPE, legs=(LEG,), options=2)
DEAL = Instruction(**ENVELOPE, legs=(Leg(PAYEE, PAYER, "EUR", 90), LEG))


def build_outcome(
    status: Status,
    cause: int = Cause.TRANSACTION,
    reason: RejectReason | None = None,
    moved_minor: tuple[int, ...] = (),
) -> Outcome2:
    is_final, number = status <= Status.EXPIRED, 0 if reason is None else reason.number
    position = 2, 0, 1, 0, cause, ZERO, ZERO, 18, PAYER, ZERO
    return Outcome2(*position, status, is_final, number, moved_minor=moved_minor)


def test_authorization_reserves_the_signed_amount() -> None:
    outcome = build_outcome(Status.HELD, reason=RejectReason.AWAITING_CAPTURE)
    event = decode_payment_event(AUTHORIZATION, outcome)
    assert event.legs == (LegEffect(0, PAYER, PAYEE, "USD", 100, 0, 100),)
    assert (event.waiting_for, event.was_queued) == (PendingState.CAPTURE, False)


@pytest.mark.parametrize("cause", [Cause.POSTED, 200])
def test_partial_capture_returns_the_remainder_to_the_payer(cause: int) -> None:
    outcome = build_outcome(Status.SETTLED, cause, moved_minor=(30,))
    (leg,) = decode_payment_event(AUTHORIZATION, outcome).legs
    assert (leg.amount_minor, leg.reserved_change_minor, leg.debit_minor) == (30, -100, -70)


@pytest.mark.parametrize(
    ("outcome", "debit_minor"),
    [
        (build_outcome(Status.QUEUED, reason=RejectReason.INSUFFICIENT_FUNDS), 0),
        (build_outcome(Status.SETTLED, Cause.FUNDED, moved_minor=(100,)), 100),
        (build_outcome(Status.REJECTED, Cause.CANCELLED, RejectReason.REVOKED), 0),
        (build_outcome(Status.EXPIRED, Cause.LAPSED, RejectReason.NOT_FUNDED), 0),
    ],
)
def test_queued_payment_never_reserves_funds(outcome: Outcome2, debit_minor: int) -> None:
    event = decode_payment_event(QUEUEABLE, outcome)
    assert event.was_queued
    assert [(leg.reserved_change_minor, leg.debit_minor) for leg in event.legs] == [
        (0, debit_minor)
    ]


def test_deal_outcome_covers_only_the_senders_legs() -> None:
    outcome = build_outcome(Status.SETTLED, Cause.FUNDED, moved_minor=(0, 100))
    event = decode_payment_event(DEAL, outcome)
    assert event.legs == (LegEffect(1, PAYER, PAYEE, "USD", 100, 100, -100),)
    assert not event.was_queued


@pytest.mark.parametrize(
    ("transaction", "kind", "payee"),
    [
        (
            Issue(**ENVELOPE, creditor=PAYEE, asset="USD", amount_minor=5),
            PaymentKind.ISSUANCE,
            PAYEE,
        ),
        (Redeem(**ENVELOPE, asset="USD", amount_minor=5), PaymentKind.REDEMPTION, None),
    ],
)
def test_issuance_and_redemption_have_one_leg(
    transaction: Transaction, kind: PaymentKind, payee: AccountId | None
) -> None:
    event = decode_payment_event(transaction, build_outcome(Status.SETTLED, moved_minor=(5,)))
    assert (event.kind, event.legs) == (kind, (LegEffect(0, PAYER, payee, "USD", 5, 5),))
