"""A fingerprint stays out of the field that released SDKs read as a payment's reference."""

from dataclasses import replace
from types import SimpleNamespace

import pytest

from tallystick.network.iso20022.xml_element import Amount
from tallystick.network.proofs.payment_refs import get_payment_reference
from tallystick.services.iso.payment import approval_stage
from tallystick.services.iso.payment.payment_signer import PaymentSigner, SigningTerms
from tallystick.services.iso.payment.routed_payment import RoutedPayment
from tallystick.wallet.core.tx_builder import has_same_intent
from tests.unit.wallet.networks import NOW_MS, small_network

FINGERPRINT = b"f" * 32
QUEUE = SimpleNamespace(
    is_for_customer=False, settle_by_ms=NOW_MS + 60_000, priority=1, earliest_ms=0
)


@pytest.mark.parametrize(("may_hold", "queue"), [(False, None), (True, None), (True, QUEUE)])
def test_payment_within_one_bank_has_no_reference(monkeypatch, may_hold, queue):
    monkeypatch.setattr(approval_stage, "compute_fingerprints", lambda *_: [FINGERPRINT])
    wallet = SimpleNamespace(
        terms=small_network().terms, account=b"a" * 20, digester=None, sign=lambda draft: draft
    )
    signer = SimpleNamespace(wallet=wallet, sign=lambda *args: PaymentSigner.sign(signer, *args))
    row, route = SimpleNamespace(number=1, key=b"i" * 32), SimpleNamespace(bank=1, payee=b"b" * 20)
    terms = SigningTerms(NOW_MS, 30_000, may_hold=may_hold, queue=queue)
    payment = RoutedPayment(row, None, Amount("USD", 100), route, terms)
    sign = approval_stage.ApprovalStage(None, signer, None).sign_payments
    transaction = sign([payment])[1]
    assert get_payment_reference(transaction) == b""
    plain = replace(payment, terms=replace(terms, may_hold=False, queue=None))
    assert has_same_intent(transaction, sign([plain])[1])
    transaction = sign([replace(payment, root=b"r" * 32)])[1]
    assert get_payment_reference(transaction) == b"r" * 32
    assert (transaction.payload_root == FINGERPRINT) == may_hold
