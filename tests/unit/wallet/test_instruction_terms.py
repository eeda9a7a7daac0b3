"""The text formats and intents of level 5 payments, without a network."""

from datetime import UTC, datetime, timedelta, timezone
from typing import Any, Literal

import pytest
from msgspec import structs

from tallystick import Badge, Deal, LocalSigner, PaymentRequest
from tallystick.errors import NotSent
from tallystick.network.proofs.payment_refs import refund_name, refunded
from tallystick.network.wire.bounds import BLOCK_OUTCOMES_MAX
from tallystick.network.wire.codec import Codec
from tallystick.network.wire.errors import Refused
from tallystick.network.wire.transactions import Leg
from tallystick.network.wire.transactions.instructions import InstructionOption
from tallystick.wallet.core import instruction_builder, tx_builder
from tallystick.wallet.core.authorization import satisfies
from tallystick.wallet.core.deal import attempt_id
from tallystick.wallet.core.payment_request import PaymentRequest2, Share
from tallystick.wallet.core.text_token import ShortText
from tallystick.wallet.core.tx_builder import Terms, same_intent

A, B, C = (bytes([each]) * 20 for each in (1, 2, 3))
NOON = datetime(2027, 1, 4, 12, tzinfo=UTC)
LEGS = [(A, B, "1000", "BOND27"), (B, A, "998500.00", "USD")]
TERMS = Terms(7, 0, bytes(32), 86_400_000, {"USD": 2})
KEY = LocalSigner.generate()
PLAIN = 7, Badge(A, 1, "Market", 9, (bytes(64),)), "USD", 100, False, 1, 9, bytes(16), "order-7"


def signed_split(*shares: Share) -> PaymentRequest2:
    bare = PaymentRequest2(2, *PLAIN, 0, shares, KEY.key, b"")
    return structs.replace(bare, signature=KEY.sign(bare.split_digest, None))


class ReleasedRequest(PaymentRequest, frozen=True):
    form: Literal[1]


@pytest.mark.parametrize(
    "asked",
    [PaymentRequest2(2, *PLAIN, 60, (), b"", b""), signed_split(Share(A, 10), Share(B, 90))],
)
def test_a_wallet_that_knows_only_version_1_refuses_version_2(asked: PaymentRequest2) -> None:
    assert PaymentRequest.read(str(asked)) == asked
    assert asked.commitment != PaymentRequest(1, *PLAIN).commitment
    with pytest.raises(Refused):
        ShortText(Codec(ReleasedRequest, 2_048), "TALLYSTICK", "a request").read(str(asked))


@pytest.mark.parametrize(
    ("asked", "message"),
    [
        (PaymentRequest(2, *PLAIN), "missing or mistyped"),
        (PaymentRequest(3, *PLAIN), "newer format"),
        (PaymentRequest2(2, *PLAIN, 0, (), b"", b""), "either manual capture or a split"),
        (signed_split(Share(A, 10), Share(B, 91)), "do not add up"),
        (signed_split(Share(B, 10), Share(C, 90)), "must list the payee"),
        (
            structs.replace(signed_split(Share(A, 10), Share(B, 90)), shares=(Share(A, 10), Share(C, 90))),
            "changed after the payee signed",
        ),
    ],
)  # fmt: skip
def test_an_inconsistent_request_is_refused(asked: PaymentRequest, message: str) -> None:
    with pytest.raises(NotSent, match=message):
        PaymentRequest.read(str(asked))


@pytest.mark.parametrize(("lasts_ms", "is_enough"), [(3_000_000, True), (2_999_999, False)])
def test_an_authorization_must_last_as_long_as_requested(lasts_ms: int, is_enough: bool) -> None:
    asked = PaymentRequest2(2, *PLAIN, 3_600, (), b"", b"")
    fields: Any = {"account": B, "id": bytes(32), "now_ms": 1, "capturer": A}
    signed = instruction_builder.instruction(
        TERMS, [Leg(B, A, "USD", 100)], settle_by_ms=2_000 + lasts_ms, **fields
    )
    assert satisfies(asked, signed, 2_000) is is_enough


