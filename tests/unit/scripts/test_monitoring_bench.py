"""The starter monitoring rules stay within their alert budget on the reference month."""

import pytest

from benches.monitoring import backtest_starter_rules
from tallystick.services.fraud.reference_month import generate


@pytest.mark.slow
def test_each_starter_rule_detects_its_pattern_and_together_they_flag_at_most_one_percent():
    month = generate()
    test, detected = backtest_starter_rules(month)
    assert test.total.payments == len(month.test)
    assert test.flagged.payments * 100 <= test.total.payments
    for rule, pattern in (
        ("large-payment-to-new-payee", "impersonation"),
        ("fan-in", "mule"),
        ("pass-through", "mule"),
        ("structuring", "structuring"),
        ("dormant-account", "dormant_takeover"),
    ):
        assert any(each.case in detected[rule] for each in month.test if each.is_fraud and each.pattern == pattern), rule  # fmt: skip
