"""Tests that a valid receipt for a different payment fails verification when the caller specifies
the expected payment details.
"""

from decimal import Decimal

import pytest
from msgspec.structs import replace

from tallystick.network.proofs.payment_details import parse_account, parse_id, to_payment_id
from tallystick.network.proofs.receipts import Receipt
from tallystick.network.proofs.verification_result import EXIT_NOT_VERIFIED
from tallystick.network.proofs.verifier import verify_receipt
from tallystick.network.wire.errors import Refused
from tallystick.network.wire.transactions import Transfer
from tallystick.network.wire.transactions.codec import decode
from tests.unit.network.proofs.evidence import (
    GENESIS,
    REJECTED,
    SETTLED,
    Chain,
    ExecutionResult,
    make_payment,
    opening,
    sign_transaction,
)


def make_receipt(said=SETTLED, transaction=None) -> Receipt:
    chain = Chain()
    chain.add([(transaction or make_payment(7), said)])
    return chain.receipt(1, 0)


@pytest.fixture(scope="module")
def receipt() -> Receipt:
    return make_receipt()


def decode_transfer(receipt: Receipt) -> Transfer:
    transaction = decode(receipt.transaction)
    assert isinstance(transaction, Transfer)
    return transaction


def test_verification_result_reports_payment_details(receipt: Receipt) -> None:
    verdict, transfer = verify_receipt(receipt, GENESIS), decode_transfer(receipt)
    assert (verdict.payer, verdict.payee) == (transfer.account, transfer.creditor)
    assert (verdict.amount, verdict.asset) == (Decimal("125.50"), "USD")
    assert (verdict.amount_minor, verdict.id) == (12_550, transfer.id)
    assert f"125.50 USD from {transfer.account.hex()}" in str(verdict)


def test_expected_values_accept_every_input_form(receipt: Receipt) -> None:
    transfer = decode_transfer(receipt)
    for account, reference, amount in (
        (transfer.creditor, transfer.id, "125.50"),
        (transfer.creditor.hex(), transfer.id.hex(), "125.5"),
        ("0x" + transfer.creditor.hex().upper(), transfer.id, Decimal("125.5")),
    ):
        verdict = verify_receipt(
            receipt,
            GENESIS,
            payee=account,
            payer=transfer.account,
            amount=amount,
            asset="USD",
            reference=reference,
        )
        assert verdict.ok, verdict.failed
        names = [check.name for check in verdict.checks][-6:]
        assert names == ["settled", "payee", "payer", "amount", "asset", "reference"]
        assert verdict.amount_minor == 12_550


@pytest.mark.parametrize(
    "expected",
    [
        {"payee": "00" * 20},
        {"payer": bytes(20)},
        {"amount": "125.51"},
        {"asset": "EUR"},
        {"reference": "INV-7"},
        {"reference": bytes(32)},
    ],
)
def test_mismatched_expected_value_fails_corresponding_check(
    receipt: Receipt, expected: dict
) -> None:
    verdict = verify_receipt(receipt, GENESIS, **expected)
    assert (verdict.ok, verdict.exit_code) == (False, EXIT_NOT_VERIFIED)
    assert verdict.failed.name == next(iter(expected))
    assert "expected" in verdict.failed.sentence
    assert (verdict.payer, verdict.payee, verdict.amount, verdict.id) == (None,) * 4


@pytest.mark.parametrize(
    ("expected", "said"),
    [
        ({"amount": 125.5}, "float 125.5"),
        ({"amount": "125,50"}, "125,50"),
        ({"payee": "bank-b"}, "bank-b"),
        ({"payee": b"x" * 33}, "public key"),
        ({"reference": 7}, "int 7"),
        ({"asset": b"USD"}, "bytes"),
        ({"amount": True}, "bool"),
    ],
)
def test_unparsable_expectation_fails_verification(
    receipt: Receipt, expected: dict, said: str
) -> None:
    verdict = verify_receipt(receipt, GENESIS, **expected)
    assert not verdict.ok
    assert said in verdict.failed.sentence


def test_rejected_payment_verifies_but_fails_expectations() -> None:
    rejected = make_receipt(REJECTED)
    assert verify_receipt(rejected, GENESIS).ok
    verdict = verify_receipt(rejected, GENESIS, payee=decode_transfer(rejected).creditor)
    assert verdict.failed.name == "settled"


def test_non_payment_transaction_has_no_payment_details() -> None:
    open_receipt = make_receipt(
        ExecutionResult(opened=bytes(range(20))), sign_transaction(opening())
    )
    verdict = verify_receipt(open_receipt, GENESIS)
    assert verdict.ok, verdict.failed
    assert (verdict.payment, verdict.payer, verdict.amount) == (None, None, None)
    assert (
        "is not a payment" in verify_receipt(open_receipt, GENESIS, amount="1.00").failed.sentence
    )


def test_forged_receipt_fails_before_expected_values_are_checked(receipt: Receipt) -> None:
    forged = replace(receipt, outcome=replace(receipt.outcome, index=1))
    assert (
        verify_receipt(forged, GENESIS, payee=decode_transfer(receipt).creditor).failed.name
        == verify_receipt(forged, GENESIS).failed.name
    )


def test_receipt_repr_uses_hex(receipt: Receipt) -> None:
    text = repr(receipt)
    assert receipt.outcome.id.hex() in text
    assert "SETTLED" in text
    for value in (receipt, receipt.outcome, receipt.block, verify_receipt(receipt, GENESIS)):
        assert "b'" not in repr(value)
        assert "\\x" not in repr(value)


def test_id_parsing_is_case_insensitive_and_ascii_only() -> None:
    uetr = "97ed4827-7b6f-4491-a06f-b548d5a7512d"
    assert parse_id(uetr.upper()) == parse_id(uetr)
    assert parse_id("0X" + "AB" * 32) == b"\xab" * 32
    assert parse_account("0X" + "AB" * 20) == b"\xab" * 20
    for text in ("٠" * 40, "ab" * 19, ""):
        with pytest.raises(Refused):
            parse_account(text)
    with pytest.raises(Refused, match="your own reference as a string"):
        to_payment_id(b"INV-7")
