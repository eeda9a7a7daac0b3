"""Synthetic training data is deterministic per seed, in ledger order, and not separable by
amount.
"""

from collections import Counter
from itertools import pairwise

import pytest

from tallystick.services.fraud.payment_record import LabelledPayment, PaymentResult
from tallystick.services.fraud.synthetic.dataset import generate_payments
from tallystick.services.fraud.synthetic.fraud_patterns import HELD_BACK, TRAINING_PATTERNS


def some(seed: int = 1, **wanted: object) -> list[LabelledPayment]:
    return generate_payments(seed, days=6, people=150, **wanted)


def test_the_same_seed_makes_the_same_days_and_another_one_makes_others() -> None:
    assert some() == some()
    assert some() != some(2)


@pytest.mark.parametrize("seed", range(4))
def test_payments_stand_in_ledger_order_and_blocks_share_their_time(seed: int) -> None:
    payments = [each.payment for each in some(seed)]
    assert len(payments) > 300
    for before, after in pairwise(payments):
        assert before.position < after.position
        assert before.time_ms <= after.time_ms
    assert all(each.payer != each.payee for each in payments)
    assert all(each.amount_minor > 0 for each in payments)


def test_what_is_above_the_limit_is_refused() -> None:
    over = [each for each in generate_payments(5, 20, 400) if each.payment.amount_minor > each.payment.limit_minor]  # fmt: skip
    assert over
    assert {each.payment.went for each in over} == {PaymentResult.REFUSED}


@pytest.mark.parametrize("patterns", [TRAINING_PATTERNS, HELD_BACK])
def test_every_pattern_of_a_table_happens_and_none_of_the_other(
    patterns: dict[str, object],
) -> None:
    days = some(patterns=patterns, cases_a_day=8)
    assert {each.pattern for each in days} == {"", *patterns}


def test_no_amount_gives_a_label_away() -> None:
    """For any amount threshold, either most payments above it are legitimate or it catches little
    fraud.
    """
    days = generate_payments(3, 20, 400)
    labels = Counter(each.is_fraud for each in days)
    by_amount = sorted(days, key=lambda each: -each.payment.amount_minor)
    found = 0
    for count, each in enumerate(by_amount, 1):
        found += each.is_fraud
        assert found / count < 0.8 or found / labels[True] < 0.35
