"""Anti-money-laundering (AML) rules that the ledger enforces.

`active_rules` returns the rules in force at a block height, and `evaluation` applies them to a
payment.
"""

from tallystick.contracts.aml.active_limits import ActiveRules, Limits, active_rules
from tallystick.contracts.aml.evaluation import evaluate
from tallystick.contracts.aml.explanations import explain_finding
from tallystick.contracts.aml.headroom import Headroom, compute_headroom
from tallystick.contracts.aml.rolling_window import Window
from tallystick.contracts.aml.rule_outcome import RuleOutcome

__all__ = [
    "ActiveRules",
    "Headroom",
    "Limits",
    "RuleOutcome",
    "Window",
    "active_rules",
    "compute_headroom",
    "evaluate",
    "explain_finding",
]
