"""The text formats and intents of level 5 payments, without a network."""

from datetime import UTC, datetime, timedelta, timezone
from typing import Any, Literal

import pytest
from msgspec import structs

from tallystick import Deal, LocalSigner, PayeeCredential, PaymentRequest
from tallystick.errors import NotSent
from tallystick.network.proofs.payment_refs import decode_refund_reference, encode_refund_reference
from tallystick.network.wire.bounds import BLOCK_OUTCOMES_MAX
from tallystick.network.wire.codec import Codec
from tallystick.network.wire.errors import Refused
from tallystick.network.wire.transactions import Leg
from tallystick.network.wire.transactions.instructions import InstructionOption
from tallystick.wallet.core import instruction_builder, tx_builder
from tallystick.wallet.core.authorization import satisfies_request
from tallystick.wallet.core.deal import attempt_id
from tallystick.wallet.core.payment_request import PaymentRequest2, Share
from tallystick.wallet.core.text_token import TextTokenCodec
from tallystick.wallet.core.tx_builder import Terms, has_same_intent

A, B, C = (bytes([each]) * 20 for each in (1, 2, 3))
NOON = datetime(2027, 1, 4, 12, tzinfo=UTC)
LEGS = [(A, B, "1000", "BOND27"), (B, A, "998500.00", "USD")]
TERMS = Terms(7, 0, bytes(32), 86_400_000, {"USD": 2})
KEY = LocalSigner.generate()
REQUEST_FIELDS = (
    7,
    PayeeCredential(A, 1, "Market", 9, (bytes(64),)),
    "USD",
    100,
    False,
    1,
    9,
    bytes(16),
    "order-7",
)


def build_split_request(*shares: Share) -> PaymentRequest2:
    unsigned = PaymentRequest2(2, *REQUEST_FIELDS, 0, shares, KEY.key, b"")
    return structs.replace(unsigned, signature=KEY.sign(unsigned.split_digest, None))


class Version1Request(PaymentRequest, frozen=True):
    form: Literal[1]


@pytest.mark.parametrize(
    "asked",
    [
        PaymentRequest2(2, *REQUEST_FIELDS, 60, (), b"", b""),
        build_split_request(Share(A, 10), Share(B, 90)),
    ],
)
def test_version_1_wallet_refuses_version_2_request(asked: PaymentRequest2) -> None:
    assert PaymentRequest.read(str(asked)) == asked
    assert asked.commitment != PaymentRequest(1, *REQUEST_FIELDS).commitment
    with pytest.raises(Refused):
        TextTokenCodec(Codec(Version1Request, 2_048), "TALLYSTICK", "a request").read(str(asked))


@pytest.mark.parametrize(
    ("asked", "message"),
    [
        (PaymentRequest(2, *REQUEST_FIELDS), "missing or mistyped"),
        (PaymentRequest(3, *REQUEST_FIELDS), "newer format"),
        (PaymentRequest2(2, *REQUEST_FIELDS, 0, (), b"", b""), "either manual capture or a split"),
        (build_split_request(Share(A, 10), Share(B, 91)), "do not add up"),
        (build_split_request(Share(B, 10), Share(C, 90)), "must list the payee"),
        (
            structs.replace(
                build_split_request(Share(A, 10), Share(B, 90)), shares=(Share(A, 10), Share(C, 90))
            ),
            "changed after the payee signed",
        ),
    ],
)
def test_inconsistent_request_is_refused(asked: PaymentRequest, message: str) -> None:
    with pytest.raises(NotSent, match=message):
        PaymentRequest.read(str(asked))


@pytest.mark.parametrize(("lasts_ms", "is_enough"), [(3_000_000, True), (2_999_999, False)])
def test_authorization_must_last_as_long_as_requested(lasts_ms: int, is_enough: bool) -> None:
    request = PaymentRequest2(2, *REQUEST_FIELDS, 3_600, (), b"", b"")
    fields: Any = {"account": B, "id": bytes(32), "now_ms": 1, "capturer": A}
    signed = instruction_builder.build_instruction(
        TERMS, [Leg(B, A, "USD", 100)], settle_by_ms=2_000 + lasts_ms, **fields
    )
    assert satisfies_request(request, signed, 2_000) is is_enough


def test_refund_can_reference_last_outcome_in_block() -> None:
    last_index = BLOCK_OUTCOMES_MAX - 1
    positions = [
        decode_refund_reference(encode_refund_reference(7, index, bytes(12)))
        for index in (last_index, last_index + 1)
    ]
    assert positions == [(7, last_index), None]


def test_equivalent_deal_terms_are_equal() -> None:
    our_deal = Deal("trade-42", LEGS, NOON)
    legs = [(B.hex(), A.hex(), "998500", "USD"), (A, B, "1000.00", "BOND27")]
    their_deal = Deal(" trade-42 ", legs, NOON.astimezone(timezone(timedelta(hours=9))))
    assert (our_deal, our_deal.differences(their_deal)) == (their_deal, ())
    assert Deal.read(f"Hello,\n> {str(our_deal).lower()}\nRegards") == our_deal


def test_largest_deal_round_trips_as_text() -> None:
    amount, payees = "9223372036854.775807", [bytes([number]) * 20 for number in range(10, 26)]
    legs = [((A, B)[payee[0] % 2], payee, amount, "ABCDEFGHIJKL") for payee in payees]
    deal = Deal("\U00020000" * 140, legs, NOON)
    assert Deal.read(str(deal)) == deal


def test_deal_differences_are_all_reported() -> None:
    legs = [LEGS[0], (B, A, "998500.01", "USD"), (B, C, "5.00", "USD")]
    our_deal, their_deal = (
        Deal("trade-42", LEGS, NOON),
        Deal("trade-42", legs, NOON + timedelta(seconds=1)),
    )
    amount, leg, deadline = our_deal.differences(their_deal)
    assert "998500.00 in ours and 998500.01 in theirs" in amount
    assert leg.startswith("only theirs has the leg 5.00 USD")
    assert "12:00:01" in deadline
    assert attempt_id(our_deal, 0) == attempt_id(their_deal, 0) != attempt_id(our_deal, 1)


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
def test_invalid_deal_terms_give_clear_error(legs: Any, settle_by: Any, message: str) -> None:
    with pytest.raises(NotSent, match=message):
        Deal("trade-42", legs, settle_by)


def test_intent_comparison_ignores_deadlines() -> None:
    common: Any = {"account": A, "id": bytes(32), "now_ms": 1}

    def build_instruction(amount_minor: int = 500, **fields: Any) -> Any:
        return instruction_builder.build_instruction(
            TERMS, [Leg(A, B, "USD", amount_minor)], **common, **fields
        )

    authorization = build_instruction(capturer=B, settle_by_ms=10)
    held = build_instruction(settle_by_ms=10, options=InstructionOption.MAY_HOLD)
    transfer = tx_builder.transfer(TERMS, creditor=B, amount="5.00", asset="USD", **common)
    assert has_same_intent(authorization, build_instruction(capturer=B, settle_by_ms=99))
    assert has_same_intent(held, transfer)
    assert has_same_intent(transfer, structs.replace(transfer, settle_by_ms=99))
    assert not has_same_intent(authorization, transfer)
    assert not has_same_intent(authorization, build_instruction(capturer=C, settle_by_ms=10))
    assert not has_same_intent(held, build_instruction(501))
    with pytest.raises(NotSent, match="at most 30 days"):
        build_instruction(capturer=B, settle_by_ms=31 * 86_400_000)
