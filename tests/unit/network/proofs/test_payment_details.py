"""Tests that a valid receipt for a different payment fails verification when the caller specifies
the expected payment details.
"""

from decimal import Decimal

import pytest
from msgspec.structs import replace

from tallystick.network.proofs.payment_details import id_of, parse_account, parse_id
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
    Said,
    opening,
    payment,
    signed,
)


def receipt_of_one(said=SETTLED, transaction=None) -> Receipt:
    chain = Chain()
    chain.add([(transaction or payment(7), said)])
    return chain.receipt(1, 0)


@pytest.fixture(scope="module")
def receipt() -> Receipt:
    return receipt_of_one()


def paid(receipt: Receipt) -> Transfer:
    transaction = decode(receipt.transaction)
    assert isinstance(transaction, Transfer)
    return transaction


def test_a_verdict_says_who_paid_how_much_to_whom_and_under_which_id(receipt: Receipt) -> None:
    verdict, transfer = verify_receipt(receipt, GENESIS), paid(receipt)
    assert (verdict.payer, verdict.payee) == (transfer.account, transfer.creditor)
    assert (verdict.amount, verdict.asset) == (Decimal("125.50"), "USD")
    assert (verdict.amount_minor, verdict.id) == (12_550, transfer.id)
    assert f"125.50 USD from {transfer.account.hex()}" in str(verdict)


def test_what_is_expected_may_be_said_in_every_form(receipt: Receipt) -> None:
    transfer = paid(receipt)
    for account, reference, amount in (
        (transfer.creditor, transfer.id, "125.50"),
        (transfer.creditor.hex(), transfer.id.hex(), "125.5"),
        ("0x" + transfer.creditor.hex().upper(), transfer.id, Decimal("125.5")),
    ):
        verdict = verify_receipt(
            receipt, GENESIS, payee=account, payer=transfer.account, amount=amount, asset="USD", reference=reference
        )  # fmt: skip
        assert verdict.ok, verdict.failed
        names = [check.name for check in verdict.checks][-6:]
        assert names == ["settled", "payee", "payer", "amount", "asset", "reference"]
        assert verdict.amount_minor == 12_550


@pytest.mark.parametrize(
    "expected",
    [{"payee": "00" * 20}, {"payer": bytes(20)}, {"amount": "125.51"}, {"asset": "EUR"}, {"reference": "INV-7"},
     {"reference": bytes(32)}],
)  # fmt: skip
def test_somebody_elses_receipt_is_not_ok_and_the_check_names_why(
    receipt: Receipt, expected: dict
) -> None:
    verdict = verify_receipt(receipt, GENESIS, **expected)
    assert (verdict.ok, verdict.exit_code) == (False, EXIT_NOT_VERIFIED)
    assert verdict.failed.name == next(iter(expected))
    assert "expected" in verdict.failed.sentence
    assert (verdict.payer, verdict.payee, verdict.amount, verdict.id) == (None,) * 4


@pytest.mark.parametrize(
    ("expected", "said"),
    [({"amount": 125.5}, "float 125.5"), ({"amount": "125,50"}, "125,50"), ({"payee": "bank-b"}, "bank-b"),
     ({"payee": b"x" * 33}, "public key"), ({"reference": 7}, "int 7"), ({"asset": b"USD"}, "bytes"),
     ({"amount": True}, "bool")],
)  # fmt: skip
def test_an_expectation_that_cannot_be_read_is_never_met(
    receipt: Receipt, expected: dict, said: str
) -> None:
    verdict = verify_receipt(receipt, GENESIS, **expected)
    assert not verdict.ok
    assert said in verdict.failed.sentence


def test_a_rejected_payment_is_genuine_and_pays_nobody() -> None:
    rejected = receipt_of_one(REJECTED)
    assert verify_receipt(rejected, GENESIS).ok
    verdict = verify_receipt(rejected, GENESIS, payee=paid(rejected).creditor)
    assert verdict.failed.name == "settled"


def test_a_transaction_that_moves_no_money_is_no_payment() -> None:
    opened = receipt_of_one(Said(opened=bytes(range(20))), signed(opening()))
    verdict = verify_receipt(opened, GENESIS)
    assert verdict.ok, verdict.failed
    assert (verdict.payment, verdict.payer, verdict.amount) == (None, None, None)
    assert "is not a payment" in verify_receipt(opened, GENESIS, amount="1.00").failed.sentence


def test_a_forged_receipt_fails_before_anything_is_compared(receipt: Receipt) -> None:
    forged = replace(receipt, outcome=replace(receipt.outcome, index=1))
    assert (
        verify_receipt(forged, GENESIS, payee=paid(receipt).creditor).failed.name
        == verify_receipt(forged, GENESIS).failed.name
    )


def test_receipts_print_as_hex_and_short(receipt: Receipt) -> None:
    said = repr(receipt)
    assert receipt.outcome.id.hex() in said
    assert "SETTLED" in said
    for value in (receipt, receipt.outcome, receipt.block, verify_receipt(receipt, GENESIS)):
        assert "b'" not in repr(value)
        assert "\\x" not in repr(value)


def test_ids_and_accounts_are_read_in_either_case_and_only_from_ascii() -> None:
    uetr = "97ed4827-7b6f-4491-a06f-b548d5a7512d"
    assert parse_id(uetr.upper()) == parse_id(uetr)
    assert parse_id("0X" + "AB" * 32) == b"\xab" * 32
    assert parse_account("0X" + "AB" * 20) == b"\xab" * 20
    for text in ("٠" * 40, "ab" * 19, ""):
        with pytest.raises(Refused):
            parse_account(text)
    with pytest.raises(Refused, match="your own reference as a string"):
        id_of(b"INV-7")
