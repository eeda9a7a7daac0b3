"""A payment intent either becomes a transaction or is refused before anything is signed."""

from dataclasses import replace
from decimal import Decimal
from typing import Any

import pytest

from tallystick.network.proofs.payment_details import uetr_from_id
from tallystick.network.wire import bounds
from tallystick.network.wire.errors import Refused
from tallystick.network.wire.ids import AccountId, PaymentId
from tallystick.network.wire.reason_codes import RejectReason
from tallystick.network.wire.transactions import Transfer
from tallystick.network.wire.transactions.codec import decode, encode
from tallystick.wallet.core import hold_builder, tx_builder
from tests.unit.wallet.networks import NOW_MS, small_network

NETWORK = small_network()
PAYER, CREDITOR = NETWORK.accounts[1], NETWORK.accounts[2]
ID = PaymentId(bytes(range(32)))


def build_transfer(**changes: Any) -> Transfer:
    fields: dict[str, Any] = {
        "account": PAYER,
        "creditor": CREDITOR,
        "amount": "4.00",
        "asset": "USD",
        "id": ID,
        "now_ms": NOW_MS,
    }
    return tx_builder.transfer(NETWORK.terms, **(fields | changes))


def get_refusal_reason(**changes: Any) -> RejectReason:
    with pytest.raises(Refused) as exc_info:
        build_transfer(**changes)
    return exc_info.value.reason


def test_transfer_has_minor_units_and_default_validity() -> None:
    payment = build_transfer()
    assert payment.amount_minor == 400
    assert payment.valid_until_ms == NOW_MS + 600_000
    assert payment.chain == NETWORK.terms.chain
    assert payment.witnesses == ()
    assert decode(encode(payment)) == payment


@pytest.mark.parametrize(
    ("amount", "asset", "minor"),
    [
        ("4", "USD", 400),
        (Decimal("4.5"), "USD", 450),
        (Decimal("1E+2"), "USD", 10_000),
        ("7", "JPY", 7),
        ("92233720368547758.07", "USD", 2**63 - 1),
    ],
)
def test_amounts_are_parsed_exactly(amount: str | Decimal, asset: str, minor: int) -> None:
    assert build_transfer(amount=amount, asset=asset).amount_minor == minor


@pytest.mark.parametrize(
    "amount",
    [
        "0",
        "0.00",
        "-1",
        "+1",
        "1e3",
        "1,000",
        " 1",
        "0.001",
        "",
        "NaN",
        "Infinity",
        "٤",
        "92233720368547758.08",
        Decimal("NaN"),
        Decimal(-1),
        Decimal("0.001"),
        Decimal("Infinity"),
        4.0,
        4,
        True,
        None,
    ],
)
def test_invalid_amount_is_refused(amount: object) -> None:
    assert get_refusal_reason(amount=amount) is RejectReason.BAD_FIELD


def test_unknown_asset_error_lists_known_assets() -> None:
    with pytest.raises(Refused, match="it has JPY, USD"):
        build_transfer(asset="EUR")


def test_validity_limit_is_inclusive() -> None:
    validity_ms = NETWORK.genesis.parameters.max_validity_ms
    assert build_transfer(valid_for_ms=validity_ms).valid_until_ms == NOW_MS + validity_ms
    assert get_refusal_reason(valid_for_ms=validity_ms + 1) is RejectReason.TOO_FAR_DEADLINE
    assert get_refusal_reason(valid_for_ms=0) is RejectReason.TOO_FAR_DEADLINE


def test_default_deadline_leaves_a_margin_below_a_short_maximum() -> None:
    terms = replace(NETWORK.terms, max_validity_ms=90_000)
    payment = tx_builder.transfer(
        terms, account=PAYER, creditor=CREDITOR, amount="4.00", asset="USD", id=ID, now_ms=NOW_MS
    )
    assert payment.valid_until_ms == NOW_MS + 89_100


def test_invalid_fields_are_refused_with_reason() -> None:
    assert get_refusal_reason(creditor=PAYER) is RejectReason.SAME_ACCOUNT
    assert get_refusal_reason(creditor=AccountId(b"short")) is RejectReason.BAD_FIELD
    assert get_refusal_reason(account=AccountId(bytes(21))) is RejectReason.BAD_FIELD
    assert get_refusal_reason(id=PaymentId(bytes(31))) is RejectReason.BAD_FIELD
    assert get_refusal_reason(payload_root=bytes(33)) is RejectReason.BAD_FIELD
    assert get_refusal_reason(settle_by_ms=NOW_MS - 1) is RejectReason.BAD_FIELD
    assert build_transfer(settle_by_ms=NOW_MS).settle_by_ms == NOW_MS


def test_issue_amount_is_converted_to_minor_units() -> None:
    transaction = tx_builder.build_issue(
        NETWORK.terms,
        account=NETWORK.accounts[0],
        creditor=PAYER,
        amount="1000000.00",
        asset="USD",
        id=ID,
        now_ms=NOW_MS,
    )
    assert transaction.amount_minor == 100_000_000


def build_open_account(**changes: Any) -> Any:
    fields: dict[str, Any] = {
        "account": PAYER,
        "keys": [NETWORK.signers[1].key],
        "threshold": 1,
        "tier": 1,
        "seed": bytes(16),
        "id": ID,
        "now_ms": NOW_MS,
    }
    return tx_builder.build_open_account(NETWORK.terms, **(fields | changes))


