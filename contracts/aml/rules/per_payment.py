"""AML rules on the amount of a single payment: the cap (R01) and the manual review limit (R02)."""

from typing import Final

from msgspec import Struct

from tallystick.contracts.aml.rule_outcome import ALLOW, HOLD, MISSING_VERSION, REJECT
from tallystick.network.proofs.receipts import Finding

R01: Final = 1
R02: Final = 2


class PaymentCap(Struct, frozen=True, gc=False):
    """Rule R01: the maximum amount of a single payment, for one asset and tier."""

    version: int
    limit_minor: int


def check_payment_cap(rule: PaymentCap | None, amount_minor: int) -> Finding:
    """Check an amount against the per-payment cap (R01).

    The outcome is ALLOW up to the cap, REJECT above it, and HOLD if no cap is set. The headroom is
    the cap minus the amount.
    """
    if rule is None:
        return Finding(R01, MISSING_VERSION, HOLD, amount_minor, 0, 0)
    limit = rule.limit_minor
    if amount_minor > limit:
        return Finding(R01, rule.version, REJECT, amount_minor, limit, 0)
    return Finding(R01, rule.version, ALLOW, amount_minor, limit, limit - amount_minor)


class ReviewLimit(Struct, frozen=True, gc=False):
    """Rule R02: the largest payment that a reviewer may release after it fails another rule."""

    version: int
    limit_minor: int


def check_review_limit(rule: ReviewLimit, amount_minor: int) -> Finding:
    """Check an amount against the manual review limit (R02).

    The outcome is HOLD up to the limit and REJECT above it. The headroom is the limit minus the
    amount.
    """
    headroom = rule.limit_minor - amount_minor
    outcome = HOLD if headroom >= 0 else REJECT
    return Finding(R02, rule.version, outcome, amount_minor, rule.limit_minor, max(0, headroom))
