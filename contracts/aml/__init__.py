"""Anti-money-laundering (AML) rules that the ledger enforces.

`active_rules` returns the rules in force at a block height, and `evaluate` applies them to a
payment.
"""

from tallystick.contracts.aml.evaluate import evaluate
from tallystick.contracts.aml.explain import explain
from tallystick.contracts.aml.model import RuleOutcome
from tallystick.contracts.aml.remaining import Headroom, headroom
from tallystick.contracts.aml.rule_set import ActiveRules, Limits, active_rules
from tallystick.contracts.aml.windows import Window

__all__ = [
    "ActiveRules",
    "Headroom",
    "Limits",
    "RuleOutcome",
    "Window",
    "active_rules",
    "evaluate",
    "explain",
    "headroom",
]