def test_new_account_keys_are_sorted_and_distinct() -> None:
    keys = [signer.key for signer in NETWORK.signers]
    assert build_open_account(keys=sorted(keys, reverse=True), threshold=2).keys == tuple(
        sorted(keys)
    )
    with pytest.raises(Refused):
        build_open_account(keys=[keys[0], keys[0]])


@pytest.mark.parametrize(
    "changes",
    [
        {"threshold": 0},
        {"threshold": 2},
        {"tier": 4},
        {"tier": -1},
        {"seed": bytes(15)},
        {"keys": []},
        {"keys": [bytes(33)]},
        {"keys": [b"\x02" + bytes([index]) * 32 for index in range(11)]},
    ],
)
def test_invalid_open_account_fields_are_refused(changes: dict[str, Any]) -> None:
    with pytest.raises(Refused):
        build_open_account(**changes)


def test_replace_keys_validates_keys_and_threshold() -> None:
    keys = sorted(signer.key for signer in NETWORK.signers)
    fields: dict[str, Any] = {
        "account": PAYER,
        "holder": PAYER,
        "keys": keys[::-1],
        "threshold": 2,
        "id": ID,
        "now_ms": NOW_MS,
    }
    transaction = tx_builder.build_replace_keys(NETWORK.terms, **fields)
    assert (transaction.holder, transaction.keys, transaction.threshold) == (PAYER, tuple(keys), 2)
    changes: dict[str, Any]
    for changes in ({"threshold": 0}, {"threshold": len(keys) + 1}, {"keys": []}, {"holder": b""}):
        with pytest.raises(Refused):
            tx_builder.build_replace_keys(NETWORK.terms, **(fields | changes))


def test_maximum_key_count_is_accepted() -> None:
    from tallystick.wallet.keys.signers import LocalSigner

    keys = [LocalSigner(bytes([index + 1]) * 32).key for index in range(bounds.SIGNATURES_MAX)]
    assert len(build_open_account(keys=keys, threshold=len(keys)).keys) == bounds.SIGNATURES_MAX


UETR = "eb6305c9-1f7f-49de-aed0-16487c27b42d"


def test_uetr_round_trips_through_id() -> None:
    id_ = tx_builder.id_from_uetr(UETR)
    assert id_ == bytes(16) + bytes.fromhex(UETR.replace("-", ""))
    assert uetr_from_id(id_) == UETR
    assert tx_builder.parse_id(UETR.upper()) == id_
    assert uetr_from_id(ID) is None


@pytest.mark.parametrize(
    "text", ["", UETR[:-1], UETR.replace("-49", "-19"), UETR.replace("-ae", "-ce"), "x" * 36]
)
def test_uetr_must_be_version_4_uuid(text: str) -> None:
    with pytest.raises(Refused):
        tx_builder.id_from_uetr(text)


def test_parse_id_accepts_hex_and_references() -> None:
    assert tx_builder.parse_id(ID.hex()) == ID
    assert tx_builder.parse_id("0x" + ID.hex().upper()) == ID
    assert tx_builder.parse_id("INV-2025/118") == tx_builder.id_from_reference("INV-2025/118")
    assert tx_builder.parse_id("INV-2025/118") != tx_builder.parse_id("INV-2025/119")


@pytest.mark.parametrize(
    ("written", "again"),
    [
        ("Miete März", "Miete  Ma\u0308rz "),
        ("請求書\u3000七十七", "請求書 七十七"),
        ("صورت\u200cحساب", "صورتحساب"),
        ("חשבונית\u200f 77", "חשבונית 77"),
        ("Facture 1\u00a0250", "Facture 1\u202f250"),
        ("７７", "77"),
        ("Rent (flat #7) & heating", "Rent (flat #7) & heating"),
    ],
)
def test_equivalent_unicode_references_give_same_id(written: str, again: str) -> None:
    assert tx_builder.parse_id(written) == tx_builder.parse_id(again)
    assert tx_builder.parse_id(written) != tx_builder.parse_id(written + "x")


def test_reference_ids_are_stable() -> None:
    """A retry with the same reference must get the same id."""
    assert (
        tx_builder.parse_id("INV-2025/118").hex()
        == "3eea870eec5d9be617d2b22f947d56c61f7eb2c200b77efb97d107a509a3f717"
    )
    assert (
        tx_builder.parse_id("Miete März").hex()
        == "484e2eb257a26bdc0060547474965bcec859225e71e666ae052ad39cafd7d5e3"
    )


@pytest.mark.parametrize(
    "text",
    [
        ID.hex()[:-1],
        ID.hex() + "00",
        UETR.replace("-49", "-19"),
        "x" * 141,
        "",
        " \u200f ",
        "a\0b",
        "\U0001fae9",
    ],
)
def test_mistyped_id_is_not_treated_as_reference(text: str) -> None:
    with pytest.raises(Refused):
        tx_builder.parse_id(text)


def test_dual_approval_requires_second_reviewer() -> None:
    """Payments above the threshold would wait for a second reviewer until they expire."""
    fields: dict[str, Any] = {"account": PAYER, "present": None, "id": ID, "now_ms": NOW_MS}
    fields["two_above"] = {"USD": "5000.00"}
    for reviewers in ([], [PAYER]):
        with pytest.raises(Refused, match="at least one reviewer besides"):
            hold_builder.build_reviewer_appointment(NETWORK.terms, deciders=reviewers, **fields)
    assert hold_builder.build_reviewer_appointment(
        NETWORK.terms, deciders=[CREDITOR], **fields
    ).two_above
