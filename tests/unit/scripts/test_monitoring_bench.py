"""The starter monitoring rules stay within their alert budget on the reference month."""

from benches.monitoring import backtest_starter_rules
from tallystick.services.fraud.reference_month import generate_month


def test_starter_rules_detect_patterns_within_alert_budget():
    month = generate_month()
    backtest, detected = backtest_starter_rules(month)
    assert backtest.total.payments == len(month.test)
    assert backtest.flagged.payments * 100 <= backtest.total.payments
    for rule, pattern in (
        ("large-payment-to-new-payee", "impersonation"),
        ("fan-in", "mule"),
        ("pass-through", "mule"),
        ("structuring", "structuring"),
        ("dormant-account", "dormant_takeover"),
    ):
        assert any(
            payment.case in detected[rule]
            for payment in month.test
            if payment.is_fraud and payment.pattern == pattern
        ), rule
