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
    before,
)
from tallystick.wallet.core.signed_transaction import Signed, seal
from tallystick.wallet.errors import BadProof, NotSent, NotTaken, WalletError
from tallystick.wallet.verification import proof_files
from tallystick.wallet.verification.response_checks import Checker, outcome_of
from tests.unit.wallet.fake_node import Ledger
from tests.unit.wallet.networks import NOW_MS, small_network

NETWORK = small_network()
PAYER, PAYEE = NETWORK.accounts[1:]
EXPONENTS = {"USD": 2}


def sealed() -> Signed:
    transaction = tx_builder.transfer(
        NETWORK.terms, account=PAYER, creditor=PAYEE, amount="4.00", asset="USD", id=PaymentId(bytes(32)), now_ms=NOW_MS
    )  # fmt: skip
    digest = NETWORK.digester.digest(transaction)
    return seal(approvals.signed_by(transaction, digest, NETWORK.signers[1]), NETWORK.digester)


@pytest.mark.parametrize("reason", [None, RejectReason.INSUFFICIENT_FUNDS])
def test_an_outcome_says_what_is_paid_by_whom_to_whom(reason: RejectReason | None) -> None:
    ledger, ours = Ledger(NETWORK), sealed()
    ledger.order([ours.raw], reason)
    outcome = outcome_of(ledger.receipts[ours.reference.body_id], EXPONENTS)
    assert isinstance(outcome, Rejected if reason else Settled)
    assert (outcome.payer, outcome.payee, outcome.amount, outcome.amount_minor, outcome.asset) == (
        PAYER, PAYEE, Decimal("4.00"), 400, "USD",
    )  # fmt: skip
    assert outcome.height == 1
    line = str(outcome)
    assert f"4.00 USD from {PAYER.hex()} to {PAYEE.hex()}" in line
    assert line.startswith("rejected (INSUFFICIENT_FUNDS)" if reason else "settled")
    assert "b'" not in repr(outcome)
    assert bytes(32).hex() in repr(outcome.reference)


def proven(reason=None, signers=3, height=0, **said):
    ledger, ours = Ledger(NETWORK), sealed()
    ledger.height = height
    ledger.order([ours.raw], reason, signers, **said)
    return outcome_of(ledger.receipts[ours.reference.body_id], EXPONENTS)


@pytest.mark.parametrize(
    ("kind", "reason", "said"),
    [(Settled, None, {}),
     (Rejected, RejectReason.INSUFFICIENT_FUNDS, {}),
     (Expired, RejectReason.NOBODY_DECIDED, {"status": Status.EXPIRED}),
     (Interim, RejectReason.INSUFFICIENT_FUNDS, {"status": Status.QUEUED, "final": False})],
)  # fmt: skip
def test_an_outcome_is_the_same_whichever_certificate_proves_it(kind, reason, said) -> None:
    first, second = (proven(reason, signers, **said) for signers in (3, 4))
    assert isinstance(first, kind)
    assert first.receipt != second.receipt
    assert first == second == before(second)
    assert len({first, second}) == 1
    assert first != proven(reason, height=1, **said)
    assert first != proven(RejectReason.DENIED)
    assert first != first.reference


def test_an_expiry_is_the_same_whichever_nodes_tell_of_it() -> None:
    ours = sealed().reference
    first, second = (
        Expired(ours, None, DeadlineEvidence(NOW_MS, 7, nodes)) for nodes in ("ab", "cd")
    )
    assert first == second
    assert first != replace(first, reference=replace(ours, id=bytes([1]) * 32))


def test_the_checker_knows_the_networks_decimals() -> None:
    ledger, ours = Ledger(NETWORK), sealed()
    ledger.order([ours.raw])
    raw = ledger.bundles([ours.reference.body_id])[0]
    checker = Checker(NETWORK.genesis)
    bundle = checker.bundle("n", raw)
    outcome = checker.bundle_item("n", bundle, bundle.items[0], ours)
    assert outcome.amount == Decimal("4.00")


@pytest.mark.parametrize(
    "wrong",
    [lambda: tx_builder.parse_account("x"), lambda: tx_builder.parse_id(" "), lambda: NETWORK.terms.minor("1", "XYZ"),
     lambda: approvals.from_bytes(b"{}", NETWORK.digester), lambda: tx_builder.account_keys((), 1)],
)  # fmt: skip
def test_refusals_of_the_core_are_the_sdks_own_errors_and_refused_too(wrong) -> None:
    with pytest.raises(NotSent) as caught:
        wrong()
    assert isinstance(caught.value, Refused)
    assert isinstance(caught.value, WalletError)
    assert isinstance(caught.value, NotTaken)
    assert caught.value.code == caught.value.reason.code
    assert isinstance(caught.value.facts, dict)


@pytest.mark.parametrize("read", [proof_files.receipt_from_bytes, proof_files.absence_from_bytes])
@pytest.mark.parametrize("data", [b"", b"{}", b"[1, 2", b"\xff\xfe", b"[" * 10_000])
def test_a_file_that_is_no_proof_is_an_error_of_the_sdk_and_refused_too(read, data: bytes) -> None:
    with pytest.raises(BadProof) as caught:
        read(data)
    assert isinstance(caught.value, Refused)
    assert isinstance(caught.value, WalletError)
    assert caught.value.code in str(caught.value)


def test_a_receipts_file_is_read() -> None:
    ledger, ours = Ledger(NETWORK), sealed()
    ledger.order([ours.raw])
    receipt = ledger.receipts[ours.reference.body_id]
    assert proof_files.receipt_from_bytes(receipt_to_bytes(receipt)) == receipt
