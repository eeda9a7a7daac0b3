"""Measure what the five starter monitoring rules flag in the reference month, if every bank uses
them unchanged. A case is detected if any of its payments is flagged.
"""

import argparse
from collections import defaultdict

from rich.console import Console
from rich.table import Table

from tallystick.services.fraud.history.cells import account_of
from tallystick.services.fraud.monitoring.backtest import Backtest, Finding
from tallystick.services.fraud.monitoring.backtest_report import report_lines
from tallystick.services.fraud.monitoring.quantities import Asset
from tallystick.services.fraud.monitoring.rule_file import parse_rules
from tallystick.services.fraud.monitoring.starter_rules import starter_rules
from tallystick.services.fraud.payment_record import (
    CustomerKind,
    LabelledPayment,
    ObservedPayment,
    PaymentResult,
)
from tallystick.services.fraud.reference_month import DEFAULT_SEED, Month, generate

_BANK = 0
"""Rules see only the bank's own customer, so one bank with all accounts gives the same matches."""


def backtest_starter_rules(month: Month) -> tuple[Backtest, dict[str, set[str]]]:
    """Return the backtest, and the ids of the cases that each rule detects."""
    payments = month.payments
    detected = defaultdict[str, set[str]](set)

    def record(found: Finding) -> None:
        for hit in found.draft:
            detected[hit.rule.name].add(payments[found.payment.row].case)

    rules = parse_rules(starter_rules(_BANK, Asset("USD", 2), 10_000_00).encode(), "starter", {})
    test = Backtest(rules, None, month.test_start_ms, record)
    for row, each in enumerate(payments):
        observed = ObservedPayment(
            row, each.time_ms, account_of(each.payer), account_of(each.payee), "USD",
            each.amount_minor, PaymentResult.SETTLED, bank=_BANK, payee_bank=_BANK,
            payer_kind=CustomerKind[each.payer_kind.upper()],
            payee_kind=CustomerKind[each.payee_kind.upper()],
        )  # fmt: skip
        test.add(LabelledPayment(observed, each.pattern * each.is_fraud, row=row, id=each.id))
    return test, detected


def main(words: list[str]) -> int:
    parser = argparse.ArgumentParser(prog="bench monitoring", description=__doc__)
    parser.add_argument("--seed", type=int, default=DEFAULT_SEED)
    month = generate(seed=parser.parse_args(words).seed)
    test, detected = backtest_starter_rules(month)
    test.examples.clear()
    print(*report_lines(test), sep="\n")
    table = Table("pattern", "cases", "any rule", *test.rules, title="Detected cases", box=None)
    for pattern in sorted(test.patterns):
        cases = {each.case for each in month.test if each.is_fraud and each.pattern == pattern}
        found = [cases & detected[name] for name in test.rules]
        table.add_row(pattern, *(str(len(each)) for each in (cases, set().union(*found), *found)))
    Console(width=130).print(table)
    return 0
