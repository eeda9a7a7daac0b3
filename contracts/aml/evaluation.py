"""Evaluates the AML rules for a payment and combines their findings.

Every rule runs and every finding is kept. The most severe outcome wins; on a tie, the first rule
determines the reason code. HOLD results in a rejection unless the payment is eligible for manual
review (see `asking`). Each protocol level selects a version of the evaluation (`Level.aml`). A
version that a network has used must never change.
"""

from collections.abc import Callable, Mapping
from typing import Final, TypeAlias

from msgspec.structs import replace

from tallystick.contracts.aml.active_limits import Limits
from tallystick.contracts.aml.rule_outcome import HOLD, MISSING_VERSION
from tallystick.contracts.aml.rules.per_payment import R01, check_payment_cap, check_review_limit
from tallystick.contracts.aml.rules.rolling_total import R04, check_rolling_total
from tallystick.network.proofs.receipts import Finding
from tallystick.network.wire.reason_codes import RejectReason

_REASONS = {R01: RejectReason.CAP_PER_PAYMENT, R04: RejectReason.ROLLING_TOTAL}


def evaluate(
    limits: Limits, amount_minor: int, sent_minor: int
) -> tuple[tuple[Finding, ...], RejectReason | None]:
    """Apply the AML limits of one asset and tier to a payment.

    Returns each rule's finding and the rejection reason, or None as the reason if the payment is
    allowed. The reason comes from the most severe finding. `sent_minor` is the amount of this asset
    that the payer sent in the previous 24 hours.
    """
    cap = check_payment_cap(limits.cap, amount_minor)
    total = check_rolling_total(limits.rolling, amount_minor, sent_minor)
    strongest = total if total.outcome > cap.outcome else cap
    return (cap, total), None if strongest.outcome < HOLD else _get_reject_reason(strongest)


def apply_review_rule(
    limits: Limits, findings: tuple[Finding, ...], amount_minor: int
) -> tuple[tuple[Finding, ...], bool]:
    """Determine whether a payment that failed an AML rule goes to manual review.

    Rule R02 sets the largest amount that is eligible for review. For an eligible payment, every
    REJECT finding is reduced to HOLD. Returns the updated findings and whether the payment is
    eligible.
    """
    if limits.people is None:
        return findings, False
    review_finding = check_review_limit(limits.people, amount_minor)
    needs_review = review_finding.outcome == HOLD
    if needs_review:
        findings = tuple(
            replace(finding, outcome=min(finding.outcome, HOLD)) for finding in findings
        )
    return (findings[0], review_finding, *findings[1:]), needs_review


AmlEvaluator: TypeAlias = Callable[
    [Limits, int, int], tuple[tuple[Finding, ...], RejectReason | None]
]

AML_EVALUATORS: Final[Mapping[int, AmlEvaluator]] = {1: evaluate}
"""The AML evaluation function for each version (`Level.aml`)."""


def _get_reject_reason(finding: Finding) -> RejectReason:
    if finding.version == MISSING_VERSION:
        return RejectReason.MISSING_RULE
    return _REASONS[finding.rule]
