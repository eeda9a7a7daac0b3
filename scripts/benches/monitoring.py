"""Measure what the five starter monitoring rules flag in the reference month, if every bank uses
them unchanged. A case is detected if any of its payments is flagged.
"""

import argparse
from collections import defaultdict

from rich.console import Console
from rich.table import Table

from tallystick.services.fraud.history.cells import parse_account
from tallystick.services.fraud.monitoring.backtest import Backtest, Finding
from tallystick.services.fraud.monitoring.backtest_report import format_text_report
from tallystick.services.fraud.monitoring.quantities import Asset
from tallystick.services.fraud.monitoring.rule_file import parse_rules
from tallystick.services.fraud.monitoring.starter_rules import render_starter_rules
from tallystick.services.fraud.payment_record import (
    CustomerKind,
    LabelledPayment,
    ObservedPayment,
    PaymentResult,
)
from tallystick.services.fraud.reference_month import DEFAULT_SEED, Month, generate_month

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


def main(words: list[str]) -> int:
    parser = argparse.ArgumentParser(prog="bench monitoring", description=__doc__)
    parser.add_argument("--seed", type=int, default=DEFAULT_SEED)
    month = generate_month(seed=parser.parse_args(words).seed)
    backtest, detected = backtest_starter_rules(month)
    backtest.examples.clear()
    print(*format_text_report(backtest), sep="\n")
    table = Table("pattern", "cases", "any rule", *backtest.rules, title="Detected cases", box=None)
    for pattern in sorted(backtest.patterns):
        cases = {
            payment.case
            for payment in month.test
            if payment.is_fraud and payment.pattern == pattern
        }
        detected_by_rule = [cases & detected[name] for name in backtest.rules]
        table.add_row(
            pattern,
            *(
                str(len(case_ids))
                for case_ids in (cases, set().union(*detected_by_rule), *detected_by_rule)
            ),
        )
    Console(width=130).print(table)
    return 0
