"""Formats AML findings as human-readable text. It has no effect on payment outcomes."""

from tallystick.contracts.aml.rule_outcome import MISSING_VERSION, RuleOutcome
from tallystick.contracts.aml.rules.fraud_score import NO_SCORE, R28
from tallystick.contracts.aml.rules.per_payment import R01, R02
from tallystick.contracts.aml.rules.rolling_total import R04
from tallystick.network.proofs.receipts import Finding

_OBSERVES = {
    R01: "amount of a single payment",
    R02: "amount eligible for manual review",
    R04: "24-hour total, counted in whole hours and so covering up to 25 hours",
}


def explain(finding: Finding) -> str:
    """Describe an AML finding in one sentence: rule, version, observed value, limit and
    headroom.
    """
    name = f"R{finding.rule:02d}"
    if finding.version == MISSING_VERSION:
        return f"{name}: no limit is set for this asset and tier, so payments are not allowed."
    if finding.rule == R28:
        seen = (
            "no fraud score"
            if finding.observed_minor == NO_SCORE
            else f"a fraud score of {finding.observed_minor}"
        )
        return (
            f"{name} version {finding.version} observed {seen} against a threshold of "
            f"{finding.threshold_minor} basis points: {RuleOutcome(finding.outcome).name}."
        )
    return (
        f"{name} version {finding.version} observed {finding.observed_minor} against a limit "
        f"of {finding.threshold_minor} minor units "
        f"({_OBSERVES.get(finding.rule, 'see the catalogue')}): "
        f"{RuleOutcome(finding.outcome).name}, headroom {finding.headroom_minor}."
    )
