"""Checks that each AML rule is supported everywhere. A new entry in `SUPPORTED_RULES` fails these
tests until every component handles it.
"""

from pathlib import Path

import pytest

from tallystick.contracts.aml.active_limits import Limits, active_rules
from tallystick.contracts.aml.evaluation import _REASONS, evaluate
from tallystick.contracts.aml.explanations import _RULE_SUBJECTS
from tallystick.network.proofs.governance_records import GENESIS_LIMITS, GenesisLimit, GenesisLimits
from tallystick.network.wire.genesis import SUPPORTED_RULES

ROOT = Path(__file__).resolve().parents[3]
FOR_EACH_RULE = pytest.mark.parametrize("rule", SUPPORTED_RULES)


def limits_with_only(rule: int) -> Limits:
    """Return the active limits when only `rule` is configured."""
    record = GENESIS_LIMITS.encode(GenesisLimits(1, (GenesisLimit(rule, 1, 0, "USD", 0, 5),)))
    return active_rules(record, 1)["USD", 0]


@FOR_EACH_RULE
def test_configured_rule_is_active(rule):
    assert limits_with_only(rule) != Limits()


@FOR_EACH_RULE
def test_rule_produces_finding_with_its_number(rule):
    findings, _ = evaluate(limits_with_only(rule), 1, 0)
    assert rule in {finding.rule for finding in findings}


@FOR_EACH_RULE
def test_rule_has_reason_code_and_descriptions(rule):
    reason = _REASONS[rule]
    assert f"R{rule:02}" in reason.sentence
    assert reason.code in (ROOT / "js/src/reasons.js").read_text()
    assert _RULE_SUBJECTS[rule]


@FOR_EACH_RULE
def test_rule_is_listed_in_glossary(rule):
    assert f"R{rule:02}" in (ROOT / "GLOSSARY.md").read_text()
