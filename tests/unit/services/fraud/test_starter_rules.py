"""The starter monitoring rules stay within their alert budget on the reference month. A case is
detected if any of its payments is flagged.
"""

from collections import defaultdict

from tallystick.services.fraud.history.cells import parse_account
from tallystick.services.fraud.monitoring.backtest import Backtest, Finding
from tallystick.services.fraud.monitoring.quantities import Asset
from tallystick.services.fraud.monitoring.rule_file import parse_rules
from tallystick.services.fraud.monitoring.starter_rules import render_starter_rules
from tallystick.services.fraud.payment_record import (
    CustomerKind,
    LabelledPayment,
    ObservedPayment,
    PaymentResult,
)
from tallystick.services.fraud.reference_month import Month, generate_month

_BANK = 0
"""Rules see only the bank's own customer, so one bank with all accounts gives the same matches."""


def backtest_starter_rules(month: Month) -> tuple[Backtest, dict[str, set[str]]]:
    """Return the backtest, and the ids of the cases that each rule detects."""
    payments = month.payments
    detected = defaultdict[str, set[str]](set)

    def record_finding(finding: Finding) -> None:
        for hit in finding.draft_hits:
            detected[hit.rule.name].add(payments[finding.payment.row].case)

    rules = parse_rules(
        render_starter_rules(_BANK, Asset("USD", 2), 10_000_00).encode(), "starter", {}
    )
    backtest = Backtest(rules, None, month.test_start_ms, record_finding)
    for row, payment in enumerate(payments):
        observed = ObservedPayment(
            row,
            payment.time_ms,
            parse_account(payment.payer),
            parse_account(payment.payee),
            "USD",
            payment.amount_minor,
            PaymentResult.SETTLED,
            bank=_BANK,
            payee_bank=_BANK,
            payer_kind=CustomerKind[payment.payer_kind.upper()],
            payee_kind=CustomerKind[payment.payee_kind.upper()],
        )
        backtest.add(
            LabelledPayment(
                observed, payment.pattern if payment.is_fraud else "", row=row, id=payment.id
            )
        )
    return backtest, detected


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
