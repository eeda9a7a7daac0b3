"""Checks a payment's fraud score during execution, and holds the payment for manual review if the
AML rule requires it.

Only a `Payment` is scored, never a `Transfer`. The rule is in
`tallystick.contracts.aml.rules.fraud_score`, and scores are recorded by
`tallystick.contracts.attestations`.
"""

from tallystick.contracts.aml.rule_outcome import HOLD
from tallystick.contracts.aml.rules.fraud_score import ScoreLimit, check_fraud_score
from tallystick.contracts.aml.rules.per_payment import ReviewLimit
from tallystick.contracts.attestations import network_score
from tallystick.contracts.state import WorkingSet
from tallystick.network.proofs.receipts import Finding
from tallystick.network.wire.reason_codes import RejectReason
from tallystick.network.wire.transactions import Payment


def apply_fraud_score(
    working_set: WorkingSet,
    payment: Payment,
    limit: ScoreLimit,
    review_limit: ReviewLimit | None,
    findings: tuple[Finding, ...],
    reason: RejectReason | None,
) -> tuple[tuple[Finding, ...], RejectReason | None]:
    """Evaluate a payment's fraud score, and add the result to the results of its other AML checks.

    Returns the findings and the reason to stop the payment, or None as the reason if it may
    proceed. A score stops a payment only if the review limit `review_limit` covers its amount, so a
    score never causes a rejection.
    """
    digest = working_set.used_ids[payment.account + payment.id]
    score = network_score(working_set, digest)
    can_review = review_limit is not None and payment.amount_minor <= review_limit.limit_minor
    finding = check_fraud_score(limit, score, can_review)
    if reason is None and finding.outcome == HOLD:
        reason = RejectReason.A_PERSON_DECIDES
    return (*findings, finding), reason
