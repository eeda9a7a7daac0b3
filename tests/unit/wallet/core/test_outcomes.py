"""Outcomes report what was paid and have a readable string form."""

from dataclasses import replace
from decimal import Decimal

import pytest

from tallystick.network.proofs.json_format import receipt_to_bytes
from tallystick.network.proofs.receipts import Status
from tallystick.network.wire.errors import Refused
from tallystick.network.wire.ids import PaymentId
from tallystick.network.wire.reason_codes import RejectReason
from tallystick.wallet.core import approvals, tx_builder
from tallystick.wallet.core.outcomes import (
    DeadlineEvidence,
    Expired,
    Interim,
    Rejected,
    Settled,
    mark_as_earlier_attempt,
)
from tallystick.wallet.core.signed_transaction import Signed, encode_signed
from tallystick.wallet.errors import BadProof, NotAccepted, NotSent, WalletError
from tallystick.wallet.verification import proof_files
from tallystick.wallet.verification.receipt_outcomes import outcome_from_receipt
from tallystick.wallet.verification.response_checks import Checker
from tests.unit.wallet.fake_node import FakeLedger
from tests.unit.wallet.networks import NOW_MS, small_network

NETWORK = small_network()
PAYER, PAYEE = NETWORK.accounts[1:]
EXPONENTS = {"USD": 2}


def make_signed_transfer() -> Signed:
    transaction = tx_builder.transfer(
        NETWORK.terms,
        account=PAYER,
        creditor=PAYEE,
        amount="4.00",
        asset="USD",
        id=PaymentId(bytes(32)),
        now_ms=NOW_MS,
    )
    digest = NETWORK.digester.digest(transaction)
    return encode_signed(
        approvals.sign_transaction(transaction, digest, NETWORK.signers[1]), NETWORK.digester
    )


@pytest.mark.parametrize("reason", [None, RejectReason.INSUFFICIENT_FUNDS])
def test_outcome_reports_payer_payee_and_amount(reason: RejectReason | None) -> None:
    ledger, signed = FakeLedger(NETWORK), make_signed_transfer()
    ledger.add_block([signed.raw], reason)
    outcome = outcome_from_receipt(ledger.receipts[signed.reference.body_id], EXPONENTS)
    assert isinstance(outcome, Rejected if reason else Settled)
    assert (outcome.payer, outcome.payee, outcome.amount, outcome.amount_minor, outcome.asset) == (
        PAYER,
        PAYEE,
        Decimal("4.00"),
        400,
        "USD",
    )
    assert outcome.height == 1
    line = str(outcome)
    assert f"4.00 USD from {PAYER.hex()} to {PAYEE.hex()}" in line
    assert line.startswith("rejected (INSUFFICIENT_FUNDS)" if reason else "settled")
    assert "b'" not in repr(outcome)
    assert bytes(32).hex() in repr(outcome.reference)


def make_proven_outcome(reason=None, signers=3, height=0, **fields):
    ledger, signed = FakeLedger(NETWORK), make_signed_transfer()
    ledger.height = height
    ledger.add_block([signed.raw], reason, signers, **fields)
    return outcome_from_receipt(ledger.receipts[signed.reference.body_id], EXPONENTS)


@pytest.mark.parametrize(
    ("kind", "reason", "said"),
    [
        (Settled, None, {}),
        (Rejected, RejectReason.INSUFFICIENT_FUNDS, {}),
        (Expired, RejectReason.NOBODY_DECIDED, {"status": Status.EXPIRED}),
        (Interim, RejectReason.INSUFFICIENT_FUNDS, {"status": Status.QUEUED, "final": False}),
    ],
)
def test_outcome_equality_ignores_certificate(kind, reason, said) -> None:
    first, second = (make_proven_outcome(reason, signers, **said) for signers in (3, 4))
    assert isinstance(first, kind)
    assert first.receipt != second.receipt
    assert first == second == mark_as_earlier_attempt(second)
    assert len({first, second}) == 1
    assert first != make_proven_outcome(reason, height=1, **said)
    assert first != make_proven_outcome(RejectReason.DENIED)
    assert first != first.reference


def test_equality_of_expired_outcomes_ignores_reporting_nodes() -> None:
    reference = make_signed_transfer().reference
    first, second = (
        Expired(reference, None, DeadlineEvidence(NOW_MS, 7, nodes)) for nodes in ("ab", "cd")
    )
    assert first == second
    assert first != replace(first, reference=replace(reference, id=bytes([1]) * 32))


def test_outcome_checker_uses_asset_decimals_of_network() -> None:
    ledger, signed = FakeLedger(NETWORK), make_signed_transfer()
    ledger.add_block([signed.raw])
    raw = ledger.encode_bundles([signed.reference.body_id])[0]
    checker = Checker(NETWORK.genesis)
    bundle = checker.bundle("n", raw)
    outcome = checker.bundle_item("n", bundle, bundle.items[0], signed)
    assert outcome.amount == Decimal("4.00")


@pytest.mark.parametrize(
    "wrong",
    [
        lambda: tx_builder.parse_account("x"),
        lambda: tx_builder.parse_id(" "),
        lambda: NETWORK.terms.minor("1", "XYZ"),
        lambda: approvals.from_bytes(b"{}", NETWORK.digester),
        lambda: tx_builder.validate_account_keys((), 1),
    ],
)
def test_core_refusals_are_instances_of_both_error_classes(wrong) -> None:
    with pytest.raises(NotSent) as caught:
        wrong()
    assert isinstance(caught.value, Refused)
    assert isinstance(caught.value, WalletError)
    assert isinstance(caught.value, NotAccepted)
    assert caught.value.code == caught.value.reason.code
    assert isinstance(caught.value.facts, dict)


@pytest.mark.parametrize("read", [proof_files.receipt_from_bytes, proof_files.absence_from_bytes])
@pytest.mark.parametrize("data", [b"", b"{}", b"[1, 2", b"\xff\xfe", b"[" * 10_000])
def test_invalid_proof_file_raises_bad_proof_error(read, data: bytes) -> None:
    with pytest.raises(BadProof) as caught:
        read(data)
    assert isinstance(caught.value, Refused)
    assert isinstance(caught.value, WalletError)
    assert caught.value.code in str(caught.value)


def test_receipt_file_round_trips() -> None:
    ledger, signed = FakeLedger(NETWORK), make_signed_transfer()
    ledger.add_block([signed.raw])
    receipt = ledger.receipts[signed.reference.body_id]
    assert proof_files.receipt_from_bytes(receipt_to_bytes(receipt)) == receipt
