"""AML rule R28, which acts on the fraud score that an approved service assigns to a payment.

The service records the score on the ledger before the payment is ordered (see
`tallystick.contracts.attestations`). Scores are whole basis points, so every node reads the same
value. A score can cause a report or a manual review, but never a rejection.
"""

from typing import Final

from msgspec import Struct

from tallystick.contracts.aml.rule_outcome import ALLOW, HOLD, REPORT
from tallystick.network.proofs.governance_records import SCORE_MAX, ScoreRule
from tallystick.network.proofs.receipts import Finding

R28: Final = 28

NO_SCORE: Final = SCORE_MAX + 1
"""The observed value in a finding when the score is missing or has expired."""


class ScoreLimit(Struct, frozen=True, gc=False):
    """One version of the fraud score rule (R28)."""

    version: int
    rule: ScoreRule


def check_fraud_score(limit: ScoreLimit, score: int | None, has_manual_review: bool) -> Finding:
    """Compare a payment's fraud score with the configured threshold, and return whether to allow,
    report or hold the payment.

    This is rule R28. The finding's outcome is HOLD if the rule requires a review, REPORT if it only
    records a high score, and ALLOW otherwise. The headroom is the distance to the threshold in
    basis points. If `has_manual_review` is False, the amount is not eligible for review and HOLD
    becomes REPORT.
    """
    rule = limit.rule
    if score is None:
        observed_score = NO_SCORE
        outcome = HOLD if rule.none_waits else ALLOW
    else:
        observed_score = min(score, SCORE_MAX)
        high_outcome = HOLD if rule.high_waits else REPORT
        outcome = high_outcome if observed_score >= rule.high_points else ALLOW
    if not has_manual_review:
        outcome = min(outcome, REPORT)
    headroom = max(0, rule.high_points - observed_score)
    return Finding(R28, limit.version, outcome, observed_score, rule.high_points, headroom)
