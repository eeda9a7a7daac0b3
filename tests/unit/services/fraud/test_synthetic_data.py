"""Synthetic training data is deterministic per seed, in ledger order, and not separable by
amount.
"""

from collections import Counter
from itertools import pairwise

import pytest

from tallystick.services.fraud.payment_record import LabelledPayment, PaymentResult
from tallystick.services.fraud.synthetic.fraud_patterns import HELD_OUT_PATTERNS, TRAINING_PATTERNS
from tests.unit.services.fraud.simple_towns import generate_payments


def generate_sample(seed: int = 1, **options: object) -> list[LabelledPayment]:
    return generate_payments(seed, days=6, people=150, **options)


def test_generation_is_deterministic_per_seed() -> None:
    assert generate_sample() == generate_sample()
    assert generate_sample() != generate_sample(2)


@pytest.mark.parametrize("seed", range(4))
def test_payments_are_valid_and_in_ledger_order(seed: int) -> None:
    payments = [labelled.payment for labelled in generate_sample(seed)]
    assert len(payments) > 300
    for earlier, later in pairwise(payments):
        assert earlier.position < later.position
        assert earlier.time_ms <= later.time_ms
    assert all(payment.payer != payment.payee for payment in payments)
    assert all(payment.amount_minor > 0 for payment in payments)


def test_payments_above_limit_are_refused() -> None:
    over_limit = [
        labelled
        for labelled in generate_payments(5, 20, 400)
        if labelled.payment.amount_minor > labelled.payment.limit_minor
    ]
    assert over_limit
    assert {labelled.payment.result for labelled in over_limit} == {PaymentResult.REJECTED}


@pytest.mark.parametrize("patterns", [TRAINING_PATTERNS, HELD_OUT_PATTERNS])
def test_exactly_the_requested_patterns_occur(
    patterns: dict[str, object],
) -> None:
    payments = generate_sample(patterns=patterns, cases_a_day=8)
    assert {labelled.pattern for labelled in payments} == {"", *patterns}


def test_amount_does_not_predict_label() -> None:
    """For any amount threshold, either most payments above it are legitimate or it catches little
    fraud.
    """
    payments = generate_payments(3, 20, 400)
    labels = Counter(labelled.is_fraud for labelled in payments)
    by_amount = sorted(payments, key=lambda labelled: -labelled.payment.amount_minor)
    fraud_count = 0
    for count, labelled in enumerate(by_amount, 1):
        fraud_count += labelled.is_fraud
        assert fraud_count / count < 0.8 or fraud_count / labels[True] < 0.35