def test_a_refund_can_name_the_last_outcome_of_a_block() -> None:
    last = BLOCK_OUTCOMES_MAX - 1
    found = [refunded(refund_name(7, index, bytes(12))) for index in (last, last + 1)]
    assert found == [(7, last), None]


def test_terms_written_independently_match() -> None:
    ours = Deal("trade-42", LEGS, NOON)
    legs = [(B.hex(), A.hex(), "998500", "USD"), (A, B, "1000.00", "BOND27")]
    theirs = Deal(" trade-42 ", legs, NOON.astimezone(timezone(timedelta(hours=9))))
    assert (ours, ours.differences(theirs)) == (theirs, ())
    assert Deal.read(f"Hello,\n> {str(ours).lower()}\nRegards") == ours


def test_the_largest_deal_fits_in_its_text() -> None:
    amount, payees = "9223372036854.775807", [bytes([each]) * 20 for each in range(10, 26)]
    legs = [((A, B)[each[0] % 2], each, amount, "ABCDEFGHIJKL") for each in payees]
    deal = Deal("\U00020000" * 140, legs, NOON)
    assert Deal.read(str(deal)) == deal


def test_every_difference_is_named() -> None:
    legs = [LEGS[0], (B, A, "998500.01", "USD"), (B, C, "5.00", "USD")]
    ours, theirs = Deal("trade-42", LEGS, NOON), Deal("trade-42", legs, NOON + timedelta(seconds=1))
    amount, leg, deadline = ours.differences(theirs)
    assert "998500.00 in ours and 998500.01 in theirs" in amount
    assert leg.startswith("only theirs has the leg 5.00 USD")
    assert "12:00:01" in deadline
    assert attempt_id(ours, 0) == attempt_id(theirs, 0) != attempt_id(ours, 1)


@pytest.mark.parametrize(
    ("legs", "settle_by", "message"),
    [
        (LEGS[:1], NOON, "exactly two accounts"),
        ([*LEGS, (C, B, "1", "USD")], NOON, "exactly two accounts"),
        ([*LEGS, LEGS[0]], NOON, "combine those legs"),
        ([LEGS[0], (B, A, 5.0, "USD")], NOON, "not the float"),
        ([LEGS[0], (B, A, "USD", "5.00")], NOON, "not an asset code"),
        ([LEGS[0], (B, A, "1,000", "USD")], NOON, "not an amount"),
        (LEGS * 9, NOON, "1 to 16 legs, not 18"),
        (LEGS, timedelta(hours=1), "same deadline"),
    ],
)
def test_invalid_terms_name_their_fault(legs: Any, settle_by: Any, message: str) -> None:
    with pytest.raises(NotSent, match=message):
        Deal("trade-42", legs, settle_by)


def test_a_retry_has_the_same_intent_whatever_its_deadlines() -> None:
    common: Any = {"account": A, "id": bytes(32), "now_ms": 1}

    def build(minor: int = 500, **fields: Any) -> Any:
        return instruction_builder.instruction(TERMS, [Leg(A, B, "USD", minor)], **common, **fields)

    authorization = build(capturer=B, settle_by_ms=10)
    held = build(settle_by_ms=10, options=InstructionOption.MAY_HOLD)
    transfer = tx_builder.transfer(TERMS, creditor=B, amount="5.00", asset="USD", **common)
    assert same_intent(authorization, build(capturer=B, settle_by_ms=99))
    assert same_intent(held, transfer)
    assert same_intent(transfer, structs.replace(transfer, settle_by_ms=99))
    assert not same_intent(authorization, transfer)
    assert not same_intent(authorization, build(capturer=C, settle_by_ms=10))
    assert not same_intent(held, build(501))
    with pytest.raises(NotSent, match="at most 30 days"):
        build(capturer=B, settle_by_ms=31 * 86_400_000)
