"""Adds rules R01, R02 and R04 to a replay of limit rows, for changes of limits or tiers."""

from tallystick.common.time_units import DAY_S
from tallystick.contracts.aml.active_limits import NO_LIMITS, ActiveRules
from tallystick.contracts.aml.evaluation import apply_review_rule, evaluate
from tallystick.contracts.aml.rolling_window import Window, hours_since_epoch
from tallystick.contracts.aml.rule_outcome import HOLD, REJECT
from tallystick.contracts.aml.rules.rolling_total import R04
from tallystick.contracts.aml.what_if import PastPayment, RowResult, RowSimulation
from tallystick.network.proofs.aml_findings import Finding2, Unit


class BasicLimitSimulation:
    """Applies the basic limits to each payment, and then the limit rows if it passes them."""

    def __init__(self, rules: ActiveRules, rows: RowSimulation) -> None:
        self._rules, self._rows = rules, rows
        self._sent_windows: dict[tuple[bytes, str], Window] = {}

    def apply(self, payment: PastPayment) -> RowResult:
        """Evaluate a payment, and count it unless it is held or rejected."""
        if not payment.sent:
            return self._rows.apply(payment)
        payer = payment.sent[0].debtor
        asset = payment.sent[0].asset
        hour = hours_since_epoch(payment.time_ms)
        limits = self._rules.get((asset, self._rows.accounts[payer].tier), NO_LIMITS)
        window = self._sent_windows.get((payer, asset)) or Window(hour, 0, 0)
        amount_minor = sum(leg.amount_minor for leg in payment.sent)
        findings, reason = evaluate(limits, amount_minor, window.sent_minor(hour))
        if reason is None:
            result = self._rows.apply(payment)
            if result.action < HOLD:
                self._sent_windows[payer, asset] = window.with_payment(hour, amount_minor)
            return result
        is_held = False
        if payment.may_wait:
            _, is_held = apply_review_rule(limits, findings, amount_minor)
        action = HOLD if is_held else REJECT
        worst_finding = max(findings, key=lambda finding: finding.outcome)
        window_s = DAY_S if worst_finding.rule == R04 else 0
        row_finding = Finding2(
            worst_finding.rule,
            worst_finding.version,
            action,
            Unit.MINOR,
            window_s,
            worst_finding.observed_minor,
            worst_finding.threshold_minor,
            headroom=0,
        )
        return RowResult(action, payer, row_finding)
