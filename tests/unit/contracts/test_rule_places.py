"""Checks that each AML rule is supported everywhere. A new entry in `RULES_KNOWN` fails these tests
until every component handles it.
"""

from pathlib import Path

import pytest

from tallystick.contracts.aml.active_limits import Limits, active_rules
from tallystick.contracts.aml.evaluation import _REASONS, evaluate
from tallystick.contracts.aml.explanations import _OBSERVES
from tallystick.network.proofs.governance_records import FIRST_LIMITS, GenesisLimit, GenesisLimits
from tallystick.network.wire.genesis import RULES_KNOWN

ROOT = Path(__file__).resolve().parents[3]
RULE = pytest.mark.parametrize("rule", RULES_KNOWN)


def limits_of(rule: int) -> Limits:
    """Return the active limits when only `rule` is configured."""
    record = FIRST_LIMITS.encode(GenesisLimits(1, (GenesisLimit(rule, 1, 0, "USD", 0, 5),)))
    return active_rules(record, 1)["USD", 0]


@RULE
def test_a_rule_that_is_set_is_in_force(rule):
    assert limits_of(rule) != Limits()


@RULE
def test_a_rule_has_a_finding_with_its_number(rule):
    findings, _ = evaluate(limits_of(rule), 1, 0)
    assert rule in {finding.rule for finding in findings}


@RULE
def test_a_rule_has_a_reason_of_its_own_and_words(rule):
    reason = _REASONS[rule]
    assert f"R{rule:02}" in reason.sentence
    assert reason.code in (ROOT / "js/src/reasons.js").read_text()
    assert _OBSERVES[rule]


@RULE
def test_a_rule_stands_in_the_glossary(rule):
    assert f"R{rule:02}" in (ROOT / "GLOSSARY.md").read_text()
